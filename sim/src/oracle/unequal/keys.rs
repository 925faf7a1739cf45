//! Invariant 70: a key keeps its broker, however slow that broker is.

use std::collections::BTreeMap;

use super::written;
use crate::oracle::{Oracle, Scene, Verdict};
use crate::plan::Unequal;
use crate::seen::{Seen, Word};

pub(super) struct Keys {
    unequal: Unequal,
    /// The broker of each key's first message.
    homes: BTreeMap<u8, u32>,
}

impl Keys {
    pub(super) fn new(unequal: &Unequal) -> Self {
        Self { unequal: unequal.clone(), homes: BTreeMap::new() }
    }
}

impl Oracle for Keys {
    fn see(&mut self, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        let Some((broker, Word::Add(Some(item)))) = written(scene) else { return };
        let Some(key) = scene.plan.work.get(item.0 as usize).and_then(|work| work.key) else { return };
        match self.homes.insert(key, broker) {
            Some(home) if home != broker => verdict.fail(70, seen.at, seen.host, || {
                format!("{item} was sent to broker {broker}, but its key belongs to broker {home}, which is available")
            }),
            Some(_) if self.unequal.slowdown(broker, seen.at).is_some() => {
                verdict.mark("a key stayed on a slow broker");
            }
            _ => {}
        }
    }
}
