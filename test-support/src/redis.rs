//! Real servers on the loopback address, each in a folder of its own.

use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::{fs, iter, thread};

use crate::ports::is_free_tcp;
use crate::versions::default_program;
use crate::wait::blocking::eventually;
use crate::{Connection, Folder, free_tcp_port};

/// A server, without persistence unless its options enable it. Dropping it kills the process.
#[derive(Debug)]
pub struct Redis {
    /// The address that the server listens on.
    pub address: SocketAddr,
    process: Child,
    command: Command,
    folder: Folder,
}

impl Redis {
    /// Starts the default server on a free port, and waits until it is ready.
    pub fn start() -> Self {
        Self::with(&[])
    }

    /// Like [`start`](Self::start), with further command-line options.
    pub fn with(options: &[&str]) -> Self {
        Self::on_port(free_tcp_port(), options)
    }

    /// Like [`with`](Self::with), on the given port.
    pub fn on_port(port: u16, options: &[&str]) -> Self {
        Self::spawn(default_program().as_ref(), port, options).ready()
    }

    /// Like [`with`](Self::with), with this executable instead of the default server.
    pub fn of(program: &Path, options: &[&str]) -> Self {
        Self::spawn(program, free_tcp_port(), options).ready()
    }

    /// Starts `count` servers concurrently.
    pub fn several(count: usize, options: &[&str]) -> Vec<Self> {
        let spawn = |_| Self::spawn(default_program().as_ref(), free_tcp_port(), options);
        (0..count).map(spawn).collect::<Vec<_>>().into_iter().map(Self::ready).collect()
    }

    /// Starts a server in cluster mode. It also listens on its port plus 10,000, so that is the port to reserve.
    pub fn cluster_node(program: &Path, options: &[&str]) -> Self {
        let port = iter::repeat_with(|| free_tcp_port() - 10_000).find(|port| is_free_tcp(*port)).unwrap();
        Self::spawn(program, port, &[&["--cluster-enabled", "yes"], options].concat()).ready()
    }

    /// Starts a Sentinel, with these further lines in its configuration file.
    pub fn sentinel(settings: &str) -> Self {
        let (folder, address) = (Folder::new(), SocketAddr::from((Ipv4Addr::LOCALHOST, free_tcp_port())));
        let file = folder.path().join("sentinel.conf");
        fs::write(&file, format!("bind 127.0.0.1\nport {}\n{settings}", address.port())).unwrap();
        let mut command = Command::new(default_program());
        command.current_dir(folder.path()).arg(file).arg("--sentinel").stdin(Stdio::null()).stdout(Stdio::null());
        let sentinel = Self { address, process: command.spawn().unwrap(), command, folder };
        eventually(|| TcpStream::connect(address), Result::is_ok).unwrap();
        sentinel
    }

    /// The address as `HOST:PORT`.
    pub fn address(&self) -> String {
        self.address.to_string()
    }

    /// The server's working folder.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Kills the process, as a crash does. The folder stays.
    pub fn kill(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }

    /// After [`kill`](Self::kill), starts a new process with the same address and folder.
    pub fn start_again(&mut self) {
        self.process = self.command.spawn().unwrap();
        self.await_ready();
    }

    /// Sends the process a signal: `STOP` freezes it, and `CONT` resumes it.
    pub fn signal(&self, name: &str) {
        let script = format!("kill -{name} {}", self.process.id());
        assert!(Command::new("sh").args(["-c", &script]).status().unwrap().success());
    }

    /// Opens a connection for the test's own commands.
    pub fn connect(&self) -> Connection {
        Connection::to(self.address)
    }

    /// Sends one command on a new connection; see [`Connection::ask`].
    pub fn ask(&self, command: &[&str]) -> Vec<String> {
        self.connect().ask(command)
    }

    /// Like [`ask`](Self::ask), with the values joined by spaces.
    pub fn text(&self, command: &[&str]) -> String {
        self.ask(command).join(" ")
    }

    /// Like [`ask`](Self::ask), for a reply that is a number.
    pub fn count(&self, command: &[&str]) -> u64 {
        self.ask(command)[0].parse().unwrap()
    }

    /// Returns a numeric field of `INFO`.
    pub fn info(&self, section: &str, field: &str) -> u64 {
        self.connect().info(section, field)
    }

    /// The number of commands that the server has rejected or failed since it started.
    pub fn failures(&self) -> u64 {
        let text = self.text(&["INFO", "commandstats"]);
        let fields = text.split([',', ':', '\r', '\n']).filter_map(|field| field.split_once('='));
        let failures = fields.filter(|(name, _)| matches!(*name, "failed_calls" | "rejected_calls"));
        failures.map(|(_, count)| count.parse::<u64>().unwrap()).sum()
    }

    /// The number of a group's pending entries in the topic's first partition; 0 for an unknown stream or group.
    pub fn pending(&self, topic: &str, group: &str) -> u64 {
        self.ask(&["XPENDING", &stream(topic, 0), group])[0].parse().unwrap_or(0)
    }

    /// The reply to `XINFO CONSUMERS` for the topic's first partition.
    pub fn consumers(&self, topic: &str, group: &str) -> String {
        self.text(&["XINFO", "CONSUMERS", &stream(topic, 0), group])
    }

    fn spawn(program: &Path, port: u16, options: &[&str]) -> Self {
        let (folder, mut command) = (Folder::new(), Command::new(program));
        command.args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", "", "--appendonly", "no"]);
        command.args(options).current_dir(folder.path()).stdin(Stdio::null()).stdout(Stdio::piped());
        Self { address: (Ipv4Addr::LOCALHOST, port).into(), process: command.spawn().unwrap(), command, folder }
    }

    fn ready(mut self) -> Self {
        self.await_ready();
        self
    }

    fn await_ready(&mut self) {
        let mut lines = BufReader::new(self.process.stdout.take().unwrap()).lines().map_while(Result::ok);
        let mut log = String::new();
        while !log.to_lowercase().contains("ready to accept connections") {
            log += &lines.next().unwrap_or_else(|| panic!("the server at {} exited:\n{log}", self.address));
            log += "\n";
        }
        // The server would block on a full pipe.
        thread::spawn(move || lines.for_each(drop));
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// The key of the stream of a topic's partition.
pub fn stream(topic: &str, partition: u32) -> String {
    format!("stream:topic:{topic}:p:{partition}")
}
