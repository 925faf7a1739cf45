"""The entrypoint's TLS variables, with real servers."""

from brokers import ENTRYPOINT, BrokerTestCase, run
from certificates import issue
from support import answers, free_port

NAME = "subjectAltName=DNS:broker.test"


class Tls(BrokerTestCase):
    def setUp(self):
        super().setUp()
        self.ca = issue(self.folder, "ca")
        cert, key = issue(self.folder, "client", issuer=self.ca)
        self.client = {
            "FLOTA_TLS_CA": self.ca[0],
            "FLOTA_TLS_CERT": cert,
            "FLOTA_TLS_KEY": key,
            "FLOTA_TLS_SERVER_NAME": "broker.test",
        }

    def server(self, *extensions, name='the "broker"', **options):
        cert, key = issue(self.folder, name, *(extensions or [NAME]), **{"issuer": self.ca} | options)
        return {"IMQ_TLS_CERT_FILE": cert, "IMQ_TLS_KEY_FILE": key, "IMQ_TLS_CA_FILE": self.ca[0]}

    def test_mutual_tls_is_the_default(self):
        wait_for_event = self.watch(**self.client)
        broker = self.broker(**self.server())
        wait_for_event("ready", broker.address)
        self.assertFalse(answers(broker.address))
        self.watch(**self.client | {"FLOTA_TLS_CERT": "", "FLOTA_TLS_KEY": ""})("unready", broker.address)
        self.assertEqual(broker.stop(), 0, broker.log())

    def test_a_snapshot_is_converted_with_tls_on(self):
        broker = self.broker(IMQ_PERSISTENCE="rdb", **self.server())
        self.assertEqual(broker.stop(), 0, broker.log())
        self.broker(**broker.env | {"IMQ_PERSISTENCE": "aof"}).wait_for_log("converting the snapshot")

    def test_an_encrypted_key_and_a_wildcard_name(self):
        passphrase = 'open "sesame" \\'
        variables = self.server("subjectAltName=DNS:*.fleet.test", passphrase=passphrase)
        self.assert_refused("cannot read a private key", "IMQ_TLS_KEY_PASSPHRASE_FILE", **variables)
        variables["IMQ_TLS_KEY_PASSPHRASE_FILE"] = self.file("passphrase", passphrase + "\n")

        def encrypt_with(cipher):
            convert = ("openssl", "pkcs8", "-topk8", "-v2", cipher, "-in", variables["IMQ_TLS_KEY_FILE"])
            converted = run(*convert, "-passin", "env:SECRET", "-passout", "env:SECRET", env={"SECRET": passphrase})
            variables["IMQ_TLS_KEY_FILE"] = self.file(f"{cipher}.key", converted.stdout)

        encrypt_with("des3")
        self.assert_refused("the announcer cannot decrypt", "openssl pkcs8 -topk8 -v2 aes-256-cbc", **variables)
        encrypt_with("aes-256-cbc")
        broker = self.broker(**variables)
        self.watch(**self.client | {"FLOTA_TLS_SERVER_NAME": "a.fleet.test"})("ready", broker.address)
        printed = run(ENTRYPOINT, env=broker.env | {"IMQ_PRINT_CONFIG": "1"}).stdout
        self.assertIn("tls-key-file-pass ********", printed)
        self.assertNotIn("sesame", printed + broker.log())

    def test_a_self_signed_certificate_without_client_certificates(self):
        variables = self.server(issuer=None) | {"IMQ_TLS_CA_FILE": None, "IMQ_TLS_AUTH_CLIENTS": "no"}
        wait_for_event = self.watch(FLOTA_TLS_CA=variables["IMQ_TLS_CERT_FILE"], FLOTA_TLS_SERVER_NAME="broker.test")
        wait_for_event("ready", self.broker(**variables).address)

    def test_a_certificate_for_servers_only_needs_a_client_certificate(self):
        variables = self.server(NAME, "extendedKeyUsage=serverAuth")
        self.assert_refused("would reject IMQ_TLS_CERT_FILE", "FLOTA_TLS_CERT", **variables)
        self.watch(**self.client)("ready", self.broker(**variables, **self.client).address)

    def test_with_both_listeners_a_variable_chooses_the_announced_one(self):
        variables = self.server() | {"IMQ_TLS_PLAINTEXT": "on", "FLOTA_TLS_SERVER_NAME": "broker.test"}
        plain = self.broker(**variables, IMQ_TLS_PORT=free_port())
        self.watch()("ready", plain.address)
        port = free_port()
        encrypted = self.broker(**variables, IMQ_TLS_PORT=port, REDIS_BROADCAST_TLS="1")
        self.watch(**self.client)("ready", ("127.0.0.1", port))
        self.assertTrue(answers(encrypted.address))

    def test_tls_can_be_turned_off_with_a_warning(self):
        broker = self.broker(**self.server(), IMQ_TLS="off")
        self.assertTrue(answers(broker.address))
        self.assertIn("warning: IMQ_TLS is off", broker.log())

    def test_refusals(self):
        valid, text = self.server(), self.file("text", "not PEM")
        same_port = {"IMQ_TLS_PLAINTEXT": "on", "IMQ_TLS_PORT": "7000", "FLOTA_LISTEN": "127.0.0.1:7000"}
        for variables, problem, remedy in [
            ({"IMQ_TLS_KEY_FILE": None}, "a certificate and its key", "IMQ_TLS_KEY_FILE"),
            ({"IMQ_TLS_KEY_FILE": "/missing"}, "IMQ_TLS_KEY_FILE='/missing' is not a file", "mount"),
            ({"IMQ_TLS_KEY_FILE": self.ca[1].read_text()}, "contains PEM data", "path"),
            ({"IMQ_TLS_KEY_FILE": self.ca[1]}, "is not the key of", "matching pair"),
            ({"IMQ_TLS_CERT_FILE": text}, "has no certificate", "PEM"),
            ({"IMQ_TLS_CA_FILE": text}, "no PEM certificate", "IMQ_TLS_CA_FILE"),
            ({"IMQ_TLS_CA_FILE": None}, "no CA", "IMQ_TLS_AUTH_CLIENTS=no"),
            ({"IMQ_TLS_CA_FILE": None, "IMQ_TLS_AUTH_CLIENTS": "no"}, "cannot verify", "IMQ_TLS_CA_FILE"),
            ({"IMQ_TLS_CA_FILE": issue(self.folder, "other")[0]}, "cannot verify", "FLOTA_TLS_CA"),
            ({"IMQ_TLS_AUTH_CLIENTS": "always"}, "IMQ_TLS_AUTH_CLIENTS", "yes, no, optional"),
            ({"IMQ_TLS_PLAINTEXT": "both"}, "IMQ_TLS_PLAINTEXT", "off, on"),
            ({"IMQ_TLS_PORT": "70000"}, "IMQ_TLS_PORT='70000'", "1 to 65535"),
            (same_port, "also the plaintext port", "another port"),
            ({"IMQ_TLS_KEY_PASSPHRASE_FILE": self.file("empty", "")}, "is empty", "unset"),
            ({"REDIS_BROADCAST_TLS": "0"}, "only TLS", "IMQ_TLS_PLAINTEXT=on"),
            ({"FLOTA_TLS_SERVER_NAME": "other.test"}, "is not valid for 'other.test'", "FLOTA_TLS_SERVER_NAME"),
            (self.server("keyUsage=digitalSignature", name="nameless"), "is not valid for", "subjectAltName"),
        ]:
            with self.subTest(problem):
                self.assertNotIn("PRIVATE KEY", self.assert_refused(problem, remedy, **valid | variables))
