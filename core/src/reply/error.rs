//! Error replies and their classification.

use alloc::boxed::Box;
use alloc::string::String;

/// A server's error reply: an error code, a space and a message.
#[derive(Clone, PartialEq, Eq)]
pub struct ErrorReply(Box<str>);

/// The category of an error reply, determined by its error code.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ErrorClass {
    /// `OOM`: memory is full. Commands that allocate fail, and others still work.
    Oom,
    /// `MISCONF`: the server cannot persist its data and rejects writes.
    Misconf,
    /// `NOREPLICAS`: the server has too few replicas and rejects writes.
    NoReplicas,
    /// `READONLY`: the server is a replica, possibly a demoted primary.
    ReadOnly,
    /// `LOADING`: the server is still loading its data.
    Loading,
    /// `BUSY`: a script has exceeded its time limit and is still running.
    Busy,
    /// `MASTERDOWN`: the server is a replica that has lost its primary.
    MasterDown,
    /// `NOAUTH`: the server requires authentication.
    NoAuth,
    /// `WRONGPASS`: the user name or password is wrong.
    WrongPass,
    /// `NOPERM`: the user's ACL forbids the command or key.
    NoPerm,
    /// `NOSCRIPT`: the script is not cached.
    NoScript,
    /// `NOGROUP`: the stream or consumer group does not exist.
    NoGroup,
    /// `WRONGTYPE`: the key holds a value of another type.
    WrongType,
    /// `BUSYGROUP`: the consumer group already exists.
    BusyGroup,
    /// `UNBLOCKED`: a blocking command was interrupted.
    Unblocked,
    /// `EXECABORT`: a transaction was discarded.
    ExecAbort,
    /// `NOPROTO`: the server does not support this RESP version.
    NoProto,
    /// `ERR unknown command` or subcommand: the server is too old, or the command was renamed.
    UnknownCommand,
    /// Any other error.
    Other,
}

impl ErrorReply {
    /// Whether a server refused `WAIT` because it is a replica. The error has no code of its own.
    pub(crate) fn is_wait_on_replica(&self) -> bool {
        self.text().starts_with("ERR WAIT cannot be used with replica")
    }

    /// Creates an error from the server's text. Invalid UTF-8 is replaced.
    #[must_use]
    pub fn new(text: &[u8]) -> Self {
        Self(String::from_utf8_lossy(text).into())
    }

    /// The full text, including the error code.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.0
    }

    /// The category of the error.
    #[must_use]
    pub fn class(&self) -> ErrorClass {
        ErrorClass::of(&self.0)
    }
}

impl ErrorClass {
    /// Whether the server refused because of its own temporary state, other than full memory. The command had no effect, and
    /// it may succeed later or on another broker.
    pub(crate) fn is_transient(self) -> bool {
        match self {
            Self::Misconf
            | Self::NoReplicas
            | Self::ReadOnly
            | Self::Loading
            | Self::Busy
            | Self::MasterDown
            | Self::NoAuth => true,
            Self::Oom
            | Self::WrongPass
            | Self::NoPerm
            | Self::NoScript
            | Self::NoGroup
            | Self::WrongType
            | Self::BusyGroup
            | Self::Unblocked
            | Self::ExecAbort
            | Self::NoProto
            | Self::UnknownCommand
            | Self::Other => false,
        }
    }

    /// Whether the same command may succeed later on the same server.
    pub(crate) fn is_transient_or_oom(self) -> bool {
        self.is_transient() || self == Self::Oom
    }

    /// Classifies the text of an error reply.
    #[must_use]
    pub fn of(text: &str) -> Self {
        let text = unwrapped(text);
        match text.split(' ').next().unwrap_or(text) {
            "OOM" => Self::Oom,
            "MISCONF" => Self::Misconf,
            "NOREPLICAS" => Self::NoReplicas,
            "READONLY" => Self::ReadOnly,
            "LOADING" => Self::Loading,
            "BUSY" => Self::Busy,
            "MASTERDOWN" => Self::MasterDown,
            "NOAUTH" => Self::NoAuth,
            "WRONGPASS" => Self::WrongPass,
            "NOPERM" => Self::NoPerm,
            "NOSCRIPT" => Self::NoScript,
            "NOGROUP" => Self::NoGroup,
            "WRONGTYPE" => Self::WrongType,
            "BUSYGROUP" => Self::BusyGroup,
            "UNBLOCKED" => Self::Unblocked,
            "EXECABORT" => Self::ExecAbort,
            "NOPROTO" => Self::NoProto,
            // The wording of Azure.
            "ERR" if text.starts_with("ERR WRONGPASS") => Self::WrongPass,
            "ERR" if is_unknown_command(text) => Self::UnknownCommand,
            _ => Self::Other,
        }
    }
}

fn is_unknown_command(text: &str) -> bool {
    // Servers before Redis 7 capitalise this message in some places.
    let says = |start: &str| text.get(4..4 + start.len()).is_some_and(|is| is.eq_ignore_ascii_case(start));
    says("unknown command") || says("unknown subcommand") || says("unknown redis command")
}

/// Extracts an error raised inside a script. Redis 6.2 wraps it as `ERR Error running script (call to f_…):
/// @user_script:1: NOGROUP …`, with a dash before the code if the command was rejected before it ran. From 7.0 on, the
/// code comes first.
fn unwrapped(text: &str) -> &str {
    if !text.starts_with("ERR Error running script") {
        return text;
    }
    let inner = text.rmatch_indices("@user_script").find_map(|(at, mark)| after_line_number(&text[at + mark.len()..]));
    inner.map_or(text, |inner| inner.strip_prefix('-').unwrap_or(inner))
}

/// Returns the text after `:1: ` or `: 1: `.
fn after_line_number(text: &str) -> Option<&str> {
    let text = text.strip_prefix(':')?;
    let text = text.strip_prefix(' ').unwrap_or(text);
    let rest = text.trim_start_matches(|c: char| c.is_ascii_digit());
    if rest.len() == text.len() { None } else { rest.strip_prefix(": ") }
}

impl core::fmt::Display for ErrorReply {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str(&self.0)
    }
}

impl core::fmt::Debug for ErrorReply {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "{:?}", &*self.0)
    }
}
