//! A connection that the client has given up delivers no further command.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use flota_tokio::{Client, Config};

use crate::support::{Redis, eventually, require_redis, stream, within};

/// One proxied connection.
struct Relay {
    server: TcpStream,
    is_holding: AtomicBool,
    held: Mutex<Vec<u8>>,
    /// How the client closed it: `UnexpectedEof` stands for a clean close.
    end: Mutex<Option<ErrorKind>>,
}

/// A proxy that can hold back commands, and keeps the server's side open after the client has left.
struct Buffering {
    address: SocketAddr,
    relays: Arc<Mutex<Vec<Arc<Relay>>>>,
}

impl Buffering {
    fn to(server: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let proxy = Self { address: listener.local_addr().unwrap(), relays: Arc::default() };
        let relays = Arc::clone(&proxy.relays);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let server = TcpStream::connect(server).unwrap();
                let (mut replies, mut back) = (server.try_clone().unwrap(), client.try_clone().unwrap());
                let (is_holding, held, end) = Default::default();
                let relay = Arc::new(Relay { server, is_holding, held, end });
                relays.lock().unwrap().push(Arc::clone(&relay));
                thread::spawn(move || io::copy(&mut replies, &mut back));
                thread::spawn(move || relay.forward(&client));
            }
        });
        proxy
    }

    fn relay(&self, index: usize) -> Arc<Relay> {
        Arc::clone(&self.relays.lock().unwrap()[index])
    }
}

impl Relay {
    fn forward(&self, mut client: &TcpStream) {
        let mut buffer = [0; 4096];
        let end = loop {
            match client.read(&mut buffer) {
                Ok(0) => break ErrorKind::UnexpectedEof,
                Ok(n) if self.is_holding.load(Ordering::SeqCst) => self.held.lock().unwrap().extend(&buffer[..n]),
                Ok(n) => (&self.server).write_all(&buffer[..n]).unwrap(),
                Err(error) => break error.kind(),
            }
        };
        *self.end.lock().unwrap() = Some(end);
    }

    async fn end(&self) -> ErrorKind {
        eventually(|| *self.end.lock().unwrap(), Option::is_some).await.unwrap()
    }
}

/// Sends `old`, which the proxy holds until the client has resent it and sent `new`. Returns the stored bodies.
async fn stored_after_a_late_delivery(server: &Redis, connect: impl AsyncFnOnce(Config) -> Client) -> Vec<String> {
    let proxy = Buffering::to(server.address);
    let client = connect(Config::brokers([proxy.address.to_string()]).unwrap()).await;
    let topic = client.topic("t");
    within(topic.send("first")).await.unwrap();
    let last_relay = || proxy.relay(proxy.relays.lock().map(|relays| relays.len() - 1).unwrap());
    let given_up = last_relay();
    given_up.is_holding.store(true, Ordering::SeqCst);
    for body in ["old", "new"] {
        within(topic.send(body)).await.unwrap();
    }
    assert_eq!(given_up.end().await, ErrorKind::ConnectionReset);
    within(client.close(Duration::from_secs(5))).await.unwrap();
    assert_eq!(last_relay().end().await, ErrorKind::UnexpectedEof);

    // These fail if the server has closed its side.
    let _ = (&given_up.server).write_all(&given_up.held.lock().unwrap());
    for relay in proxy.relays.lock().unwrap().iter() {
        let _ = relay.server.shutdown(Shutdown::Write);
    }
    eventually(|| server.info("clients", "connected_clients"), |clients| *clients == 1).await;
    let words = server.ask(&["XRANGE", &stream("t", 0), "-", "+"]);
    words.windows(2).filter(|pair| pair[0] == "payload").map(|pair| pair[1].clone()).collect()
}

#[tokio::test]
async fn tokio_resets_and_kills_a_connection_that_it_gives_up() {
    require_redis!();
    let connect = async |config| flota_tokio::connect(config).await.unwrap();
    assert_eq!(stored_after_a_late_delivery(&Redis::start(), connect).await, ["first", "old", "new"]);
}

#[tokio::test]
async fn async_std_resets_and_kills_a_connection_that_it_gives_up() {
    require_redis!();
    let connect = async |config| flota_async_std::connect(config).await.unwrap();
    assert_eq!(stored_after_a_late_delivery(&Redis::start(), connect).await, ["first", "old", "new"]);
}

#[tokio::test]
async fn sends_continue_if_the_server_refuses_the_kill() {
    require_redis!();
    let server = Redis::start();
    let rules = ["-client", "+client|id", "+client|setname"];
    assert_eq!(server.ask(&[&["ACL", "SETUSER", "default"][..], &rules].concat()), ["OK"]);
    let connect = async |config| flota_tokio::connect(config).await.unwrap();
    assert_eq!(stored_after_a_late_delivery(&server, connect).await, ["first", "old", "new", "old"]);
}
