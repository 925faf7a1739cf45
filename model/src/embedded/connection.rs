//! One client connection: its socket, request parser and output buffer.

use std::io::{self, Read, Write};

use bytes::Bytes;
use mio::net::TcpStream;

use crate::broker::Value;
use crate::wire::{self, Requests};

/// The size of one socket read, in bytes.
pub(super) const READ: usize = 64 << 10;
/// The read-ahead limit, in bytes. Further input stays in the socket, which applies backpressure to the client.
const UNREAD_MAX: usize = 1 << 20;
/// The capacity that an empty output buffer is shrunk to, in bytes.
const KEEP: usize = 256 << 10;

/// The state of a client connection.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) stream: TcpStream,
    requests: Requests,
    /// Bytes fed to `requests` since it last ran out of complete requests.
    unread: usize,
    output: Vec<u8>,
    sent: usize,
    /// The socket may have data to read.
    readable: bool,
    /// The socket may accept more data.
    writable: bool,
    /// The poller reported that the client closed its write side, or that the connection failed.
    hung_up: bool,
    /// A read returned end-of-file or an error.
    ended: bool,
    /// No more commands are executed; the connection is closed once its output is sent.
    pub(super) closing: bool,
}

impl Connection {
    pub(super) fn new(stream: TcpStream) -> Self {
        Self {
            stream,
            requests: Requests::default(),
            unread: 0,
            output: Vec::new(),
            sent: 0,
            readable: true,
            writable: true,
            hung_up: false,
            ended: false,
            closing: false,
        }
    }

    /// Records a readiness event.
    pub(super) fn note(&mut self, readable: bool, writable: bool, hung_up: bool) {
        self.readable |= readable || hung_up;
        self.writable |= writable;
        self.hung_up |= hung_up;
    }

    /// Parses the next request from the buffered input.
    ///
    /// # Errors
    ///
    /// On a protocol error, returns the error reply to send before closing the connection.
    pub(super) fn request(&mut self) -> Result<Option<Vec<Bytes>>, String> {
        let request = self.requests.next().map_err(String::from);
        if matches!(request, Ok(None)) {
            self.unread = 0;
        }
        request
    }

    /// Reads once from the socket. Returns whether any bytes were read.
    pub(super) fn read(&mut self, scratch: &mut [u8]) -> bool {
        while self.readable && !self.ended && self.unread < UNREAD_MAX {
            match self.stream.read(scratch) {
                Ok(0) => self.ended = true,
                Ok(n) => {
                    // A short read drained the socket. After a hang-up, read again to reach end-of-file.
                    self.readable = n == scratch.len() || self.hung_up;
                    self.unread += n;
                    self.requests.feed(scratch.get(..n).unwrap_or_default());
                    return true;
                }
                Err(why) if why.kind() == io::ErrorKind::WouldBlock => self.readable = false,
                Err(why) if why.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => self.ended = true,
            }
        }
        false
    }

    /// Whether the client has finished sending.
    pub(super) fn has_ended(&self) -> bool {
        // At the read-ahead limit no read reaches end-of-file, so rely on the hang-up event.
        self.ended || (self.hung_up && self.unread >= UNREAD_MAX)
    }

    /// Buffers a reply for the next [`write`](Self::write).
    pub(super) fn answer(&mut self, value: &Value, resp: u8) {
        wire::encode(value, resp, &mut self.output);
    }

    /// The number of buffered bytes that are not sent yet.
    pub(super) fn waiting(&self) -> usize {
        self.output.len() - self.sent
    }

    /// Writes as much buffered output as the socket accepts.
    ///
    /// # Errors
    ///
    /// If the connection is broken.
    pub(super) fn write(&mut self) -> io::Result<()> {
        while self.writable && self.sent < self.output.len() {
            match self.stream.write(self.output.get(self.sent..).unwrap_or_default()) {
                Ok(n) => self.sent += n,
                Err(why) if why.kind() == io::ErrorKind::WouldBlock => self.writable = false,
                Err(why) if why.kind() == io::ErrorKind::Interrupted => {}
                Err(why) => return Err(why),
            }
        }
        if self.sent == self.output.len() {
            self.output.clear();
            self.output.shrink_to(KEEP);
            self.sent = 0;
        }
        Ok(())
    }
}
