//! Per-broker and per-subscription state shared by topics, lists, calls and broadcast.

mod agenda;
mod balancer;
mod birth;
mod credit;
mod identity;
mod ignored;
mod latency;
mod outage;
mod probe;
mod running;
mod share;
mod state;
mod stop;
mod subscriptions;
mod tally;
mod throttle;
mod trim;
mod warning_limit;
mod window;

pub(crate) use agenda::Agenda;
pub(crate) use balancer::Balancer;
pub(crate) use birth::{Birth, discovered_at, instant, millis};
#[cfg(feature = "std")]
pub(crate) use birth::{DISCOVERY, TOGETHER_MS};
pub(crate) use credit::Credit;
pub(crate) use identity::{Identity, StoreMatch};
pub(crate) use ignored::Ignored;
pub(crate) use outage::Outage;
pub(crate) use probe::Probe;
pub(crate) use running::Running;
pub(crate) use share::{Offer, Share};
pub(crate) use state::{Contact, Session};
pub(crate) use stop::{FLUSH_TIMEOUT, Stop};
pub(crate) use subscriptions::{InFlight, Subscriptions, deliveries_of};
#[cfg(feature = "metrics")]
pub(crate) use tally::Holdings;
pub(crate) use tally::{Counted, Tally};
pub(crate) use throttle::Throttle;
pub(crate) use trim::report_trim;
pub(crate) use warning_limit::WarningLimit;
pub(crate) use window::Window;
