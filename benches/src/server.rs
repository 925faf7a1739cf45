//! Starts and stops a `redis-server` for a benchmark.

use std::ffi::OsStr;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;

use flota_test_support::certs::Authority;

use crate::Outcome;

/// Held from the choice of a port until the server listens on it, so that two threads do not choose the same one.
static STARTING: Mutex<()> = Mutex::new(());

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
    /// No port is free, `redis-server`, `setpriv` or `taskset` is missing, or the server exits.
    pub fn start(core: u32) -> Outcome<Self> {
        Self::start_with(core, &[])
    }

    /// Like [`start`](Self::start), with additional arguments that override the defaults.
    ///
    /// # Errors
    ///
    /// As for `start`.
    pub fn start_with(core: u32, args: &[&str]) -> Outcome<Self> {
        let _starting = STARTING.lock();
        Self::spawn(core, free_port(first_port())?, args)
    }

    /// Like [`start`](Self::start), with an additional listener for mutual TLS.
    ///
    /// # Errors
    ///
    /// As for `start`, or the server was built without TLS.
    pub fn start_with_tls(core: u32) -> Outcome<Self> {
        let _starting = STARTING.lock();
        let (port, ca) = (free_port(first_port())?, Authority::new());
        let tls_port = free_port(port + 1)?;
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
        if !lines.by_ref().map_while(Result::ok).any(|line| line.contains("Ready to accept connections")) {
            return Err("redis-server exited before it was ready; check that it is installed".into());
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

/// Where the search for a free port begins. It differs between processes, so that they rarely pick the same port.
fn first_port() -> u16 {
    20_000 + (std::process::id() % 100) as u16 * 100
}

fn free_port(from: u16) -> Outcome<u16> {
    Ok((from..32_000).find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok()).ok_or("no free port")?)
}

impl Drop for Server {
    fn drop(&mut self) {
        // The server may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
        let _ = std::fs::remove_dir_all(&self.folder);
    }
}
