//! Released paths of items whose definitions may move between modules. This file stops compiling if a path is lost.

#![allow(unused_imports, reason = "resolving the imports is the test")]

use flota_core::announce::Reject as InvalidDatagram;
use flota_core::call::{Answer, Ask, BadServiceName, CallError, Content, Failed, Serve, Service};
use flota_core::config::Announce;
use flota_core::list::{BadListName, ListSpec, ListSub, OnList, PREFIX, Push};
use flota_core::op::{NotSent, Policy, Refused, Reject, Retention};
use flota_core::topic::lease::{Change, Contact, Fence, Lease, Scope, Terms, Token, Want};
use flota_core::topic::{
    Attributes, BadName, BadTraceparent, Expires, MAX_PARTITIONS, Message, MessageId, TRACEPARENT, TRACESTATE,
    TopicSpec, Trace, When, fnv1a, is_name,
};

#[cfg(feature = "std")]
mod driver {
    #[cfg(feature = "serde")]
    use flota_core::driver::Typed;
    use flota_core::driver::client::{
        BrokerInfo, Client, CloseReport, Error, FleetEvents, InUse, Inspection, SocketInfo, Stopped,
    };
    #[cfg(feature = "conformance")]
    use flota_core::driver::conformance::{Failure, Host, conformance};
    use flota_core::driver::{
        Answering, Batch, Batches, Broadcast, Driver, Each, Group, IntoAnswer, IntoVerdict, Job, KEPT, Listener,
        Overflow, Published, Receipt, Reject, Request, Run, Service, Setup, Spawned, Stopper, Subscription, Topic,
    };
    #[cfg(feature = "lists")]
    use flota_core::driver::{List, Mail, Mails};
}
