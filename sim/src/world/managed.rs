//! The restrictions of managed servers: denied commands, an idle timeout, and the keys of other applications.

use bytes::Bytes;

use super::World;
use super::faults::lines_between;
use super::kernel::Event;
use super::net::Toward;
use crate::broker::{ClientId, Value};
use crate::plan::Extensions;

/// A server looks for idle clients ten times a second.
const PERIOD_US: u64 = 100_000;
/// The offset of the server's timer, which keeps it out of step with the round times in plans.
pub(super) const PHASE_US: u64 = 37_300;

pub(super) fn is_denied(extensions: &Extensions, words: &[Bytes]) -> bool {
    let matches =
        |rule: &String| rule.split(' ').enumerate().all(|(at, part)| words.get(at).is_some_and(|word| word == part));
    extensions.denied_commands.iter().any(matches)
}

/// The reply to a `SCAN` whose page holds only unrelated keys. The model's own cursors are hashes, far above these, so
/// it treats the last of these cursors as the start.
pub(super) fn unrelated_page(extensions: &Extensions, words: &[Bytes]) -> Option<Value> {
    let (pages, [name, cursor, ..]) = (extensions.unrelated_scan_pages?, words) else { return None };
    let cursor: u64 = std::str::from_utf8(cursor).ok()?.parse().ok()?;
    let page = || Value::Array(vec![Value::bulk((cursor + 1).to_string()), Value::Array(Vec::new())]);
    (name == "SCAN" && cursor < pages).then(page)
}

impl World {
    pub(super) fn close_idle(&mut self) {
        let Some(timeout_s) = self.k.extensions.idle_timeout_s else { return };
        self.k.after(PERIOD_US, Event::CloseIdle);
        for host in self.brokers.iter_mut().filter(|host| host.up && !host.paused) {
            for line in lines_between(&self.k, None, host.index) {
                if host.model.idle_seconds(host.clock(self.k.at), ClientId(u64::from(line.0))) > timeout_s {
                    host.learn_closed(&mut self.k, line);
                    self.k.part(line, Toward::Service, false);
                }
            }
        }
    }
}
