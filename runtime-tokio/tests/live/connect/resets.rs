//! A connection that is reset in the middle of a TLS write.

use std::collections::BTreeSet;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::BufMut;
use flota_core::driver::net::{Net, Stream};
use flota_core::driver::{self, Alarm};
use flota_core::op::{OpError, Policy};
use flota_core::time::Now;
use flota_test_support::certs::Authority;
use flota_tokio::config::Endpoint;
use flota_tokio::{Error, Message, Tokio};

use crate::connect::fixtures::{Secured, mutual_tls};
use crate::support::{require_redis, stream, within};

/// How many more bytes of ciphertext pass before the reset; `None` once it has happened.
type Budget = Arc<Mutex<Option<usize>>>;

struct Resetting(Tokio, Budget);

struct Socket {
    tcp: <Tokio as Net>::Stream,
    budget: Budget,
    is_reset: bool,
}

impl Net for Resetting {
    type Stream = Socket;
    type Dial = Pin<Box<dyn Future<Output = io::Result<Socket>> + Send>>;
    type Socket = <Tokio as Net>::Socket;
    type Alarm = <Tokio as Net>::Alarm;

    fn now(&self) -> Now {
        self.0.now()
    }

    fn dial(&mut self, to: &Endpoint) -> Self::Dial {
        let (dial, budget) = (self.0.dial(to), self.1.clone());
        Box::pin(async move { Ok(Socket { tcp: dial.await?, budget, is_reset: false }) })
    }
}

impl Stream for Socket {
    fn poll_read(&mut self, cx: &mut Context<'_>, into: &mut impl BufMut) -> Poll<io::Result<usize>> {
        if self.is_reset {
            Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()))
        } else {
            self.tcp.poll_read(cx, into)
        }
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, from: &[u8]) -> Poll<io::Result<usize>> {
        let mut budget = self.budget.lock().unwrap();
        self.is_reset |= budget.take_if(|left| *left == 0).is_some();
        if self.is_reset {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        let written = ready!(self.tcp.poll_write(cx, &from[..from.len().min(budget.unwrap_or(usize::MAX))]))?;
        *budget = budget.map(|left| left - written);
        Poll::Ready(Ok(written))
    }
}

#[tokio::test]
async fn an_at_most_once_send_is_never_stored_twice() {
    require_redis!();
    let ca = Authority::new();
    let (server, budget) = (Secured::start(&ca), Budget::default());
    let mut options = server.options(mutual_tls(&ca));
    let timing = &mut options.config_mut().timing;
    (timing.backoff_base, timing.backoff_cap) = (Duration::from_millis(5), Duration::from_millis(5));
    let net = Resetting(Tokio::default(), budget.clone());
    let (driver, client) =
        driver::connect_with(options, net, Alarm::new(Default::default()), |_| unreachable!()).unwrap();
    tokio::spawn(driver);
    let topic = client.topic("t").policy(Policy::AtMostOnce);
    within(topic.send("registers the topic")).await.unwrap();

    let mut ambiguous_but_stored = 0;
    // Within and between the 16 KiB records, the 64 KiB writes and the 96 KiB window.
    for cut in (0..190_000).step_by(4_099).chain([1, 16_405, 16_406, 16_407, 65_624]) {
        server.redis.ask(&["DEL", &stream("t", 0)]);
        *budget.lock().unwrap() = Some(cut);
        let body = |n: usize| format!("{cut}/{n}/{}", "x".repeat(2_000));
        let results = within(topic.send_all((0..100).map(|n| Message::new(body(n))))).await;
        assert_eq!(*budget.lock().unwrap(), None, "no reset after {cut} bytes");
        within(client.ready()).await.unwrap();

        let stored = server.redis.ask(&["XRANGE", &stream("t", 0), "-", "+"]);
        let stored: Vec<_> = stored.iter().filter(|word| word.ends_with("xxx")).collect();
        assert_eq!(stored.iter().collect::<BTreeSet<_>>().len(), stored.len(), "duplicates after {cut} bytes");
        for (n, result) in results.into_iter().enumerate() {
            match result {
                Ok(_) => assert!(stored.contains(&&body(n)), "{cut}/{n} was confirmed and not stored"),
                Err(Error::Op(OpError::Ambiguous { .. })) => {
                    ambiguous_but_stored += u32::from(stored.contains(&&body(n)))
                }
                Err(other) => panic!("{other}"),
            }
        }
    }
    assert!(ambiguous_but_stored > 0, "no reset hit a command that the server had received");
}
