//! Real servers on free loopback ports, for the contract suite and the benchmark.

#![allow(dead_code, reason = "the benchmark uses only some of the servers")]

mod kafka;

use std::fs::{self, File};
use std::io::Write;
use std::net::TcpStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use flota_test_support::certs::{Authority, Identity};
use flota_test_support::free_tcp_port;
use flota_test_support::wait::Deadline;

pub(crate) use self::kafka::KafkaNode;

/// Has characters that a URL must encode.
pub(crate) const PASSWORD: &str = "s3c@r/et";
pub(crate) const LOGIN: &str = "app:s3c%40r%2Fet";

/// Runs a command until standard input closes, kills its process group, and deletes the folder `$0`. The server thus also ends when the test
/// process is killed, or when a static holds it. A line on standard input kills the command and runs it again.
const SUPERVISOR: &str = r#"again=yes
    while [ "$again" ]; do setsid "$@" & read -r again; kill -s KILL -- "-$!"; wait; done
    rm -rf "$0""#;

/// A server with its own empty folder. Dropping it sends SIGKILL and deletes the folder.
pub(crate) struct Server {
    supervisor: Child,
    folder: PathBuf,
}

impl Server {
    /// `prepare` writes files into the folder, and sets variables.
    fn start(command: &[&str], ready: &str, prepare: impl FnOnce(&Path, &mut Command)) -> Self {
        let folder = tempfile::Builder::new().prefix("flota-broadcast-").tempdir().unwrap().keep();
        let log = File::create(folder.join("log")).unwrap();
        let mut supervisor = Command::new("sh");
        supervisor.args(["-c", SUPERVISOR]).arg(&folder).args(command).current_dir(&folder).process_group(0);
        supervisor.stdin(Stdio::piped()).stdout(log.try_clone().unwrap()).stderr(log);
        prepare(&folder, &mut supervisor);
        let server = Self { supervisor: supervisor.spawn().unwrap(), folder };
        server.wait_for_log(ready, 1);
        server
    }

    /// Sends SIGKILL, and starts the server again in the same folder.
    fn restart(&self, ready: &str) {
        let starts = self.log().matches(ready).count();
        writeln!(self.supervisor.stdin.as_ref().unwrap(), "again").unwrap();
        self.wait_for_log(ready, starts + 1);
    }

    fn wait_for_log(&self, text: &str, times: usize) {
        // RabbitMQ logs nothing while Erlang starts.
        let mut deadline = Deadline::after(Duration::from_secs(180));
        while self.log().matches(text).count() < times {
            let log = self.log();
            let is_missing = log.contains("failed to execute") || log.contains(": not found");
            assert!(!is_missing, "install redis-server, nats-server and rabbitmq-server:\n{log}");
            deadline.observe((text, log));
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    pub(crate) fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.folder.join("log")).unwrap()).into()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // `wait` closes the supervisor's standard input.
        self.supervisor.wait().unwrap();
    }
}

/// Certificates for mutual TLS on 127.0.0.1.
pub(crate) struct Certificates {
    pub(crate) authority: Authority,
    pub(crate) server: Identity,
    pub(crate) client: Identity,
}

impl Certificates {
    pub(crate) fn new() -> Self {
        let authority = Authority::new();
        Self {
            server: authority.issue("server", &["127.0.0.1"]),
            client: authority.issue("client", &["app"]),
            authority,
        }
    }
}

/// With `tls`, the server accepts only mutual TLS and [`LOGIN`].
pub(crate) fn redis(port: u16, tls: Option<&Certificates>) -> Server {
    let listen = match tls {
        None => format!("port {port}"),
        Some(Certificates { authority, server: Identity { cert, key }, .. }) => format!(
            "port 0\ntls-port {port}\ntls-cert-file {cert}\ntls-key-file {key}\ntls-ca-cert-file {}\n\
             user default off\nuser app on >{PASSWORD} ~* &* +@all",
            authority.ca()
        ),
    };
    Server::start(&["redis-server", "./redis.conf"], "Ready to accept connections", |folder, _| {
        fs::write(folder.join("redis.conf"), format!("bind 127.0.0.1\nsave \"\"\n{listen}\n")).unwrap();
    })
}

