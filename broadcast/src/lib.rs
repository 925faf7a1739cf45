#![doc = include_str!("../README.md")]

pub mod backend;
mod broker;
#[cfg(feature = "metrics")]
mod counters;
mod delivery;
mod error;
mod handler;
#[cfg(feature = "serde")]
mod json;
mod options;
mod retry;
mod subscription;
mod url;

pub use bytes::Bytes;

pub use self::broker::{Broker, Channel, connect, connect_with};
pub use self::error::{Error, ErrorKind};
pub use self::handler::{Gap, Handler, HandlerResult, Message, Outcome};
#[cfg(feature = "serde")]
pub use self::json::{JsonChannel, JsonHandler};
pub use self::options::Options;
pub use self::subscription::{Stats, Subscription};
