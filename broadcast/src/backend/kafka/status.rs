//! The errors of librdkafka: which of them end a client, and their [`ErrorKind`].

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rdkafka::ClientContext;
use rdkafka::client::DefaultClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::ConsumerContext;
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};

use crate::{Error, ErrorKind};

/// Collects a client's connection errors. librdkafka retries them forever, and a call only times out.
#[derive(Clone, Default)]
pub(super) struct Status(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The text of the latest error.
    cause: Option<String>,
    failure: Option<Error>,
}

impl Status {
    /// Returns the reason why the client should be replaced, if there is one.
    pub(super) fn failure(&self) -> Option<Error> {
        self.state().failure.clone()
    }

    /// Marks the client for replacement. The first reason is kept.
    pub(super) fn fail(&self, error: Error) {
        self.state().failure.get_or_insert(error);
    }

    /// Converts the error of a call, unless a failure of the client explains it better.
    pub(super) fn explain(&self, error: &KafkaError) -> Error {
        self.failure().unwrap_or_else(|| convert(error))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ClientContext for Status {
    /// librdkafka keeps its offset in a topic that was deleted and created again, and so skips the first records. Its debug
    /// log is the only place in which the `rdkafka` crate shows a topic's id.
    fn log(&self, level: RDKafkaLogLevel, facility: &str, line: &str) {
        const UNKNOWN_ID: &str = "AAAAAAAAAAAAAAAAAAAAAA";
        if line.split_once(" changed id from ").is_some_and(|(_, ids)| !ids.contains(UNKNOWN_ID)) {
            self.fail(Error::unavailable("the Kafka topic was deleted and created again"));
        }
        match level {
            RDKafkaLogLevel::Debug => tracing::trace!(target: "librdkafka", "{facility} {line}"),
            _ => DefaultClientContext.log(level, facility, line),
        }
    }

    fn error(&self, error: KafkaError, reason: &str) {
        let previous = self.state().cause.replace(reason.into());
        // librdkafka also reports a connection that breaks during the login as an authentication error.
        let is_interrupted = ["transport failure", "Timed out"].iter().any(|text| reason.contains(text));
        let is_rejected = ["certificate verify failed", "SSL alert number"].iter().any(|text| reason.contains(text));
        let failure = match error.rdkafka_error_code() {
            Some(Code::Authentication) if !is_interrupted => Error::new(ErrorKind::Refused, reason),
            _ if is_rejected => Error::new(ErrorKind::Refused, reason),
            Some(Code::AllBrokersDown) => Error::unavailable(previous.as_deref().unwrap_or(reason)),
            _ => return,
        };
        self.fail(failure);
    }
}

impl ConsumerContext for Status {}

pub(super) fn convert(error: &KafkaError) -> Error {
    error.rdkafka_error_code().map_or_else(|| Error::unavailable(error), convert_code)
}

pub(super) fn convert_code(code: Code) -> Error {
    use ErrorKind::{Refused, TooLarge, Unavailable};
    let (kind, hint) = match code {
        Code::MessageSizeTooLarge | Code::MessageBatchTooLarge => (TooLarge, "; see the topic's max.message.bytes"),
        Code::TopicAuthorizationFailed | Code::ClusterAuthorizationFailed => (Refused, "; check the ACLs"),
        Code::InvalidTopic => (Refused, "; the name may differ from another topic's only in '.' and '_'"),
        Code::InvalidRecord => (Refused, "; messages have no key, so the topic's cleanup.policy must be delete"),
        Code::PolicyViolation => (Refused, ""),
        Code::AutoOffsetReset | Code::LogTruncation => (Unavailable, "; unread messages were deleted"),
        _ => (Unavailable, ""),
    };
    Error::new(kind, format_args!("Kafka error {code}{hint}"))
}
