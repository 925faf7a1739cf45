//! A text beside a job's record, which outlasts its attempts. Django's backend keeps the history of a task there.
//!
//! A note is the record of a group whose name no real group can have. So every release's drain moves it, and no lookup
//! lists it.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;

use crate::driver::Group;
use crate::driver::admin::scope::is_outage;
use crate::driver::admin::{Access, Broker, parse, word, words};
use crate::driver::client::Error;
use crate::key;
use crate::name::{MessageId, fnv1a};
use crate::op::RejectReason;
use crate::reply::Reply;
use crate::script::Lua;
use crate::topic::record::{MAX_TEXT, Record};

impl Group {
    /// Stores a note on one broker, for the group's tracking time plus `longer`. Only for the Python package.
    #[doc(hidden)]
    pub async fn set_note(&self, id: MessageId, text: Bytes, longer: Duration) -> Result<(), Error> {
        if text.len() > MAX_TEXT {
            return Err(Error::Rejected(RejectReason::BodyTooLarge(MAX_TEXT as _)));
        }
        let (topic, group) = self.names();
        let keep_ms = self.tracks_for().unwrap_or_default().saturating_add(longer).as_millis().min(1 << 50);
        let args = [word(field(group)), word(0), word(0), word(0), word(format!("0 {keep_ms} done 0 -")), text];
        let call = Lua::Track.call(&[key::cancel_marks(topic.name()), key::job(topic.name(), id)], args);
        let mut brokers: Vec<Broker> = topic.client().admin().scope(Access::Read).await?.brokers().into();
        // All writers choose the same broker, so that its clock alone orders their notes.
        let share = |broker: &Broker| fnv1a(format!("{} {id}", broker.info.address).as_bytes());
        brokers.sort_by_cached_key(|broker| (broker.info.leaving, share(broker)));
        let mut result = Ok(());
        for broker in brokers {
            result = broker.read(call.clone(), parse::any).await;
            if !result.as_ref().is_err_and(is_outage) {
                break;
            }
        }
        result
    }

    /// Returns the latest note on the available brokers, or an empty text. Only for the Python package.
    #[doc(hidden)]
    pub async fn note(&self, id: MessageId) -> Result<Bytes, Error> {
        let (topic, group) = self.names();
        let call = &words(["HGET", key::job(topic.name(), id).as_str(), &field(group)]);
        let note = |reply: &Reply| Some(reply.view().slice().and_then(|value| Record::parse(&value, &[], 0)));
        let mut scope = topic.client().admin().scope(Access::Read).await?;
        let notes = scope.each(|broker| async move { broker.read(call.clone(), note).await }).await?;
        Ok(notes
            .into_iter()
            .flatten()
            .max_by_key(|note| note.written_ms)
            .and_then(|note| note.text)
            .unwrap_or_default())
    }
}

fn field(group: &str) -> String {
    format!("{group}:note")
}
