//! Counts, dead letters, replays and pauses of one group.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use flota_core::driver::{Admin, Coverage, GroupState, Letters, Moment};
use flota_tokio::{Error, ErrorKind, MessageId};
use serde_json::Value;

use crate::options::{Builder, Fields};
use crate::runners::text_headers;
use crate::shared::Shared;
use crate::{Bridge, Failure, Group, Token};

const DEFAULT_LIMIT: u32 = 100;
const ROSTER_WAIT: Duration = Duration::from_secs(3);

impl Bridge {
    /// Resolves to `[waiting, running, retrying, scheduled, dead, is paused, is partial]`.
    pub fn counts(&self, group: &Group) -> Result<Token, Failure> {
        let (topic, group) = group.names();
        self.query(async move |shared| {
            let admin = shared.client.admin().allow_partial();
            let (topics, groups) =
                tokio::try_join!(admin.topics(Some(&topic)), admin.groups(&topic)).map_err(|it| shared.failure(&it))?;
            let (length, scheduled, dead) = topics.first().map_or((0, 0, 0), |it| (it.length, it.scheduled, it.dead));
            let coverage = admin.take_coverage();
            let is_partial = coverage.lag_is_lower_bound(&topic, Some(&group))
                || missed(&admin, &coverage, &shared).await?.is_some();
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
            Ok((
                selection(fields)?.unwrap_or_default().letters,
                fields.count("limit")?.unwrap_or(DEFAULT_LIMIT) as usize,
            ))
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
            if let Some(broker) = missed(&admin, &admin.take_coverage(), &shared).await? {
                return Err(Failure::new(ErrorKind::Unavailable, format!("cannot list the dead letters of {broker}")));
            }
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
        let (selected, all) =
            Fields::read(self.shared.dialect, options, |fields| Ok((selection(fields)?, fields.flag("all")?)))?;
        let Selection { letters, ids } = match (selected, all == Some(true)) {
            (Some(_), true) => return Err(Failure::invalid("the option all cannot be combined with ids or a filter")),
            (None, false) => return Err(Failure::invalid("a replay needs the option ids, task, reason, since or all")),
            (selected, _) => selected.unwrap_or_default(),
        };
        self.request(async move |shared| {
            let admin = shared.client.admin().allow_partial();
            let done = admin.replay(&topic, letters.group(group)).await.map_err(|error| shared.failure(&error))?.done;
            match missed(&admin, &admin.take_coverage(), &shared).await? {
                Some(broker) if ids.is_none_or(|ids| done < ids) => Err(Failure::new(
                    ErrorKind::Unavailable,
                    format!("replayed {done} dead letter(s), but more may be on {broker}"),
                )),
                _ => Ok(done),
            }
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

#[derive(Default)]
struct Selection {
    letters: Letters,
    /// The number of the ids, if there are any.
    ids: Option<u64>,
}

/// Returns `None` if no option selects anything.
fn selection(fields: &mut Fields) -> Result<Option<Selection>, Failure> {
    let texts = |value: &Value| {
        value.as_array()?.iter().map(|id| id.as_str().map(String::from)).collect::<Option<BTreeSet<_>>>()
    };
    let ids = fields.parse("ids", "a list of ids", texts)?;
    let (task, reason) = (fields.text("task")?, fields.text("reason")?);
    let since = match fields.is_time("since") {
        true => fields.time("since")?.map(Moment::At),
        false => fields.duration("since")?.map(Moment::Ago),
    };
    let is_given = ids.is_some() || task.is_some() || reason.is_some() || since.is_some();
    // An id may also be in upper case, or be a unique name, as that of a result in Django is.
    let spellings = |id: &String| [id.clone(), id.parse().unwrap_or_else(|_| MessageId::of(id.as_bytes())).to_string()];
    let letters = ids.as_ref().map_or_else(Letters::all, |ids| Letters::ids(ids.iter().flat_map(spellings)));
    let letters = letters.set(task, Letters::task).set(reason, Letters::reason).set(since, Letters::since);
    Ok(is_given.then(|| Selection { letters, ids: ids.map(|ids| ids.len() as u64) }))
}

/// Describes a broker that a call has missed. A dead one soon leaves a discovered fleet, and then only the roster has it.
async fn missed(admin: &Admin, coverage: &Coverage, shared: &Shared) -> Result<Option<String>, Failure> {
    if let Some((broker, cause)) = coverage.unavailable().next() {
        return Ok(Some(format!("{broker}, which is unavailable: {}", shared.dialect.translate(cause))));
    }
    let vanished = admin.wait_for_roster(ROSTER_WAIT).await.map_err(|error| shared.failure(&error))?;
    Ok(vanished
        .first()
        .map(|it| format!("{}, which is in the roster but is not announced; see `flota doctor`", it.address)))
}
