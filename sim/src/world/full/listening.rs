//! Broadcast listeners in full fidelity.

use flota_core::driver::{Listener, Published};

use super::super::app;
use super::app::{App, first};
use crate::plan::{Listens, Plan};
use crate::seen::{Broadcast, What};

impl App {
    /// Runs a listener, which repeatedly unsubscribes and resubscribes if the plan has a subscribe loop.
    pub(super) async fn listen(self, ear: u32, listens: Listens) {
        let (keep, period_us) = {
            let state = self.outside.state();
            (state.k.plan.knobs.keep, state.plan.subscribe_loop_ms * 1_000)
        };
        let channel = self.client.broadcast(&Plan::channel(listens.channel)).keep(keep).buffer(listens.most);
        while !self.outside.state().stopping {
            let Ok(mut listener) = channel.subscribe().await else { return };
            self.outside.see(What::Listening(ear));
            let heard = self.hear(ear, &mut listener, &listens);
            if period_us == 0 {
                return heard.await;
            }
            first(heard, self.outside.sleep(period_us)).await;
            self.outside.see(What::Unlistening(ear));
            drop(listener);
            self.outside.sleep(period_us).await;
        }
    }

    async fn hear(&self, ear: u32, listener: &mut Listener, listens: &Listens) {
        while let Some(message) = listener.next().await {
            self.see_broadcast(ear, &message);
            let us = self.outside.state().k.hosts.exponential(listens.takes_us);
            if us > 0 {
                self.outside.sleep(us).await;
            }
        }
    }

    fn see_broadcast(&self, ear: u32, message: &Published) {
        let mut state = self.outside.state();
        let item = app::item_of(message.body());
        let broadcast = Broadcast {
            ear,
            item,
            intact: item.and_then(|item| state.k.body(item)).is_some_and(|sent| sent == message.body()),
            broker: state.place(message.broker()),
            entry: message.entry(),
        };
        state.see(What::Broadcast(Box::new(broadcast)));
    }
}
