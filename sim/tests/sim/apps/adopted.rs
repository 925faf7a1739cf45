//! A stream of another program, whose producer knows nothing of drains.

use std::collections::BTreeSet;

use flota_core::driver::app::{Client, Command, HandlerResult, Job, Reject};
use flota_sim::apps::{Apps, Env, check};
use tokio::time::sleep;

use super::controls::{Change, fleet};
use super::{Log, SECOND, seeds};

/// The client's own commands get this namespace too.
const KEY: &str = "shop:orders";

#[test]
fn a_consumer_reports_that_it_cannot_deduplicate_the_stream() {
    flota_sim::apps::test(async |client, _| {
        let mut diagnostics = client.diagnostics();
        drop(client.stream(KEY).group("plain").subscribe().await?);
        drop(client.topic("own").group("checked").dedupe(SECOND).subscribe().await?);
        drop(client.stream(KEY).group("unchecked").dedupe(SECOND).subscribe().await?);
        client.close(SECOND).await?;
        let mut warnings = Vec::new();
        while let Some(diagnostic) = diagnostics.next().await {
            warnings.extend((diagnostic.code() == "dedupe_ignored").then(|| diagnostic.message().to_string()));
        }
        assert!(matches!(&warnings[..], [only] if only.contains("group unchecked")), "{warnings:?}");
        Ok(())
    });
}

/// Six workers, of which one crashes. Every fifth entry fails once, and every tenth is rejected.
fn adopting(seed: u64) -> Apps {
    let log = Log::default();
    let handled = log.clone();
    let worker = async move |client: Client, _: Env| {
        let handle = async |job: Job| {
            sleep(SECOND / 4).await;
            let number: u32 = job.text()?.trim_start_matches(r#"{"payload":""#).trim_end_matches(r#""}"#).parse()?;
            match number % 10 {
                0 => return Err(Reject(number.to_string()).into()),
                5 if job.attempt() == 1 => return Err("try again".into()),
                _ => log.add(number),
            }
            HandlerResult::Ok(())
        };
        client.stream(KEY).group("workers").concurrency(1).run(&handle).await
    };
    fleet(seed).service("worker", 6, worker).test(async move |client, env| {
        let mut added = BTreeSet::new();
        let produce = async {
            for number in 0..160_u32 {
                let brokers: Vec<_> = client.fleet().iter().filter(|it| it.ready).map(|it| it.id).collect();
                let broker = brokers[number as usize % brokers.len()];
                let add = ["XADD", "orders", "*", "payload", &number.to_string()].map(|word| word.to_string().into());
                let add = Command::Raw(add.into());
                // An old primary discards its last writes.
                let is_safe = Change::of(seed) != Change::Failover || !(2..100).contains(&number);
                added.extend((client.command(broker, add).await.is_ok() && is_safe).then_some(number));
                sleep(SECOND / 4).await;
            }
        };
        sleep(SECOND).await;
        env.kill("worker", 0, 10 * SECOND);
        tokio::join!(biased; produce, Change::make(seed, &env));
        env.settle().await;
        let dead = client.admin().allow_partial().dead_letters("@shop/orders", Default::default()).await?;
        let ended: BTreeSet<String> = dead.into_iter().map(|letter| letter.reason).chain(handled.lines()).collect();
        let lost: Vec<_> = added.iter().filter(|number| !ended.contains(&number.to_string())).collect();
        assert!(added.len() >= 50 && (lost.is_empty() || Change::loses_messages(seed)), "lost {lost:?} of {added:?}");
        Ok(())
    })
}

#[test]
fn no_entry_of_an_adopted_stream_is_lost_while_the_fleet_changes() {
    check(seeds(), adopting).unwrap();
}
