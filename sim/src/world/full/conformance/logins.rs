//! Per-broker logins and password rotation, in simulated time.

use std::fs;
use std::time::Duration;

use flota_core::config::Config;
use flota_core::driver::conformance::Host;
use flota_core::options::Options;
use flota_core::output::UnreadyReason;

use super::{Simulated, plan, simulate};
use crate::broker::{Broker, Profile};
use crate::world::World;

fn world_with_passwords(seed: u64, passwords: [&str; 2]) -> World {
    let mut world = World::new(plan(seed));
    for (host, password) in world.brokers.iter_mut().zip(passwords) {
        let profile = Profile { password: Some(password.into()), ..host.model.profile().clone() };
        host.model = Broker::new(profile, host.model.run_id());
    }
    world
}

/// Adds a login and a database to the URL of the first broker.
fn with_first_url(config: Config, login: &str, database: u32) -> Options {
    let url = format!("redis://{login}@{}/{database}", config.brokers[0]).parse().expect("a URL");
    Options::from(config).brokers([url]).expect("one URL")
}

fn fleet(host: &Simulated) -> Config {
    Config { brokers: host.brokers().into(), ..Config::default() }
}

#[test]
fn a_changed_password_file_is_used_within_two_seconds_whenever_it_changes() {
    let file = std::env::temp_dir().join(format!("flota-sim-password-{}", std::process::id()));
    for seed in 0..20 {
        fs::write(&file, "old\n").expect("a temporary file");
        let options = |config| with_first_url(config, ":own", 0).password_file("", &file);
        let scenario = async |host: &mut Simulated| {
            let client = host.connect(fleet(host)).await.expect("valid options");
            let reasons = || Vec::from_iter(client.fleet().iter().map(|b| b.unready.as_ref().map(|why| why.reason)));
            // The change falls into different parts of the 15 to 30 s between two attempts.
            host.sleep(Duration::from_millis(1_000 + seed * 3_700)).await;
            assert_eq!(reasons(), [None, Some(UnreadyReason::Auth)], "seed {seed}");
            fs::write(&file, "new\n").expect("a temporary file");
            host.sleep(Duration::from_secs(2)).await;
            assert!(client.fleet().iter().all(|broker| broker.ready), "seed {seed}: {:?}", reasons());
        };
        simulate(&mut world_with_passwords(seed, ["own", "new"]), None, &options, |_| {}, scenario);
    }
    fs::remove_file(file).expect("a temporary file");
}

#[test]
fn a_login_that_was_under_way_with_the_old_password_is_repeated_promptly() {
    let file = std::env::temp_dir().join(format!("flota-sim-rotation-{}", std::process::id()));
    for seed in 0..20 {
        fs::write(&file, "old").expect("a temporary file");
        let scenario = async |host: &mut Simulated| {
            let client = host.connect(fleet(host)).await.expect("valid options");
            // The first rejection reloads the file while the other broker's rejection is still in transit.
            fs::write(&file, "new").expect("a temporary file");
            host.sleep(Duration::from_secs(2)).await;
            assert!(client.fleet().iter().all(|broker| broker.ready), "seed {seed}: {:?}", client.fleet());
        };
        let options = |config| Options::from(config).password_file("", &file);
        simulate(&mut world_with_passwords(seed, ["new"; 2]), None, &options, |_| {}, scenario);
    }
    fs::remove_file(file).expect("a temporary file");
}

#[test]
fn a_broker_that_lacks_the_database_gets_no_key() {
    for seed in 0..5 {
        let mut world = world_with_passwords(seed, ["own", "other"]);
        let scenario = async |host: &mut Simulated| {
            let client = host.connect(fleet(host)).await.expect("valid options");
            host.sleep(Duration::from_secs(60)).await;
            client.fleet()[0].unready.clone().expect("the broker is refused").detail
        };
        let detail = simulate(&mut world, None, &|config| with_first_url(config, ":own", 99), |_| {}, scenario);
        assert!(detail.starts_with("cannot select database 99"), "{detail}");
        assert_eq!(world.brokers[0].model.db().items().count(), 0);
    }
}
