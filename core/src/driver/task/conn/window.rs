//! The size of a connection's flow-control window, which grows with the distance to the server.
//!
//! A window of fixed size allows that many bytes per round trip, however fast the server is. So one write at a time is
//! timed until its last reply. Small writes give the round trip, and those that fill the window give the rate.

use crate::time::Mono;

/// The smallest window, which suits a server on the same host.
pub(crate) const WINDOW: usize = 96 * 1024;
const MAX_WINDOW: usize = 1024 * 1024;
/// The window holds what the server answers in this many round trips, so a slow link or server keeps a small one.
const ROUND_TRIPS: u64 = 4;
/// The time to transfer and execute fewer bytes than this counts as nothing.
const SMALL: usize = 4 * 1024;

pub(super) struct Window {
    size: usize,
    round_trip_us: Option<u64>,
    timed: Option<Timed>,
}

/// The commands that were unanswered after a write.
struct Timed {
    since: Mono,
    bytes: usize,
    unanswered: usize,
}

impl Default for Window {
    fn default() -> Self {
        Self { size: WINDOW, round_trip_us: None, timed: None }
    }
}

impl Window {
    pub(super) fn size(&self) -> usize {
        self.size
    }

    pub(super) fn on_written(&mut self, unanswered: usize, now: Mono) {
        self.timed.get_or_insert(Timed { since: now, bytes: unanswered, unanswered });
    }

    pub(super) fn on_answered(&mut self, bytes: usize) {
        if let Some(timed) = &mut self.timed {
            timed.unanswered = timed.unanswered.saturating_sub(bytes);
        }
    }

    /// Resizes the window if the timed commands have all been answered.
    pub(super) fn on_read(&mut self, now: Mono) {
        let Some(Timed { since, bytes, .. }) = self.timed.take_if(|timed| timed.unanswered == 0) else { return };
        let elapsed_us = now.0.saturating_sub(since.0).max(1);
        if bytes < SMALL {
            // Delays only add to a round trip. It may rise slowly, because the clock is read before the socket.
            self.round_trip_us = Some(self.round_trip_us.map_or(elapsed_us, |us| elapsed_us.min(us + us.div_ceil(8))));
        } else if let Some(round_trip_us) = self.round_trip_us.filter(|_| bytes >= WINDOW) {
            let size = (bytes as u64 * ROUND_TRIPS).saturating_mul(round_trip_us) / elapsed_us;
            self.size = size.clamp(WINDOW as u64, MAX_WINDOW as u64) as usize;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the size after a handshake and ten full windows.
    fn settled(window: &mut Window, round_trip_us: u64, us_per_kib: u64) -> usize {
        for round in 0..=10 {
            let bytes = if round == 0 { 100 } else { window.size() };
            window.on_written(bytes, Mono(0));
            window.on_answered(bytes);
            window.on_read(Mono(round_trip_us + bytes as u64 / 1024 * us_per_kib));
        }
        window.size()
    }

    #[test]
    fn the_window_grows_only_if_the_round_trip_is_the_bottleneck() {
        assert_eq!(settled(&mut Window::default(), 50, 3), WINDOW);
        assert_eq!(settled(&mut Window::default(), 1_000, 1), MAX_WINDOW);
        assert_eq!(settled(&mut Window::default(), 50_000, 8_000), WINDOW, "a link of 1 Mbit/s");
    }

    #[test]
    fn the_window_shrinks_when_the_server_slows_down() {
        let mut window = Window::default();
        assert!(settled(&mut window, 1_000, 3) > 8 * WINDOW);
        assert_eq!(settled(&mut window, 1_000, 100), WINDOW);
    }
}
