//! Starts and stops a `redis-server` for a benchmark.

use std::ffi::OsStr;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use flota_test_support::certs::Authority;
use flota_test_support::free_tcp_port;

use crate::Outcome;

/// A server that is pinned to one core, by default without persistence. Dropping it kills the process.
pub struct Server {
    process: Child,
    /// The server's port on the loopback interface.
    pub port: u16,
    /// The port and the authority of the TLS listener, if there is one.
    tls: Option<(u16, Authority)>,
    folder: PathBuf,
    connection: redis::Connection,
}

impl Server {
    /// Starts a server on `core` and waits until it accepts connections.
    ///
    /// # Errors
    ///
    /// `redis-server`, `setpriv` or `taskset` is missing, or the server exits.
    pub fn start(core: u32) -> Outcome<Self> {
        Self::start_with(core, &[])
    }

    /// Like [`start`](Self::start), with additional arguments that override the defaults.
    ///
    /// # Errors
    ///
    /// As for `start`.
    pub fn start_with(core: u32, args: &[&str]) -> Outcome<Self> {
        Self::spawn(core, free_tcp_port(), args)
    }

    /// Like [`start`](Self::start), with an additional listener for mutual TLS.
    ///
    /// # Errors
    ///
    /// As for `start`, or the server was built without TLS.
    pub fn start_with_tls(core: u32) -> Outcome<Self> {
        let (port, ca) = (free_tcp_port(), Authority::new());
        let tls_port = free_tcp_port();
        let mut server = Self::spawn(core, port, &ca.server_args(tls_port, &ca.issue("server", &["127.0.0.1"])))?;
        server.tls = Some((tls_port, ca));
        Ok(server)
    }

    /// The TLS port, and the `FLOTA_TLS_*` variables for connecting to it.
    #[must_use]
    pub fn tls(&self) -> Option<(u16, [(&'static str, String); 3])> {
        let (port, ca) = self.tls.as_ref()?;
        let client = ca.issue("client", &[]);
        Some((*port, [("FLOTA_TLS_CA", ca.ca()), ("FLOTA_TLS_CERT", client.cert), ("FLOTA_TLS_KEY", client.key)]))
    }

    fn spawn(core: u32, port: u16, more: &[impl AsRef<OsStr>]) -> Outcome<Self> {
        let folder = std::env::temp_dir().join(format!("flota-bench-{}-{port}", std::process::id()));
        std::fs::create_dir_all(&folder)?;
        // `--pdeathsig` kills the server even if this process is killed.
        let mut process = Command::new("setpriv")
            .args(["--pdeathsig", "KILL", "taskset", "-c", &core.to_string()])
            .args(["redis-server", "--port", &port.to_string(), "--bind", "127.0.0.1"])
            .args(["--save", "", "--appendonly", "no", "--dir"])
            .arg(&folder)
            .args(more)
            .stdout(Stdio::piped())
            .spawn()
            .map_err(|error| format!("cannot start setpriv: {error}; install util-linux"))?;
        let output = process.stdout.take().ok_or("cannot read the output of redis-server")?;
        let mut lines = BufReader::new(output).lines();
        let mut last = String::from("check that it is installed");
        let mut log = lines.by_ref().map_while(Result::ok).inspect(|line| last.clone_from(line));
        if !log.any(|line| line.contains("Ready to accept connections")) {
            return Err(format!("redis-server exited before it was ready; {last}").into());
        }
        std::thread::spawn(move || lines.map_while(Result::ok).for_each(drop));
        let connection = redis::Client::open(("127.0.0.1", port))?.get_connection()?;
        Ok(Self { process, port, tls: None, folder, connection })
    }

    /// Deletes all data with `FLUSHALL`.
    ///
    /// # Errors
    ///
    /// The server does not reply.
    pub fn flush(&mut self) -> Outcome<()> {
        self.query(&redis::cmd("FLUSHALL"))
    }

    /// Runs a command and returns its reply.
    ///
    /// # Errors
    ///
    /// The server does not reply, refuses the command, or replies with another type.
    pub fn query<T: redis::FromRedisValue>(&mut self, command: &redis::Cmd) -> Outcome<T> {
        Ok(command.query(&mut self.connection)?)
    }

    /// The CPU seconds that all `servers` have used.
    ///
    /// # Errors
    ///
    /// As for [`cpu`](Self::cpu).
    pub fn total_cpu(servers: &mut [Self]) -> Outcome<f64> {
        servers.iter_mut().map(Self::cpu).sum()
    }

    /// The CPU seconds that the server has used, including its finished rewrites of the append-only file.
    ///
    /// # Errors
    ///
    /// The server does not reply, or `INFO` lacks the CPU fields.
    pub fn cpu(&mut self) -> Outcome<f64> {
        let info: String = redis::cmd("INFO").arg("cpu").query(&mut self.connection)?;
        let value = |name: &str| -> Outcome<f64> {
            let line = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
            Ok(line.ok_or_else(|| format!("no {name} in INFO"))?.parse()?)
        };
        ["used_cpu_sys", "used_cpu_user", "used_cpu_sys_children", "used_cpu_user_children"]
            .map(value)
            .into_iter()
            .sum()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The server may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
        let _ = std::fs::remove_dir_all(&self.folder);
    }
}
