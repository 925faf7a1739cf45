"""A real Prometheus, and the query of the KEDA example."""

import json
import textwrap
import urllib.parse
import urllib.request

from support import ROOT, free_port, wait_for

FILES = ROOT / "deploy/monitoring"
SCALING_QUERY = textwrap.dedent((FILES / "scale-from-zero.yaml").read_text().split("query: >-\n")[1])
_direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def get(url):
    with _direct.open(url, timeout=30) as response:
        return response.read().decode()


class Prometheus:
    def __init__(self, test, *targets, rules=(), token=None):
        config = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": [str(path) for path in rules],
            "scrape_configs": [{"job_name": "flota", "static_configs": [{"targets": targets}]}],
        }
        if token:
            config["scrape_configs"][0]["authorization"] = {"credentials": token}
        (test.folder / "prometheus.json").write_text(json.dumps(config))
        self.address = f"127.0.0.1:{free_port()}"
        flags = (f"--config.file={test.folder}/prometheus.json", f"--storage.tsdb.path={test.folder}/tsdb")
        process = test.start("prometheus", *flags, f"--web.listen-address={self.address}")
        wait_for(lambda: "Server is ready" in process.stderr(), process.stderr)

    def query(self, expression):
        """Returns the labels and the value of each sample."""
        reply = json.loads(get(f"http://{self.address}/api/v1/query?query={urllib.parse.quote(expression)}"))
        return [(sample["metric"], float(sample["value"][1])) for sample in reply["data"]["result"]]

    def expect(self, expression, *values, seconds=60):
        def found():
            return sorted(value for _, value in self.query(expression))

        wait_for(lambda: found() == list(values), lambda: f"{expression} is {found()}, not {values}", seconds)
