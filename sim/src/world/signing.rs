//! Signed announcements: the announcers' signatures, and an attacker that captures every datagram but has no key.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;

use bytes::Bytes;
use flota_core::announce::{Keys, SIGNATURE_WINDOW};

use super::World;
use super::kernel::{Event, Letter};
use crate::oracle::Signed;
use crate::rng::Rng;

/// The attacker's source address.
const ATTACKER: ([u8; 4], u16) = ([10, 9, 9, 1], 5_353);

/// The fleet's key and every datagram that it has signed.
pub(crate) struct Signing {
    keys: Keys,
    attacks_per_second: u32,
    /// The time in each broker's latest signature.
    last_us: BTreeMap<u32, u64>,
    sent: Vec<Signed>,
    /// How many of `sent` were passed to the oracle.
    judged: usize,
}

impl Signing {
    pub(super) fn new(attacks_per_second: u32) -> Self {
        Self { keys: keys(1), attacks_per_second, last_us: BTreeMap::new(), sent: Vec::new(), judged: 0 }
    }

    pub(super) fn keys(&self) -> Keys {
        self.keys.clone()
    }

    /// Signs a broker's announcement, with the time that `docs/wire.md` prescribes.
    pub(super) fn sign(&mut self, broker: u32, address: SocketAddr, clock_us: u64, datagram: &mut Vec<u8>) {
        let last_us = self.last_us.entry(broker).or_default();
        let is_corrected = u128::from(last_us.saturating_sub(clock_us)) >= SIGNATURE_WINDOW.as_micros();
        *last_us = if is_corrected { clock_us } else { clock_us.max(*last_us + 1) };
        self.keys.sign(datagram, *last_us);
        self.sent.push(Signed { datagram: Bytes::copy_from_slice(datagram), address, time_us: *last_us });
    }

    /// The datagrams signed since the last call.
    pub(super) fn take_new(&mut self) -> &[Signed] {
        &self.sent[std::mem::replace(&mut self.judged, self.sent.len())..]
    }

    /// Forges or replays a captured datagram.
    fn attack(&self, rng: &mut Rng) -> Option<Bytes> {
        let is_down = |sent: &&Signed| sent.datagram.windows(6).any(|bytes| bytes == b"\tdown\t");
        let back = if rng.chance(500_000) { rng.below(8) } else { rng.below(self.sent.len().max(1) as u64) };
        let captured = self.sent.iter().rev().nth(back as usize)?;
        let text = String::from_utf8_lossy(&captured.datagram);
        let unsigned = text.rsplit_once('\t')?.0;
        let forge = |text: &str, rng: &mut Rng| match rng.below(2) {
            0 => text.replacen("\tup\t", "\tdown\t", 1),
            _ => text.replacen(&captured.address.to_string(), "10.7.0.1:6379", 1),
        };
        Some(match rng.below(8) {
            0 => forge(unsigned, rng).into(),
            1 => forge(&text, rng).into(),
            2 => {
                let mut datagram = forge(unsigned, rng).into_bytes();
                keys(2).sign(&mut datagram, captured.time_us + 1);
                datagram.into()
            }
            3 | 4 => self.sent.iter().rev().find(is_down).unwrap_or(captured).datagram.clone(),
            _ => captured.datagram.clone(),
        })
    }
}

impl World {
    /// Sends one of the attacker's datagrams to every service. The attacker stops when the faults heal.
    pub(super) fn attack(&mut self) {
        let Some(signing) = self.k.signing.as_ref().filter(|signing| signing.attacks_per_second > 0) else { return };
        if self.k.at >= self.k.plan.heal_at_ms * 1000 {
            return;
        }
        let pause_us = (1_000_000 / u64::from(signing.attacks_per_second)).max(1);
        if let Some(payload) = signing.attack(&mut self.k.network) {
            let letter = Rc::new(Letter { from: ATTACKER.into(), payload });
            self.k.after(0, Event::Broadcast { letter, broker: None });
        }
        self.k.after(pause_us, Event::Attack);
    }
}

fn keys(byte: u8) -> Keys {
    Keys::new([[byte; 32]]).expect("a key of 32 bytes")
}
