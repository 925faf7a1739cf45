//! A real Prometheus that scrapes the processes of a test, and `promtool`.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};

use serde_json::{Value, json};

use crate::support::{Folder, PATIENCE, free_tcp_port};

/// Whether `prometheus` and `promtool` are installed. If not, the test reports a skip, or fails if
/// `FLOTA_REQUIRE_PROMETHEUS` is set.
pub(crate) fn has_prometheus() -> bool {
    ["prometheus", "promtool"].iter().all(|name| flota_test_support::has_program(name, "FLOTA_REQUIRE_PROMETHEUS"))
}

/// A Prometheus server on a free loopback port. Dropping it kills the process.
pub(crate) struct Prometheus {
    process: Child,
    address: String,
    folder: Folder,
}

impl Prometheus {
    /// Starts scraping `/metrics` of each `HOST:PORT` four times a second. Prometheus waits about 5 s before the first
    /// scrape, so start it early; the targets need not be listening yet.
    pub(crate) fn scraping(targets: &[String]) -> Self {
        let (folder, address) = (Folder::new(), format!("127.0.0.1:{}", free_tcp_port()));
        let job = json!({"job_name": "flota", "scrape_interval": "250ms", "static_configs": [{"targets": targets}]});
        // JSON is valid YAML.
        fs::write(folder.path().join("config.yml"), json!({"scrape_configs": [job]}).to_string()).unwrap();
        let process = Command::new("prometheus")
            .args(["--config.file=config.yml", "--storage.tsdb.path=data", "--web.listen-address", &address])
            .current_dir(folder.path())
            .stdin(Stdio::null())
            .stderr(File::create(folder.path().join("log")).unwrap())
            .spawn()
            .unwrap();
        Self { process, address, folder }
    }

    /// Evaluates a PromQL expression that gives one series. Returns `None` if it gives none, or the server is starting.
    pub(crate) fn value(&self, query: &str) -> Option<f64> {
        let encoded: String = query.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let reply = http_get(&self.address, &format!("/api/v1/query?query={encoded}")).ok()?;
        let reply: Value = serde_json::from_str(&reply).ok()?;
        assert_eq!(reply["status"], "success", "{query}: {reply}");
        let series = reply["data"]["result"].as_array().unwrap();
        assert!(series.len() <= 1, "{query}: {reply}");
        Some(series.first()?["value"][1].as_str().unwrap().parse().unwrap())
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        if std::thread::panicking() {
            eprintln!("{}", fs::read_to_string(self.folder.path().join("log")).unwrap_or_default());
        }
    }
}

/// Fails unless `promtool check metrics` accepts the text of a `/metrics` page.
pub(crate) fn assert_promtool_accepts(page: &str) {
    let mut promtool = Command::new("promtool");
    let mut promtool =
        promtool.args(["check", "metrics"]).stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    promtool.stdin.take().unwrap().write_all(page.as_bytes()).unwrap();
    let output = promtool.wait_with_output().unwrap();
    assert!(output.status.success(), "{}\n{page}", String::from_utf8_lossy(&output.stderr));
}

/// Returns the body of a response, whatever its status.
pub(crate) fn http_get(address: &str, path: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    // With HTTP/1.0, the body is not chunked and ends with the connection.
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response.split_once("\r\n\r\n").map_or("", |(_, body)| body).into())
}