/// `settings` are lines of the server's configuration file.
pub(crate) fn nats(port: u16, settings: &str) -> Server {
    Server::start(&["nats-server", "-c", "nats.conf"], "Server is ready", |folder, _| {
        fs::write(folder.join("nats.conf"), format!("listen: 127.0.0.1:{port}\n{settings}\n")).unwrap();
    })
}

pub(crate) const JETSTREAM: &str = "jetstream { store_dir: data }";

/// A RabbitMQ node that accepts [`LOGIN`] and messages of up to 2 MB.
pub(crate) struct RabbitMq {
    node: Server,
    _epmd: Server,
    epmd_port: u16,
}

impl RabbitMq {
    /// With `tls`, the node accepts only mutual TLS.
    pub(crate) fn start(port: u16, tls: Option<&Certificates>) -> Self {
        // Erlang would start a port mapper on all interfaces, and leave it running.
        let epmd_port = free_tcp_port();
        let epmd = Server::start(&["epmd", "-address", "127.0.0.1", "-port", &epmd_port.to_string()], "", |_, _| ());
        let mut deadline = Deadline::new();
        while TcpStream::connect(("127.0.0.1", epmd_port)).is_err() {
            deadline.observe(format_args!("epmd, from rabbitmq-server, does not listen: {}", epmd.log()));
            std::thread::sleep(Duration::from_millis(20));
        }
        let listen = match tls {
            None => format!("listeners.tcp.1 = 127.0.0.1:{port}"),
            Some(Certificates { authority, server: Identity { cert, key }, .. }) => format!(
                "listeners.tcp = none\nlisteners.ssl.1 = 127.0.0.1:{port}\nssl_options.certfile = {cert}\n\
                 ssl_options.keyfile = {key}\nssl_options.cacertfile = {}\nssl_options.verify = verify_peer\n\
                 ssl_options.fail_if_no_peer_cert = true",
                authority.ca()
            ),
        };
        let settings = format!(
            "{listen}\ndistribution.listener.interface = 127.0.0.1\ndefault_user = app\ndefault_pass = {PASSWORD}\n\
             max_message_size = 2000000\n"
        );
        let node =
            Server::start(&[&rabbitmq_program("rabbitmq-server")], "Server startup complete", |folder, command| {
                fs::write(folder.join("rabbit.conf"), settings).unwrap();
                erlang_environment(command, folder, epmd_port);
                command.env("RABBITMQ_CONFIG_FILE", folder.join("rabbit.conf")).env("RABBITMQ_LOGS", "-");
                command.env("RABBITMQ_MNESIA_BASE", folder.join("db")).env("RABBITMQ_LOG_BASE", folder);
                command.env("RABBITMQ_ENABLED_PLUGINS_FILE", folder.join("plugins"));
                command.env("RABBITMQ_DIST_PORT", free_tcp_port().to_string());
                // Without a wrapper process between the supervisor and the node.
                command.env("RUNNING_UNDER_SYSTEMD", "true");
            });
        Self { node, _epmd: epmd, epmd_port }
    }

    /// Runs `rabbitmqctl`, and returns its output.
    pub(crate) fn control(&self, arguments: &[&str]) -> String {
        let mut command = Command::new(rabbitmq_program("rabbitmqctl"));
        erlang_environment(&mut command, &self.node.folder, self.epmd_port);
        command.env("RABBITMQ_CTL_ERL_ARGS", "-kernel inet_dist_use_interface {127,0,0,1}");
        let output = command.arg("--silent").args(arguments).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }
}

fn erlang_environment(command: &mut Command, home: &Path, epmd_port: u16) {
    command.env("HOME", home).env("ERL_EPMD_PORT", epmd_port.to_string()).env("RABBITMQ_NODENAME", "test@localhost");
    // Erlang's schedulers spin while idle, which starves the other processes on a small machine.
    command.env("ERL_FLAGS", "+sbwt none +sbwtdcpu none +sbwtdio none");
}

/// Skips Debian's wrappers in `/usr/sbin`, which switch to the user `rabbitmq` and its system-wide folders.
fn rabbitmq_program(name: &str) -> String {
    let path = std::env::var("PATH").unwrap();
    let folders =
        path.split(':').filter(|folder| !["/usr/sbin", "/sbin"].contains(folder)).chain(["/usr/lib/rabbitmq/bin"]);
    folders.map(|folder| format!("{folder}/{name}")).find(|file| Path::new(file).exists()).unwrap_or(name.into())
}
