//! Separate payloads of the Java layout, read by workers whose tokens change every second.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

use flota_core::config::Credentials;
use flota_core::driver::app::{Client, Command, HandlerResult, Job, Options, Order, Worker};
use flota_sim::apps::{Apps, Env, check};
use tokio::time::sleep;

use super::controls::{Change, fleet};
use super::{Log, SECOND, seeds};

/// KEYS: the meta key, and the start of the names of the streams and of the payloads. Every third payload is in its entry, and
/// every tenth of the others is missing.
const FILL: &str = r#"
redis.call('HSET', KEYS[1], 'partitionCount', 2)
for n = tonumber(ARGV[1]), ARGV[1] + 89 do
  local key, is_inline = KEYS[3] .. n % 2 .. ':' .. n, n % 3 == 0
  if n % 10 ~= 1 then redis.call('SET', key, '"' .. n .. '"') end
  redis.call('XADD', KEYS[2] .. n % 2, '*', 'payload', is_inline and n or '', 'key', ARGV[1] + n % 10,
    'headers', is_inline and '{}' or '{"x-payload-hash-ref":"' .. key .. '"}')
end
return 0"#;

fn with_tokens(options: Options) -> Options {
    let issued = AtomicU64::new(0);
    options.credentials_from(SECOND, move || {
        let password = issued.fetch_add(1, Ordering::Relaxed).to_string();
        std::future::ready(Ok(Credentials { user: "default".into(), password }))
    })
}

/// Three workers, of which one crashes and one is restarted. Every seventh message fails once.
fn switching(seed: u64) -> Apps {
    let (handled, started, is_ordered) = (Log::default(), Log::default(), seed.is_multiple_of(3));
    let (log, starts) = (handled.clone(), started.clone());
    let worker = async move |client: Client, env: Env| {
        let (log, starts) = (log.clone(), starts.clone());
        let handle = move |job: Job| {
            let (log, starts) = (log.clone(), starts.clone());
            async move {
                let number: u32 = job.text()?.parse().expect("a handler got no payload");
                starts.add(number);
                sleep(SECOND / 2).await;
                if number.is_multiple_of(7) && job.attempt() == 1 {
                    return Err("try again".into());
                }
                log.add(number);
                HandlerResult::Ok(())
            }
        };
        sleep(3 * SECOND).await;
        let group = client.topic("t").group("g").concurrency(4).in_flight(24).max_deliveries(20);
        let group = if is_ordered { group.order(Order::Key) } else { group };
        let group = if seed % 5 == 4 { group.fair_by_key() } else { group };
        Worker::new().with(group.run(handle)).run_until(env.stopping()).await
    };
    fleet(seed).options(with_tokens).service("worker", 3, worker).test(async move |client, env| {
        client.until(|fleet| fleet.iter().filter(|it| it.ready).count() == 3).await?;
        let brokers: Vec<_> = client.fleet().iter().filter(|it| it.ready).map(|it| it.id).collect();
        for (broker, first) in brokers.into_iter().zip(["0", "90", "180"]) {
            let fill = [
                "EVAL",
                FILL,
                "3",
                "streaming:mq:topic:t:meta",
                "stream:topic:t:p:",
                "streaming:mq:payload:t:p:",
                first,
            ];
            client.command(broker, Command::Raw(fill.map(Into::into).into())).await?;
        }
        sleep(4 * SECOND).await;
        env.kill("worker", 0, 2 * SECOND);
        Change::make(seed, &env).await;
        env.stop("worker", 1, SECOND);
        sleep(120 * SECOND).await;
        env.settle().await;

        let is_missing = |number: &u32| number % 10 == 1 && !number.is_multiple_of(3);
        let dead = client.admin().allow_partial().dead_letters("t", Default::default()).await?;
        let dead = dead.iter().map(|letter| letter.reason.rsplit([':', '"']).nth(1).unwrap().parse().unwrap());
        let dead: BTreeSet<u32> = dead.collect();
        assert!(dead.iter().all(is_missing), "dead: {dead:?}");
        let lost: Vec<u32> = (0..270).filter(|n| handled.count(&n.to_string()) == 0 && !dead.contains(n)).collect();
        assert!(lost.is_empty() || Change::loses_messages(seed), "lost {lost:?}");
        // A drain that moves a running group's backlog keeps no order.
        if is_ordered && Change::of(seed) != Change::Drain {
            let mut seen = BTreeSet::new();
            for number in started.lines().iter().map(|line| line.parse::<u32>().unwrap()) {
                let earlier = (number % 90 >= 10).then(|| number - 10).filter(|earlier| !is_missing(earlier));
                assert!(earlier.is_none_or(|earlier| seen.contains(&earlier)), "{number} overtook {earlier:?}");
                seen.insert(number);
            }
        }
        Ok(())
    })
}

#[test]
fn each_payload_reaches_a_handler_in_order_or_its_entry_is_a_dead_letter() {
    check(seeds(), switching).unwrap();
    #[cfg(feature = "mutants")]
    super::controls::assert_caught(flota_core::mutant::Mutant::PayloadPagesDropped, switching, "lost [");
}
