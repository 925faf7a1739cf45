//! A fleet tracked without an operating system: datagrams and the time go in, members come out.
#![cfg_attr(not(test), no_std)]

extern crate alloc;

use alloc::vec::Vec;
use core::net::SocketAddr;

use flota_core::config::{Config, ConfigError, Endpoint};
use flota_core::engine::{Engine, Incarnation};
use flota_core::output::Output;
use flota_core::rng::Seed;
use flota_core::time::{Mono, Now};

/// Who is in the fleet, by its announcements alone: nobody is dialled.
#[derive(Debug)]
pub struct Tracker(Engine);

impl Tracker {
    /// `seed` from whatever randomness the device has.
    ///
    /// # Errors
    ///
    /// When the configuration cannot work.
    pub fn new(config: Config, seed: [u8; 32], now: Now) -> Result<Self, ConfigError> {
        Engine::new(config, Incarnation(0), Seed(seed), now).map(Self)
    }

    /// A datagram has arrived, or time has passed; when to come back at the latest.
    pub fn turn(&mut self, now: Now, datagram: Option<(SocketAddr, &[u8])>) -> Option<Mono> {
        if let Some((from, datagram)) = datagram {
            self.0.handle_datagram(now, from, datagram);
        }
        self.0.handle_timeout(now);
        loop {
            if let Output::Wait(until) = self.0.poll_output() {
                return until;
            }
        }
    }

    /// The members that have not left.
    pub fn members(&self) -> Vec<&Endpoint> {
        self.0.fleet().filter(|broker| !broker.leaving).map(|broker| broker.address).collect()
    }
}

#[cfg(not(test))]
#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    loop {}
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One second at a time, as a device would do it that has a radio and a clock.
    #[test]
    fn brokers_join_by_announcement_and_expire_when_silent() {
        let at = |s: u64| Now { mono: Mono(s * 1_000_000), wall: Default::default() };
        let mut tracker = Tracker::new(Config::discover(), [7; 32], at(0)).expect("a configuration");
        let from = "10.0.0.5:40000".parse().expect("an address");
        let says = |broker: u32| {
            format!("imq-broker\t00000000-0000-4000-8000-00000000000{broker}\tup\t10.0.0.{broker}:6379\t1")
        };
        for s in 0..30 {
            // The second one dies after ten seconds.
            for broker in [5, 6].into_iter().filter(|broker| *broker == 5 || s < 10) {
                let until = tracker.turn(at(s), Some((from, says(broker).as_bytes())));
                assert!(until.is_some_and(|until| until > at(s).mono), "it wants to be called when one falls silent");
            }
            let members: Vec<_> = tracker.members().into_iter().map(ToString::to_string).collect();
            let expected: &[&str] = if s < 16 { &["10.0.0.5:6379", "10.0.0.6:6379"] } else { &["10.0.0.5:6379"] };
            assert_eq!(members, expected, "after {s} s");
        }
    }
}
