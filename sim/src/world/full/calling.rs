//! Request-reply in full fidelity: the application calls services and serves requests.

use std::time::Duration;

use flota_core::driver::{Error, Request};

use super::super::app;
use super::app::{App, first};
use crate::plan::{Calls, Serves};
use crate::seen::{CallEnd, What};

impl App {
    /// Serves until the client is closed.
    pub(super) async fn serve(self, serves: Serves) {
        let grace = self.outside.state().grace();
        let service = self.client.service(&app::service(serves.service)).in_flight(serves.in_flight).grace(grace);
        let handler = |request: Request| {
            let outside = self.outside.clone();
            async move {
                let us = {
                    let mut state = outside.state();
                    state.see(What::Requested(app::call_of(request.body())));
                    state.k.hosts.exponential(serves.handler_us)
                };
                outside.sleep(us).await;
                app::answer(request.body())
            }
        };
        let _ = service.serve(handler).await;
    }

    /// Starts a batch of calls periodically.
    pub(super) async fn call_all(self, at: u32, calls: Calls) {
        for round in 0u32.. {
            self.outside.sleep(calls.every_ms * 1_000).await;
            let count = {
                let mut state = self.outside.state();
                if state.stopping || !state.k.is_calling() {
                    return;
                }
                let open = state.under_way;
                state.k.calls_to_start(open)
            };
            for n in 0..count {
                // The caller's index in the high bits keeps the numbers of different callers distinct.
                let (app, calls, made) = (self.clone(), calls.clone(), (at << 24) + 4 * round + n);
                self.outside.state().under_way += 1;
                self.outside.spawn(async move { app.call_once(made, &calls).await });
            }
        }
    }

    async fn call_once(self, made: u32, calls: &Calls) {
        let (number, body) = {
            let mut state = self.outside.state();
            let number = app::call_number(state.life, made);
            let fails = state.k.hosts.chance(100_000);
            state.see(What::Called { number, patient: calls.is_patient(), to: calls.service });
            (number, app::call_body(state.index, number, fails))
        };
        let service = self.client.service(&app::service(calls.service));
        let service = service.timeout(Duration::from_millis(calls.timeout_ms));
        let service = if calls.own_channels { service.compatible() } else { service };
        // When the process dies, the driver may end without resolving the call.
        let result = first(service.call(body), self.until(0)).await;
        let mut state = self.outside.state();
        state.under_way -= 1;
        let end = match result {
            Some(Ok(answer)) => CallEnd::of(&Ok(answer)),
            Some(Err(Error::Call(error))) => CallEnd::of(&Err(error)),
            _ => CallEnd::Unknown,
        };
        state.see(What::CallEnded { number, end });
    }
}
