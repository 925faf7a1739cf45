//! A proxy for a Kafka node. It puts its own address into metadata responses, so that clients cannot bypass it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicUsize};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::proxy::{Proxy, listen};

// The API keys of the Kafka protocol.
const PRODUCE: i16 = 0;
const FETCH: i16 = 1;
const METADATA: i16 = 3;
/// Only names a broker, and stores no group. librdkafka sends it for every consumer.
const FIND_COORDINATOR: i16 = 10;
/// OffsetCommit, OffsetFetch, JoinGroup, Heartbeat, LeaveGroup, SyncGroup and ConsumerGroupHeartbeat.
const GROUPS: [i16; 7] = [8, 9, 11, 12, 13, 14, 68];

pub(super) struct Gateway {
    pub(super) proxy: Proxy,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    node_port: AtomicU16,
    group_requests: AtomicUsize,
    produce_requests: AtomicUsize,
    loses_confirmation: AtomicBool,
    /// Each connection that has fetched holds a clone.
    fetching: Arc<()>,
}

impl Gateway {
    pub(super) async fn start(node_port: u16) -> Self {
        let shared = Arc::new(Shared { node_port: node_port.into(), ..Shared::default() });
        let relays = Arc::clone(&shared);
        let proxy = Proxy::serve(listen().await, move |client, received| Arc::clone(&relays).relay(client, received));
        Self { proxy, shared }
    }

    /// Sends new connections to another node.
    pub(super) fn redirect(&self, node_port: u16) {
        self.shared.node_port.store(node_port, Relaxed);
    }

    /// Closes the connection of the next produce request once Kafka has answered it.
    pub(super) fn lose_next_confirmation(&self) {
        self.shared.loses_confirmation.store(true, Relaxed);
    }

    pub(super) fn fetching_connections(&self) -> usize {
        Arc::strong_count(&self.shared.fetching) - 1
    }

    pub(super) fn group_requests(&self) -> usize {
        self.shared.group_requests.load(Relaxed)
    }

    pub(super) fn produce_requests(&self) -> usize {
        self.shared.produce_requests.load(Relaxed)
    }
}

impl Shared {
    /// Relays one request at a time, as a Kafka broker processes them.
    async fn relay(self: Arc<Self>, mut client: TcpStream, received: Arc<AtomicUsize>) -> io::Result<()> {
        let node_port = self.node_port.load(Relaxed);
        let mut server = TcpStream::connect(("127.0.0.1", node_port)).await?;
        server.set_nodelay(true)?;
        let mut fetching = None;
        loop {
            let request = read_frame(&mut client).await?;
            let key = i16::from_be_bytes([request[0], request[1]]);
            match key {
                PRODUCE => _ = self.produce_requests.fetch_add(1, Relaxed),
                FETCH => _ = fetching.get_or_insert_with(|| Arc::clone(&self.fetching)),
                _ if GROUPS.contains(&key) => _ = self.group_requests.fetch_add(1, Relaxed),
                _ => {}
            }
            write_frame(&mut server, &request).await?;
            let mut response = read_frame(&mut server).await?;
            match key {
                PRODUCE if self.loses_confirmation.swap(false, Relaxed) => return Ok(()),
                METADATA | FIND_COORDINATOR => replace_port(&mut response, node_port, client.local_addr()?.port()),
                _ => {}
            }
            received.fetch_add(response.len(), Relaxed);
            write_frame(&mut client, &response).await?;
        }
    }
}

fn replace_port(response: &mut [u8], old: u16, new: u16) {
    let [old, new] = [old, new].map(|port| [&b"127.0.0.1"[..], &u32::from(port).to_be_bytes()].concat());
    if let Some(at) = response.windows(old.len()).position(|window| window == old) {
        response[at..at + old.len()].copy_from_slice(&new);
    }
}

async fn read_frame(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut frame = vec![0; from.read_u32().await? as usize];
    from.read_exact(&mut frame).await?;
    Ok(frame)
}

async fn write_frame(to: &mut (impl AsyncWrite + Unpin), frame: &[u8]) -> io::Result<()> {
    to.write_all(&[&u32::try_from(frame.len()).unwrap().to_be_bytes(), frame].concat()).await?;
    to.flush().await
}
