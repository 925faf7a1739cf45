//! The context of a command handler, and the ways in which it can fail or block.

use bytes::Bytes;

use super::{ClientId, Db, Profile, ServerTime, Value};

/// The context in which one command is executed.
pub struct Call<'a> {
    /// The command name, followed by its arguments.
    pub args: &'a [Bytes],
    /// The server time. It does not advance during a script.
    pub at: ServerTime,
    /// The keyspace.
    pub db: &'a mut Db,
    /// The version and configuration of the modelled server.
    pub profile: &'a Profile,
    /// The connection that sent the command.
    pub client: ClientId,
    /// The RESP version of the reply, 2 or 3. Commands called by scripts use 2.
    pub resp: u8,
    /// Whether the command may block. Inside `MULTI` it may not, and returns immediately as if it had timed out. In
    /// scripts, blocking commands are refused before the handler runs, or by the handler if only an option makes them
    /// block.
    pub may_block: bool,
    /// Whether a script called the command.
    pub in_script: bool,
    /// If a blocked command is being retried, the key that became ready because it was created, extended, removed or
    /// replaced. Before Redis 7.2 the server checks only this key; from 7.2 it runs the whole command again.
    pub ready: Option<&'a Bytes>,
    /// The command to log instead of `args`, if replaying `args` would block or have a different effect. Used only if
    /// the command changed data.
    pub log_as: Option<Vec<Bytes>>,
    /// The unimplemented commands and options received so far; see [`Broker::gaps`](super::Broker::gaps).
    pub gaps: &'a mut Vec<String>,
}

impl<'a> Call<'a> {
    /// Returns `args[place]`. Index 0 is the command name.
    ///
    /// # Errors
    ///
    /// A syntax error if there is no such argument.
    pub fn word(&self, place: usize) -> Result<&'a Bytes, Stop> {
        self.args.get(place).ok_or_else(|| SYNTAX.into())
    }

    /// Parses `args[place]` as an integer.
    ///
    /// # Errors
    ///
    /// The server's error reply if the argument is missing or is not a valid integer.
    pub fn int(&self, place: usize) -> Result<i64, Stop> {
        parse_int(self.word(place)?).ok_or_else(|| NOT_INT.into())
    }
}

/// Options that make no sense.
pub(super) const SYNTAX: &str = "ERR syntax error";
/// Not a whole number of 64 bits in its only form.
pub(super) const NOT_INT: &str = "ERR value is not an integer or out of range";
/// Not a number.
pub(super) const NOT_FLOAT: &str = "ERR value is not a valid float";

/// Reads a whole number as a server does: no plus sign, no leading zeros, no spaces.
#[must_use]
pub(super) fn parse_int(text: &[u8]) -> Option<i64> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let canonical = match digits {
        [b'0'] => digits.len() == text.len(),
        [b'1'..=b'9', rest @ ..] => rest.iter().all(u8::is_ascii_digit),
        _ => false,
    };
    if !canonical {
        return None;
    }
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Reads a number that is no whole one: a score, a timeout. Infinities are numbers, "not a number" is none.
#[must_use]
pub(super) fn parse_float(text: &[u8]) -> Option<f64> {
    let text = std::str::from_utf8(text).ok()?;
    let first = text.bytes().next()?;
    if first.is_ascii_whitespace() {
        return None;
    }
    text.parse::<f64>().ok().filter(|number| !number.is_nan())
}

/// The reason why a command handler returned no value.
#[derive(Debug)]
pub enum Stop {
    /// The command failed with this error reply: the code, a space and the message.
    Error(String),
    /// The command must block. Allowed only if [`Call::may_block`] is set.
    Block(Block),
}

/// The state of a command that is blocked on keys.
#[derive(Clone, Debug, PartialEq)]
pub struct Block {
    /// The keys to wait for, any of which can unblock the command. They need not exist yet.
    pub keys: Vec<Bytes>,
    /// The timeout in milliseconds; 0 waits indefinitely.
    pub timeout_ms: u64,
    /// The command to retry when a key becomes ready, with relative arguments resolved: for example, the `$` of `XREAD`
    /// is replaced by the id that it stood for.
    pub args: Vec<Bytes>,
    /// The reply to send on timeout.
    pub otherwise: Value,
}

/// The result of a command handler; see [`Call`]. A blocked command's handler is called again for each key that becomes
/// ready, with [`Block::args`] and with `may_block` set. It blocks again if there is still no data for it.
pub type Reaction = Result<Value, Stop>;

impl From<String> for Stop {
    fn from(text: String) -> Self {
        Self::Error(text)
    }
}

impl From<&str> for Stop {
    fn from(text: &str) -> Self {
        Self::Error(text.to_string())
    }
}
