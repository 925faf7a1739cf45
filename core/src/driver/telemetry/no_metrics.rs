//! Stands in for the module `metrics` when that feature is off. Every type is empty, and every method does nothing.

use crate::call::Ask;
use crate::driver::source::Source;
use crate::engine::Engine;
use crate::id::{ListenerId, SubId};
use crate::machine::consumer::JobOutcome;
use crate::op::Op;
use crate::time::Mono;

pub(crate) struct Metrics;

#[derive(Clone, Copy)]
pub(crate) struct Started;

#[derive(Debug, Default)]
pub(crate) struct Meter(());

pub(crate) enum HandlerTimer {}

impl Metrics {
    pub(crate) fn new(_: bool) -> Self {
        Self
    }

    pub(crate) fn start_send(&mut self, _: &Op, _: Mono) -> Started {
        Started
    }

    pub(crate) fn start_call(&mut self, _: &Ask, _: Mono) -> Started {
        Started
    }

    pub(crate) fn finish(&mut self, _: Started, _: bool, _: Mono) {}

    pub(crate) fn subscribed(&mut self, _: &mut Engine, _: SubId, _: &Source, _: &Meter) {}

    pub(crate) fn expect_tasks<'a>(&mut self, _: &str, _: impl Iterator<Item = &'a str>) -> bool {
        false
    }

    pub(crate) fn count_outcomes(&mut self, _: &[JobOutcome]) {}

    pub(crate) fn unsubscribed(&mut self, _: SubId) {}

    pub(crate) fn listening(&mut self, _: ListenerId, _: &str) {}

    pub(crate) fn heard(&mut self, _: ListenerId, _: u32) {}

    pub(crate) fn unlistened(&mut self, _: ListenerId) {}

    pub(crate) fn fleet_changed(&mut self) {}

    pub(crate) fn poll(&mut self, _: &Engine, _: Mono) -> Option<Mono> {
        None
    }

    pub(crate) fn close(&mut self) {}
}

impl Meter {
    pub(crate) fn start_handler(&self, _: usize) -> Option<HandlerTimer> {
        None
    }
}
