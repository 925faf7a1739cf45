//! Reads the dead letters of all brokers as one list, newest first.

use alloc::collections::VecDeque;
use alloc::string::ToString;
use alloc::vec::Vec;

use super::letters::predecessor;
use super::{Access, Admin, Broker, DeadLetter, Scope, check, parse, words};
use crate::driver::client::Error;
use crate::key::{self, Key};
use crate::reply::StreamId;

/// Entries per `XREVRANGE`. Bodies of the default maximum size still fit one reply.
const PAGE: usize = 16;

impl Admin {
    /// Reads the topic's dead letters from all brokers, newest first. With `before`, it starts below that
    /// [entry id](DeadLetter::entry). The cost depends on how many dead letters the caller takes, not on how many exist.
    ///
    /// # Errors
    ///
    /// When the name is invalid, [no broker is available](Admin#unavailable-brokers), or a broker refuses a command.
    pub async fn newest_dead_letters(&self, topic: &str, before: Option<StreamId>) -> Result<NewestDeadLetters, Error> {
        check(topic)?;
        let (stream, until) = (key::dead_letters(topic), before.map_or(StreamId::MAX, predecessor));
        let mut scope = self.scope(Access::Read).await?;
        let key = &stream;
        let cursors = scope.each(|broker| async move { Cursor::read(&broker, key, until).await }).await?;
        Ok(NewestDeadLetters { stream, scope, cursors })
    }
}

/// A listing of dead letters, newest first. Created by [`Admin::newest_dead_letters`].
#[derive(Debug)]
pub struct NewestDeadLetters {
    stream: Key,
    scope: Scope,
    /// One for each broker of `scope`, in the same order.
    cursors: Vec<Cursor>,
}

impl NewestDeadLetters {
    /// The next older dead letter, or `None` after the oldest. A broker that becomes unavailable is skipped.
    ///
    /// # Errors
    ///
    /// When the last broker becomes unavailable, or a broker refuses a command.
    pub async fn next(&mut self) -> Result<Option<DeadLetter>, Error> {
        // Each pass fills a cursor, exhausts it or removes it.
        while let Some((index, until)) = self.empty_cursor() {
            match Cursor::read(&self.scope.brokers()[index], &self.stream, until).await {
                Ok(cursor) => self.cursors[index] = cursor,
                Err(error) => {
                    self.scope.exclude(index, error)?;
                    self.cursors.remove(index);
                }
            }
        }
        let newest = self.cursors.iter_mut().max_by_key(|cursor| cursor.letters.front().map(|letter| letter.entry));
        Ok(newest.and_then(|cursor| cursor.letters.pop_front()))
    }

    /// A cursor that needs its next page, and the entry id at which that page starts.
    fn empty_cursor(&self) -> Option<(usize, StreamId)> {
        let mut empty = self.cursors.iter().enumerate().filter(|(_, cursor)| cursor.letters.is_empty());
        empty.find_map(|(index, cursor)| Some((index, cursor.until?)))
    }
}

/// The unread part of one page of a broker's dead letters.
#[derive(Debug)]
struct Cursor {
    letters: VecDeque<DeadLetter>,
    /// The start of the next page, or `None` if this page is the last.
    until: Option<StreamId>,
}

impl Cursor {
    async fn read(broker: &Broker, stream: &Key, until: StreamId) -> Result<Self, Error> {
        let (until, count) = (until.to_string(), PAGE.to_string());
        let page =
            broker.read(words(["XREVRANGE", stream.as_str(), &until, "-", "COUNT", &count]), parse::range).await?;
        let now_ms = broker.now_ms().await?;
        let letters = (0..page.len()).map(|at| DeadLetter::read(&page, at, &broker.info.address, now_ms)).collect();
        Ok(Self { letters, until: (page.len() == PAGE).then(|| predecessor(page.id(PAGE - 1))) })
    }
}
