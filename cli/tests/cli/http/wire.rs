//! Reads and writes HTTP/1.1 by hand, so that tests can send anything and see the exact bytes.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use serde_json::Value;

use crate::support::PATIENCE;

/// A request or a response.
#[derive(Clone, Debug)]
pub(super) struct Http {
    pub(super) head: String,
    pub(super) body: Vec<u8>,
}

impl Http {
    /// `None` if the connection ends first.
    pub(super) fn read(from: &mut impl BufRead) -> Option<Self> {
        let mut http = Self { head: String::new(), body: Vec::new() };
        while !http.head.ends_with("\r\n\r\n") {
            from.read_line(&mut http.head).ok().filter(|bytes| *bytes > 0)?;
        }
        http.body.resize(http.header("content-length").unwrap().parse().unwrap(), 0);
        from.read_exact(&mut http.body).ok().map(|()| http)
    }

    pub(super) fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.head.lines().filter_map(|line| line.split_once(':'));
        headers.find(|(is, _)| is.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
    }

    pub(super) fn status(&self) -> u16 {
        self.head[9..12].parse().unwrap()
    }

    pub(super) fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap()
    }

    pub(super) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap()
    }

    /// The status and the error code.
    pub(super) fn refusal(&self) -> String {
        format!("{} {}", self.status(), self.json()["error"]["code"].as_str().unwrap_or_default())
    }
}

/// Writes a request. `line` is the method and the path.
pub(super) fn begin(address: &str, line: &str, headers: &[&str], body: &[u8]) -> TcpStream {
    let mut head = format!("{line} HTTP/1.1\r\n");
    let usual = [format!("Host: {address}"), format!("Content-Length: {}", body.len())];
    let is_missing = |line: &&str| !headers.iter().any(|given| given.split(':').next() == line.split(':').next());
    for header in usual.iter().map(String::as_str).filter(is_missing).chain(headers.iter().copied()) {
        head += &format!("{header}\r\n");
    }
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(2 * PATIENCE)).unwrap();
    stream.write_all(&[head.as_bytes(), b"\r\n", body].concat()).unwrap();
    stream
}

pub(super) fn response(stream: &TcpStream) -> Http {
    Http::read(&mut BufReader::new(stream)).expect("a response")
}

pub(super) fn get(address: &str, path: &str) -> Http {
    response(&begin(address, &format!("GET {path}"), &[], b""))
}
