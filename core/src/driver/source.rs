//! What a subscription consumes.

use core::time::Duration;

use crate::call::Serve;
use crate::key::{APART, Key};
use crate::list::ListSub;
use crate::op::Sub;

/// The topic, list queue or service that a subscription consumes.
#[derive(Clone, Debug)]
pub(crate) enum Source {
    Topic(Sub),
    List(ListSub),
    Service(Serve),
}

impl Source {
    /// Describes the source for diagnostics.
    pub(super) fn describe(&self) -> alloc::string::String {
        match self {
            Self::Topic(sub) => sub.describe(),
            Self::List(sub) => alloc::format!("list {:?}", sub.list.name()),
            Self::Service(serve) => alloc::format!("service {:?}", serve.service.name()),
        }
    }

    /// The key whose age tells when a worker of this source last succeeded.
    pub(super) fn success_key(&self) -> Key {
        match self {
            Self::Topic(sub) => alloc::format!("streaming:mq:lease:{}:{}:success", sub.topic.name(), sub.group),
            Self::List(sub) => alloc::format!("{APART}{}:success", sub.list.queue().as_str()),
            Self::Service(serve) => alloc::format!("streaming:mq:service:{}:success", serve.service.name()),
        }
        .into()
    }

    pub(super) fn handler_timeout(&self) -> Duration {
        match self {
            Self::Topic(sub) => sub.handler_timeout,
            Self::List(sub) => sub.handler_timeout,
            Self::Service(serve) => serve.handler_timeout,
        }
    }
}

impl From<Sub> for Source {
    fn from(sub: Sub) -> Self {
        Self::Topic(sub)
    }
}

impl From<ListSub> for Source {
    fn from(sub: ListSub) -> Self {
        Self::List(sub)
    }
}
