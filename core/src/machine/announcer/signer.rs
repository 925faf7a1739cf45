//! Signs the announcer's datagrams with increasing times.

use alloc::vec::Vec;

use crate::announce::{Keys, SIGNATURE_WINDOW};
use crate::time::Wall;

const WINDOW_US: u64 = SIGNATURE_WINDOW.as_secs() * 1_000_000;

/// Leaves datagrams unsigned until it has keys.
#[derive(Debug, Default)]
pub(super) struct Signer {
    keys: Option<Keys>,
    last_us: u64,
}

impl Signer {
    pub(super) fn set_keys(&mut self, keys: Keys) {
        self.keys = Some(keys);
    }

    pub(super) fn sign(&mut self, mut datagram: Vec<u8>, now: Wall) -> Vec<u8> {
        let Some(keys) = &self.keys else { return datagram };
        let (now_us, next_us) = (now.as_micros(), self.last_us.saturating_add(1));
        // Listeners accept only increasing times, so a small step back of the clock is bridged. A step beyond the window is
        // followed: it usually corrects a wrong clock, and listeners would refuse the old times until the clock caught up.
        self.last_us = if next_us.saturating_sub(now_us) > WINDOW_US { now_us } else { now_us.max(next_us) };
        keys.sign(&mut datagram, self.last_us);
        datagram
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::announce::Signature;

    fn times_us<const N: usize>(clock_ms: [i64; N]) -> [u64; N] {
        let mut signer = Signer::default();
        signer.set_keys(Keys::new([[1; 32]]).unwrap());
        clock_ms.map(|ms| Signature::parse(&signer.sign(b"n\tg\tdown\ta:1".to_vec(), Wall(ms))).unwrap().time_us())
    }

    #[test]
    fn times_increase_within_a_millisecond_and_when_the_clock_steps_back() {
        assert_eq!(times_us([50_000, 50_000, 21_000, 50_001]), [50_000_000, 50_000_001, 50_000_002, 50_001_000]);
    }

    #[test]
    fn times_follow_a_clock_that_is_corrected_by_more_than_the_window() {
        assert_eq!(times_us([3_650_000, 51_000, 51_000]), [3_650_000_000, 51_000_000, 51_000_001]);
    }
}
