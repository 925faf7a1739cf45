//! The name by which a log line identifies a message in flight.

use alloc::string::String;
use core::fmt;

use smallvec::SmallVec;

use crate::reply::StreamId;

/// The length of a UUID, which needs no allocation.
const USUAL_BYTES: usize = 36;
/// Another program's longer id is cut off.
const MOST_BYTES: usize = 200;

/// A message's id, or else its entry's id. It is a copy, so that it keeps no read buffer alive.
#[derive(Clone, Debug)]
pub(crate) enum JobName {
    Message(SmallVec<[u8; USUAL_BYTES]>),
    Entry(StreamId),
}

impl JobName {
    #[inline]
    pub(crate) fn new(id: Option<&[u8]>, entry: StreamId) -> Self {
        match id.filter(|id| !id.is_empty()) {
            Some(id) => Self::Message(SmallVec::from_slice(id.get(..MOST_BYTES).unwrap_or(id))),
            None => Self::Entry(entry),
        }
    }
}

impl fmt::Display for JobName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Message(id) => write!(f, "job {}", String::from_utf8_lossy(id)),
            Self::Entry(entry) => write!(f, "entry {entry}"),
        }
    }
}
