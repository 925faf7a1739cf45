use core::time::Duration;

use super::*;
use crate::config::Config;
use crate::rng::Seed;

#[test]
fn abandoned_timers_do_not_accumulate() {
    let options = Config::discover().into();
    let client = Client::new(&options, Seed::from_u64(1));
    let mut front = Front::new(&client, &options);
    for n in 0..100 {
        let after = Duration::from_secs(1);
        drop(client.inbox().timer(after));
        front.take(Waker::noop());
        for message in mem::take(&mut front.taken) {
            let ToDriver::WakeAt { ticket, .. } = message else { panic!("{message:?}") };
            front.wake_at(Mono(n), ticket);
        }
        assert!(front.timers.len() < 3, "{}", front.timers.len());
    }
}
