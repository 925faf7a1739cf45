//! A running `flota dash`, and a minimal HTTP client that can send any header.

use std::io::{Read, Write};
use std::net::TcpStream;

use serde_json::Value;

use crate::support::{PATIENCE, Running, eventually};

pub(crate) struct Dash {
    pub(crate) process: Running,
    pub(crate) address: String,
}

#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    head: String,
    pub(crate) body: String,
}

impl Dash {
    /// Starts a dashboard on a free port. It reads the brokers five times a second, unless `flags` set an interval.
    pub(crate) fn start(brokers: &str, flags: &[&str]) -> Self {
        let interval: &[&str] = if flags.contains(&"--interval") { &[] } else { &["--interval", "200ms"] };
        let args = [&["dash", "--json", "--listen", "127.0.0.1:0", "--broker", brokers], interval, flags].concat();
        let process = Running::start(&args);
        let address = process.until(|line| line["event"] == "listening")["address"].as_str().unwrap().to_string();
        Self { process, address }
    }

    pub(crate) fn get(&self, path: &str) -> Response {
        self.request("GET", path, &[], "")
    }

    pub(crate) fn post(&self, path: &str, body: &Value) -> Response {
        self.request("POST", path, &[("Content-Type", "application/json")], &body.to_string())
    }

    /// Polls a view until it is as wanted.
    pub(crate) fn until(&self, path: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        eventually(|| self.get(path).json(), wanted)
    }

    pub(crate) fn request(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Response {
        let mut request =
            format!("{method} {path} HTTP/1.1\r\nConnection: close\r\nContent-Length: {}\r\n", body.len());
        let host = headers.iter().all(|(name, _)| *name != "Host").then_some(("Host", self.address.as_str()));
        for (name, value) in headers.iter().chain(&host) {
            request.push_str(&format!("{name}: {value}\r\n"));
        }
        let mut stream = TcpStream::connect(&self.address).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.write_all(format!("{request}\r\n{body}").as_bytes()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        Response { status: head[9..12].parse().unwrap(), head: head.into(), body: body.into() }
    }
}

impl Response {
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|_| panic!("not JSON: {self:?}"))
    }

    /// The value of a header, by its name in lower case.
    pub(crate) fn header(&self, name: &str) -> &str {
        let value = self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
        value.unwrap_or_else(|| panic!("no header {name}: {self:?}"))
    }

    /// The status and the error code.
    pub(crate) fn refusal(&self) -> String {
        format!("{} {}", self.status, self.json()["error"]["code"].as_str().unwrap_or_default())
    }
}
