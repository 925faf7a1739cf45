//! Counts, dead letters, replays and pauses of one group.

use bytes::Bytes;
use flota_core::driver::{Admin, GroupState, Letters, Moment};
use flota_tokio::{Error, ErrorKind};
use serde_json::Value;

use crate::options::{Builder, Fields};
use crate::runners::text_headers;
use crate::shared::Shared;
use crate::{Bridge, Failure, Group, Token};

const DEFAULT_LIMIT: u32 = 100;

impl Bridge {
    /// Resolves to `[waiting, running, retrying, scheduled, dead, is paused, is partial]`.
    pub fn counts(&self, group: &Group) -> Result<Token, Failure> {
        let (topic, group) = group.names();
        self.query(async move |shared| {
            let admin = shared.client.admin().allow_partial();
            let (topics, groups) =
                tokio::try_join!(admin.topics(Some(&topic)), admin.groups(&topic)).map_err(|it| shared.failure(&it))?;
            let (length, scheduled, dead) = topics.first().map_or((0, 0, 0), |it| (it.length, it.scheduled, it.dead));
            let is_partial = admin.take_coverage().lag_is_lower_bound(&topic, Some(&group));
            let counts = match groups.into_iter().find(|status| status.group == group) {
                Some(it) => {
                    (it.lag, it.pending, it.retrying, scheduled, dead, it.state == GroupState::Paused, is_partial)
                }
                // No worker has created the group yet.
                None => (length, 0, 0, scheduled, dead, false, is_partial),
            };
            Ok((counts, Bytes::new()))
        })
    }

    /// Resolves to a list of `[id, task, headers, reason, attempts, length of the body]`, with all the bodies as the body.
    pub fn dead_letters(&self, group: &Group, options: &str) -> Result<Token, Failure> {
        let (topic, group) = group.names();
        let (letters, limit) = Fields::read(self.shared.dialect, options, |fields| {
            Ok((selection(fields)?.unwrap_or_default(), fields.count("limit")?.unwrap_or(DEFAULT_LIMIT) as usize))
        })?;
        self.query(async move |shared| {
            let (admin, failure) = (shared.client.admin().allow_partial(), |error: Error| shared.failure(&error));
            let mut pages = admin.dead_letter_pages(&topic, letters.group(group)).map_err(failure)?;
            let mut found = Vec::new();
            while found.len() < limit
                && let Some(page) = pages.next().await.map_err(failure)?
            {
                found.extend(page.into_iter().take(limit - found.len()));
            }
            require_all(&admin, &shared)?;
            let describe = |letter: &flota_core::driver::DeadLetter| {
                let headers = text_headers(letter.headers.iter().map(|(name, value)| (name.as_str(), &**value)));
                serde_json::json!([
                    letter.id,
                    letter.task(),
                    headers,
                    letter.reason,
                    letter.attempts,
                    letter.body.len()
                ])
            };
            let bodies: Vec<&[u8]> = found.iter().map(|letter| &*letter.body).collect();
            Ok((found.iter().map(describe).collect::<Vec<_>>(), bodies.concat().into()))
        })
    }

    /// Resolves to the number of replayed dead letters.
    pub fn replay(&self, group: &Group, options: &str) -> Result<Token, Failure> {
        let (topic, group) = group.names();
        let letters =
            Fields::read(self.shared.dialect, options, |fields| match (selection(fields)?, fields.flag("all")?) {
                (Some(_), Some(true)) => {
                    Err(Failure::invalid("the option all cannot be combined with ids or a filter"))
                }
                (letters, Some(true)) => Ok(Some(letters.unwrap_or_default())),
                (letters, _) => Ok(letters),
            })?;
        let letters =
            letters.ok_or_else(|| Failure::invalid("a replay needs the option ids, task, reason, since or all"))?;
        self.request(async move |shared| {
            let replayed = shared.client.admin().replay(&topic, letters.group(group)).await;
            replayed.map(|swept| swept.done).map_err(|error| shared.failure(&error))
        })
    }

    /// Pauses or resumes the group in every process.
    pub fn set_paused(&self, group: &Group, is_paused: bool) -> Result<Token, Failure> {
        let (topic, group) = group.names();
        self.request(async move |shared| {
            let admin = shared.client.admin();
            let changed = match is_paused {
                true => admin.pause_group(&topic, &group).await,
                false => admin.resume_group(&topic, &group).await,
            };
            changed.map(drop).map_err(|error| shared.failure(&error))
        })
    }
}

/// Returns `None` if no option selects anything.
fn selection(fields: &mut Fields) -> Result<Option<Letters>, Failure> {
    let texts =
        |value: &Value| value.as_array()?.iter().map(|id| id.as_str().map(String::from)).collect::<Option<Vec<_>>>();
    let ids = fields.parse("ids", "a list of ids", texts)?;
    let (task, reason) = (fields.text("task")?, fields.text("reason")?);
    let since = match fields.is_time("since") {
        true => fields.time("since")?.map(Moment::At),
        false => fields.duration("since")?.map(Moment::Ago),
    };
    let is_given = ids.is_some() || task.is_some() || reason.is_some() || since.is_some();
    let letters = ids.map_or_else(Letters::all, Letters::ids);
    Ok(is_given.then(|| letters.set(task, Letters::task).set(reason, Letters::reason).set(since, Letters::since)))
}

/// A list that lacks a broker's dead letters would look complete.
fn require_all(admin: &Admin, shared: &Shared) -> Result<(), Failure> {
    admin.take_coverage().unavailable().next().map_or(Ok(()), |(broker, cause)| {
        let message = format!("cannot list the dead letters of {broker}, which is unavailable: {cause}");
        Err(Failure::new(ErrorKind::NoBroker, shared.dialect.translate(&message)))
    })
}
