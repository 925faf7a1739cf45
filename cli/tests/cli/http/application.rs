//! An application for `--post` that records its requests, and that can crash and start again on the same port.

use std::io::{BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use super::wire::Http;
use crate::support::{eventually, free_tcp_port};

pub(super) enum Action {
    /// The status with any headers, and the body.
    Respond(&'static str, Vec<u8>),
    /// Close this connection without a response.
    Close,
    /// Close the listener and all connections, and listen again after a moment.
    Crash,
    /// Wait until the client closes the connection.
    Hang,
    /// Respond with this status and an endless body.
    Flood(u16),
}

pub(super) fn respond(head: &'static str) -> Action {
    Action::Respond(head, Vec::new())
}

type Behaviour = dyn Fn(&Http, &[Http]) -> Action + Send + Sync;

/// Dropping it closes its sockets.
pub(super) struct Application(Arc<Shared>);

struct Shared {
    address: String,
    /// Gets a request and the earlier ones.
    behaviour: Box<Behaviour>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    listener: Option<TcpListener>,
    open: Vec<TcpStream>,
    closes_at_once: bool,
    requests: Vec<Http>,
    used_connections: usize,
    aborted: usize,
}

impl Application {
    pub(super) fn start(behaviour: impl Fn(&Http, &[Http]) -> Action + Send + Sync + 'static) -> Self {
        let application = Self::stopped(behaviour);
        application.listen();
        application
    }

    pub(super) fn stopped(behaviour: impl Fn(&Http, &[Http]) -> Action + Send + Sync + 'static) -> Self {
        let address = format!("127.0.0.1:{}", free_tcp_port());
        let shared = Arc::new(Shared { address, behaviour: Box::new(behaviour), state: Mutex::default() });
        let weak = Arc::downgrade(&shared);
        thread::spawn(move || {
            while let Some(shared) = weak.upgrade() {
                shared.accept();
                thread::sleep(Duration::from_millis(2));
            }
        });
        Self(shared)
    }

    pub(super) fn url(&self) -> String {
        format!("http://{}/jobs", self.0.address)
    }

    pub(super) fn listen(&self) {
        self.0.listen();
    }

    pub(super) fn kill(&self) {
        self.0.kill();
    }

    /// Behaves like a TCP proxy whose application is down.
    pub(super) fn close_at_once(&self, closes: bool) {
        self.0.state.lock().unwrap().closes_at_once = closes;
    }

    pub(super) fn requests(&self) -> Vec<Http> {
        self.0.state.lock().unwrap().requests.clone()
    }

    pub(super) fn until_requests(&self, count: usize) -> Vec<Http> {
        eventually(|| self.requests(), |requests| requests.len() >= count)
    }

    /// The connections that have carried a request.
    pub(super) fn used_connections(&self) -> usize {
        self.0.state.lock().unwrap().used_connections
    }

    /// The hanging requests whose connection has ended.
    pub(super) fn aborted(&self) -> usize {
        self.0.state.lock().unwrap().aborted
    }
}

impl Drop for Application {
    fn drop(&mut self) {
        self.kill();
    }
}

impl Shared {
    fn listen(&self) {
        // Processes that other tests are starting hold a copy of the old listener until they exec.
        let listener = eventually(|| TcpListener::bind(&self.address), Result::is_ok).unwrap();
        listener.set_nonblocking(true).unwrap();
        self.state.lock().unwrap().listener = Some(listener);
    }

    /// Returns whether the application was up.
    fn kill(&self) -> bool {
        let mut state = self.state.lock().unwrap();
        let was_up = state.listener.take().is_some();
        state.open.drain(..).for_each(|stream| drop(stream.shutdown(Shutdown::Both)));
        was_up
    }

    fn accept(self: Arc<Self>) {
        let mut state = self.state.lock().unwrap();
        while let Some((stream, _)) = state.listener.as_ref().and_then(|listener| listener.accept().ok()) {
            if !state.closes_at_once {
                stream.set_nonblocking(false).unwrap();
                state.open.push(stream.try_clone().unwrap());
                let shared = Arc::clone(&self);
                thread::spawn(move || shared.serve(&stream));
            }
        }
    }

    fn serve(&self, mut stream: &TcpStream) {
        let (mut reader, mut is_new) = (BufReader::new(stream), true);
        while let Some(request) = Http::read(&mut reader) {
            let mut state = self.state.lock().unwrap();
            let action = (self.behaviour)(&request, &state.requests);
            state.requests.push(request);
            state.used_connections += usize::from(std::mem::take(&mut is_new));
            drop(state);
            match action {
                Action::Respond(head, body) => {
                    let head = format!("HTTP/1.1 {head}\r\nContent-Length: {}\r\n\r\n", body.len());
                    drop(stream.write_all(&[head.as_bytes(), &body].concat()));
                }
                Action::Close => break,
                Action::Crash => {
                    if self.kill() {
                        thread::sleep(Duration::from_millis(100));
                        self.listen();
                    }
                }
                Action::Hang => {
                    drop(reader.read(&mut [0]));
                    self.state.lock().unwrap().aborted += 1;
                }
                Action::Flood(status) => {
                    drop(write!(stream, "HTTP/1.1 {status} Flood\r\n\r\n"));
                    while stream.write_all(&[b'x'; 8_192]).is_ok() {}
                }
            }
        }
        drop(stream.shutdown(Shutdown::Both));
    }
}
