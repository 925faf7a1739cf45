//! Asks the host for the credentials of each broker.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use flota_tokio::Options;
use flota_tokio::config::{Credentials, Endpoint};
use serde_json::Value;
use tokio::sync::oneshot;

use crate::events::Kind;
use crate::shared::Shared;
use crate::{Bridge, Token, lock};

const PERIOD: Duration = Duration::from_secs(60);

type Answer = Result<Credentials, String>;

/// The questions that the host has not answered.
#[derive(Default)]
pub(crate) struct Logins {
    /// The options exist before their client.
    asker: OnceLock<Weak<Shared>>,
    open: Mutex<HashMap<Token, oneshot::Sender<Answer>>>,
}

impl Bridge {
    /// Answers a [`Kind::Credentials`] event with the JSON of `{user, password}`. It needs no flush.
    pub fn log_in(&self, question: Token, json: &str) {
        // The error omits the values, which are secret.
        let wrong = || {
            self.shared.dialect.name_types("it must return an object with the strings password and, optionally, user")
        };
        self.shared.logins.answer(question, parse(json).ok_or_else(wrong));
    }

    /// Answers a [`Kind::Credentials`] event with the callback's failure.
    pub fn refuse_login(&self, question: Token, reason: String) {
        self.shared.logins.answer(question, Err(reason));
    }
}

impl Logins {
    pub(crate) fn install(self: &Arc<Self>, options: Options, default_user: String) -> Options {
        let logins = Arc::clone(self);
        options.credentials_for(PERIOD, move |broker| {
            let (answer, default_user) = (logins.ask(&broker), default_user.clone());
            async move {
                let Credentials { user, password } = answer.await.map_err(|_| "the client is closed")??;
                Ok(Credentials { user: if user.is_empty() { default_user } else { user }, password })
            }
        })
    }

    pub(crate) fn report_to(&self, shared: &Arc<Shared>) {
        let _ = self.asker.set(Arc::downgrade(shared));
    }

    fn ask(&self, broker: &Endpoint) -> oneshot::Receiver<Answer> {
        let (sender, answer) = oneshot::channel();
        if let Some(shared) = self.asker.get().and_then(Weak::upgrade) {
            let (token, mut open) = (shared.token(), lock(&self.open));
            open.retain(|_, earlier| !earlier.is_closed());
            open.insert(token, sender);
            shared.events.push(Kind::Credentials, token, broker.to_string(), b"");
        }
        answer
    }

    fn answer(&self, question: Token, answer: Answer) {
        // The client may have stopped waiting.
        let _ = lock(&self.open).remove(&question).map(|sender| sender.send(answer));
    }
}

fn parse(json: &str) -> Option<Credentials> {
    let mut fields: HashMap<String, Value> = serde_json::from_str(json).ok()?;
    let password = fields.remove("password")?.as_str()?.into();
    let user = fields.remove("user").filter(|user| !user.is_null());
    let user = user.as_ref().map_or(Some(""), Value::as_str)?.into();
    fields.is_empty().then_some(Credentials { user, password })
}
