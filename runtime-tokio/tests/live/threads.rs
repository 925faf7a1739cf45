//! One client in the hands of many threads, on a real server.

use std::thread;

use flota_tokio::topic::Message;
use tokio::runtime::Builder;

use crate::support::{Redis, client_of, require_redis, stream};

const THREADS: usize = 8;
/// Of each thread. A build with debug assertions takes a tenth of them: it is five times slower.
const MESSAGES: usize = 20_000;

#[test]
fn sends_from_eight_threads_are_stored_once_and_in_per_thread_order() {
    require_redis!();
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let servers = [Redis::start()];
    let client = runtime.block_on(client_of(&servers));
    let topic = client.topic("threads");
    thread::scope(|scope| {
        for producer in 0..THREADS {
            let (runtime, topic) = (&runtime, &topic);
            let messages = (0..MESSAGES).map(move |n| Message::new(format!("{producer} {n}")));
            scope.spawn(move || {
                let sent = runtime.block_on(topic.send_all(messages));
                assert_eq!(sent.into_iter().find_map(Result::err), None);
            });
        }
    });

    let (mut wire, stream) = (servers[0].connect(), stream("threads", 0));
    // An id, then names and values in turn, the same ones in each entry.
    let words = wire.ask(&["XRANGE", &stream, "-", "+", "COUNT", "1"]).len();
    let (mut next, mut from) = ([0; THREADS], "-".to_string());
    loop {
        let page = wire.ask(&["XRANGE", &stream, &from, "+", "COUNT", "10000"]);
        for entry in page.chunks(words) {
            let at = entry.iter().position(|word| word == "payload").unwrap();
            let (producer, n) = entry[at + 1].split_once(' ').unwrap();
            let next = &mut next[producer.parse::<usize>().unwrap()];
            assert_eq!(n.parse(), Ok(*next), "thread {producer}");
            *next += 1;
        }
        let Some(last) = page.chunks(words).last() else { break };
        from = format!("({}", last[0]);
    }
    assert_eq!(next, [MESSAGES; THREADS]);
}
