//! A TCP proxy that adds a round trip of about a millisecond, for the benchmarks of the Node and Python packages.
//!
//! The proxies of `fleet` use tokio's timers, which are up to two milliseconds late. This one sleeps on threads.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, channel};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

const BUFFER_BYTES: usize = 256 * 1024;

/// Prints the proxy's port, and forwards to the server at `target` until the process is killed.
///
/// # Errors
///
/// No port is free, or the server refuses a connection.
pub(crate) fn run(target: u16, delay: Duration) -> io::Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    println!("{}", listener.local_addr()?.port());
    listener.incoming().try_for_each(|client| connect(client?, target, delay))
}

/// Forwards commands at once, and each reply after `delay`. The queue of replies has no bound, so it limits no rate.
fn connect(client: TcpStream, target: u16, delay: Duration) -> io::Result<()> {
    let server = TcpStream::connect((Ipv4Addr::LOCALHOST, target))?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (to_client, mut to_server, (queue, queued)) = (client.try_clone()?, server.try_clone()?, channel());
    spawn(move || {
        read_each(client, |commands| to_server.write_all(commands).is_ok());
        to_server.shutdown(Shutdown::Write)
    });
    spawn(move || read_each(server, |replies| queue.send((Instant::now() + delay, replies.to_vec())).is_ok()));
    spawn(move || release(queued, to_client));
    Ok(())
}

/// Ends with the stream, or when `forward` returns `false`.
fn read_each(mut from: TcpStream, mut forward: impl FnMut(&[u8]) -> bool) {
    let mut buffer = vec![0; BUFFER_BYTES];
    while from.read(&mut buffer).is_ok_and(|length| length > 0 && forward(&buffer[..length])) {}
}

fn release(queued: Receiver<(Instant, Vec<u8>)>, mut client: TcpStream) -> io::Result<()> {
    for (due, replies) in queued {
        sleep(due.saturating_duration_since(Instant::now()));
        client.write_all(&replies)?;
    }
    client.shutdown(Shutdown::Write)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_arrive_complete_and_no_sooner_than_the_delay() -> io::Result<()> {
        let (server, proxy) = (TcpListener::bind("127.0.0.1:0")?, TcpListener::bind("127.0.0.1:0")?);
        let (mut client, delay) = (TcpStream::connect(proxy.local_addr()?)?, Duration::from_millis(20));
        connect(proxy.accept()?.0, server.local_addr()?.port(), delay)?;
        let (echo, _) = server.accept()?;
        spawn(move || io::copy(&mut &echo, &mut &echo));

        let (began, sent) = (Instant::now(), (0..=250).cycle().take(4 * BUFFER_BYTES).collect::<Vec<u8>>());
        client.write_all(&sent)?;
        client.shutdown(Shutdown::Write)?;
        let mut received = vec![0];
        client.read_exact(&mut received)?;
        assert!(began.elapsed() >= delay);
        client.read_to_end(&mut received)?;
        assert!(received == sent);
        Ok(())
    }
}
