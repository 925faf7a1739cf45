//! A blocking RESP2 client that shares no code with the client under test.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};

use crate::PATIENCE;

/// A connection to a server.
#[derive(Debug)]
pub struct Connection(BufReader<TcpStream>);

impl Connection {
    /// Connects without TLS or a login.
    pub fn to(server: SocketAddr) -> Self {
        let stream = TcpStream::connect(server).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        Self(BufReader::new(stream))
    }

    /// Sends a command and returns the values of the reply, flattened. A nil is an empty string, and an error is its text.
    pub fn ask(&mut self, command: &[&str]) -> Vec<String> {
        let mut text = format!("*{}\r\n", command.len());
        command.iter().for_each(|argument| text += &format!("${}\r\n{argument}\r\n", argument.len()));
        self.0.get_mut().write_all(text.as_bytes()).unwrap();
        let mut values = Vec::new();
        self.read(&mut values);
        values
    }

    /// Returns a numeric field of `INFO`.
    pub fn info(&mut self, section: &str, field: &str) -> u64 {
        let text = self.ask(&["INFO", section]).remove(0);
        let value = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')).unwrap();
        value.trim().parse().unwrap()
    }

    fn read(&mut self, values: &mut Vec<String>) {
        let mut line = String::new();
        self.0.read_line(&mut line).unwrap();
        let (kind, rest) = line.trim_end().split_at_checked(1).expect("the server closed the connection");
        match (kind, rest.parse::<usize>()) {
            ("$", Ok(bytes)) => {
                let mut text = vec![0; bytes + 2];
                self.0.read_exact(&mut text).unwrap();
                values.push(String::from_utf8_lossy(&text[..bytes]).into_owned());
            }
            ("*", Ok(items)) => (0..items).for_each(|_| self.read(values)),
            ("$" | "*", Err(_)) => values.push(String::new()),
            _ => values.push(rest.to_string()),
        }
    }
}
