//! The parts that the command's HTTP servers share: the listener, the guards and the form of errors.

mod activity;
mod connections;
mod hosts;
pub(crate) mod refusal;
pub(crate) mod text;
pub(crate) mod token;

use std::net::SocketAddr;

use tokio::net::TcpListener;

pub(crate) use self::connections::LimitedListener;
pub(crate) use self::hosts::Hosts;
#[cfg(feature = "http")]
pub(crate) use self::{activity::Activity, connections::Connection};
use crate::error::Failure;

/// Binds the address of `--listen`.
pub(crate) async fn bind(address: SocketAddr) -> Result<TcpListener, Failure> {
    TcpListener::bind(address).await.map_err(|error| {
        let hint = "choose another address with --listen; port 0 picks a free port";
        Failure::of_system("bind", format!("cannot listen on {address}"), &error, Some(hint))
    })
}
