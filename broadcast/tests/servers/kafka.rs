//! An Apache Kafka node that is both broker and controller, and Kafka's command-line tools.

use std::fs;
use std::path::Path;
use std::process::Command;

use flota_test_support::free_tcp_port;

use super::{Certificates, PASSWORD, Server};

/// The optimising compiler costs more processor time than it saves in a short life.
const QUICK_START: &str = "-XX:TieredStopAtLevel=1";
const READY: &str = "Kafka Server started";

/// Users log in with [`PASSWORD`]. `app` and anonymous clients may do everything, and the others need ACLs.
const USERS: [&str; 6] = ["app", "throttled", "starved", "minimal", "restricted", "blind"];

pub(crate) struct KafkaNode {
    /// The listener without TLS or a login.
    pub(crate) port: u16,
    /// The listener with SASL. Only `app` has SCRAM credentials.
    pub(crate) sasl_port: u16,
    server: Server,
}

impl KafkaNode {
    /// `settings` are lines of the node's properties. With `tls`, the SASL listener also requires mutual TLS.
    pub(crate) fn start(settings: &str, tls: Option<&Certificates>) -> Self {
        Self::launch(settings, tls, &[QUICK_START])
    }

    /// Starts a node with Java's optimising compiler.
    pub(crate) fn for_benchmark() -> Self {
        Self::launch("", None, &[])
    }

    fn launch(settings: &str, tls: Option<&Certificates>, java_flags: &[&str]) -> Self {
        let (port, sasl_port, jars) = (free_tcp_port(), free_tcp_port(), class_path());
        let java = ["java", "-Xmx512m", "-XX:+UseSerialGC", "-XX:-UsePerfData", "-Djava.io.tmpdir=.", "-cp", &jars];
        let command = [&java, java_flags, &["kafka.Kafka", "kafka.properties"]].concat();
        let server = Server::start(&command, READY, |folder, _| {
            let properties = [properties(port, sasl_port), security(folder, tls), settings.into()];
            fs::write(folder.join("kafka.properties"), properties.concat()).unwrap();
            let logins = [256, 512].map(|bits| format!("--add-scram SCRAM-SHA-{bits}=[name=app,password={PASSWORD}]"));
            let cluster = format!("{:021}A", fastrand::u64(..));
            run(
                folder,
                &format!("kafka.tools.StorageTool format -t {cluster} -c kafka.properties {}", logins.join(" ")),
            );
        });
        Self { port, sasl_port, server }
    }

    pub(crate) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    pub(crate) fn log(&self) -> String {
        self.server.log()
    }

    /// Kills the node, and starts it again with its data.
    pub(crate) fn crash_and_recover(&self) {
        self.server.restart(READY);
    }

    /// Runs a class of `org.apache.kafka.tools` with arguments that are separated by spaces, and returns its output.
    pub(crate) fn tool(&self, class: &str, arguments: &str) -> String {
        run(
            &self.server.folder,
            &format!("org.apache.kafka.tools.{class} --bootstrap-server {} {arguments}", self.address()),
        )
    }
}

fn properties(port: u16, sasl_port: u16) -> String {
    let controller = free_tcp_port();
    // On a busy machine, a broker that misses its heartbeats for the default of 9 s would lose its partitions.
    format!(
        "process.roles=broker,controller
         node.id=1
         controller.quorum.voters=1@127.0.0.1:{controller}
         controller.listener.names=CONTROLLER
         listeners=PLAINTEXT://127.0.0.1:{port},LOGIN://127.0.0.1:{sasl_port},CONTROLLER://127.0.0.1:{controller}
         broker.session.timeout.ms=20000
         log.dirs=data
         log.cleaner.dedupe.buffer.size=2097152
         offsets.topic.num.partitions=1
         offsets.topic.replication.factor=1
         transaction.state.log.num.partitions=1
         transaction.state.log.replication.factor=1
         transaction.state.log.min.isr=1\n"
    )
}

fn security(folder: &Path, tls: Option<&Certificates>) -> String {
    const MODULES: &str = "org.apache.kafka.common.security";
    let protocol = if tls.is_some() { "SASL_SSL" } else { "SASL_PLAINTEXT" };
    let users = USERS.map(|user| format!("user_{user}=\"{PASSWORD}\"")).join(" ");
    let logins = format!(
        "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,LOGIN:{protocol},CONTROLLER:PLAINTEXT
         sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512
         listener.name.login.plain.sasl.jaas.config={MODULES}.plain.PlainLoginModule required {users};
         listener.name.login.scram-sha-256.sasl.jaas.config={MODULES}.scram.ScramLoginModule required;
         listener.name.login.scram-sha-512.sasl.jaas.config={MODULES}.scram.ScramLoginModule required;
         authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
         super.users=User:ANONYMOUS;User:app\n"
    );
    let Some(Certificates { authority, server, .. }) = tls else { return logins };
    let identity = [&server.key, &server.cert].map(|file| fs::read(file).unwrap()).concat();
    fs::write(folder.join("server.pem"), identity).unwrap();
    format!(
        "{logins}
         listener.name.login.ssl.client.auth=required
         ssl.keystore.type=PEM
         ssl.keystore.location=server.pem
         ssl.truststore.type=PEM
         ssl.truststore.location={}\n",
        authority.ca()
    )
}

fn run(folder: &Path, command: &str) -> String {
    let mut java = Command::new("java");
    java.args([QUICK_START, "-XX:+UseSerialGC", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", &class_path()]);
    let output = java.args(command.split(' ')).current_dir(folder).output().expect("Kafka needs Java 17 or later");
    assert!(output.status.success(), "{command}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn class_path() -> String {
    let folder = std::env::var_os("FLOTA_KAFKA_JARS").and_then(|folder| fs::canonicalize(folder).ok());
    let folder =
        folder.expect("FLOTA_KAFKA_JARS must name a folder with Kafka's jars; `.ci/run kafka` fills target/kafka");
    format!("{}/*", folder.display())
}
