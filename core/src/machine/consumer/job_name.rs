//! The name by which a log line identifies a message in flight.

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::string::String;
use core::fmt;

use crate::reply::StreamId;

/// The length of a UUID, which needs no allocation.
const USUAL_BYTES: usize = 36;
/// Another program's longer id is cut off.
const MOST_BYTES: usize = 200;

/// A message's id, or else its entry's id. It is a copy, so that it keeps no read buffer alive.
///
/// Each message in flight has one. A `SmallVec` would make that record too large to be moved without a call of `memcpy`.
#[derive(Clone, Debug)]
pub(crate) enum JobName {
    Usual { bytes: [u8; USUAL_BYTES], length: u8 },
    Long(Box<[u8]>),
    Entry(StreamId),
}

impl JobName {
    #[inline]
    pub(crate) fn new(id: Option<&[u8]>, entry: StreamId) -> Self {
        let Some(id) = id.filter(|id| !id.is_empty()) else { return Self::Entry(entry) };
        let mut bytes = [0; USUAL_BYTES];
        match (bytes.get_mut(..id.len()), u8::try_from(id.len())) {
            (Some(start), Ok(length)) => {
                start.copy_from_slice(id);
                Self::Usual { bytes, length }
            }
            _ => Self::Long(id.get(..MOST_BYTES).unwrap_or(id).into()),
        }
    }

    /// The message's id, or the entry's as the error.
    pub(crate) fn id(&self) -> Result<Cow<'_, str>, StreamId> {
        match self {
            Self::Usual { bytes, length } => {
                Ok(String::from_utf8_lossy(bytes.get(..(*length).into()).unwrap_or(bytes)))
            }
            Self::Long(id) => Ok(String::from_utf8_lossy(id)),
            Self::Entry(entry) => Err(*entry),
        }
    }
}

impl fmt::Display for JobName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.id() {
            Ok(id) => write!(f, "job {id}"),
            Err(entry) => write!(f, "entry {entry}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;
    use alloc::string::ToString;

    use super::*;

    #[test]
    fn an_id_of_any_length_is_shown_up_to_the_limit() {
        let name =
            |length: usize| JobName::new(Some("x".repeat(length).as_bytes()), StreamId { ms: 7, seq: 1 }).to_string();
        assert_eq!(name(0), "entry 7-1");
        for length in [1, USUAL_BYTES, USUAL_BYTES + 1, MOST_BYTES, 300] {
            assert_eq!(name(length), format!("job {}", "x".repeat(length.min(MOST_BYTES))));
        }
    }
}
