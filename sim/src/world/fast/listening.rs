//! Broadcast listeners in fast fidelity.

use flota_core::op::Listen;
use flota_core::output::Heard;
use flota_core::time::Now;

use super::super::app;
use super::super::kernel::{AppEvent, Event, Kernel};
use super::FastService;
use crate::seen::{Broadcast, What};

impl FastService {
    /// Starts the plan's listeners and, if the plan has a subscribe loop, schedules their stops and restarts.
    pub(super) fn listen_to_all(&mut self, k: &mut Kernel, now: Now) {
        let us = self.plan.subscribe_loop_ms * 1_000;
        for ear in 0..self.plan.listens.len() as u32 {
            self.listen(k, now, ear);
            if us > 0 {
                k.after(us, Event::App(self.index, self.life, AppEvent::Relisten(ear)));
            }
        }
    }

    fn listen(&mut self, k: &Kernel, now: Now, ear: u32) {
        let Some(listens) = self.plan.listens.get(ear as usize) else { return };
        let listen = Listen { channel: k.plan.channel_spec(listens.channel), most: Some(listens.most) };
        if let Ok(listener) = self.recorder.listen(&mut self.engine, now, listen) {
            self.ears.insert(listener, ear);
        }
    }

    pub(super) fn relisten(&mut self, k: &mut Kernel, now: Now, ear: u32) {
        if self.stopping {
            return;
        }
        let listener = self.ears.iter().find(|(_, of)| **of == ear).map(|(listener, _)| *listener);
        match listener {
            Some(listener) => {
                self.ears.remove(&listener);
                k.see(self.host(), What::Unlistening(ear));
                let _ = self.recorder.unlisten(&mut self.engine, now, listener);
            }
            None => self.listen(k, now, ear),
        }
        let us = self.plan.subscribe_loop_ms * 1_000;
        k.after(us, Event::App(self.index, self.life, AppEvent::Relisten(ear)));
    }

    pub(super) fn heard(&mut self, k: &mut Kernel, heard: &Heard) {
        let Some(ear) = self.ears.get(&heard.listener).copied() else { return };
        for index in heard.first..heard.first + heard.count {
            let body = heard.batch.field(index as usize, b"payload").unwrap_or_default();
            let item = app::item_of(body);
            let broadcast = Broadcast {
                ear,
                item,
                intact: item.and_then(|item| k.body(item)).is_some_and(|sent| sent == body),
                broker: self.places.get(&heard.broker).copied(),
                entry: heard.batch.id(index as usize),
            };
            k.see(self.host(), What::Broadcast(Box::new(broadcast)));
        }
        let takes_us = self.plan.listens.get(ear as usize).map_or(0, |listens| listens.takes_us);
        let us = k.hosts.exponential(takes_us * u64::from(heard.count));
        k.after(us, Event::App(self.index, self.life, AppEvent::Taken(heard.listener, heard.count)));
    }
}
