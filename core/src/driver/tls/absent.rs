//! Stands in for the TLS layer in builds without it: asking for TLS is an error, never a plaintext connection.

use alloc::sync::Arc;
use core::convert::Infallible;
use core::marker::PhantomData;
use core::task::{Context, Poll};
use std::io;

use bytes::BufMut;

use crate::config::{ConfigError, Endpoint};
use crate::diagnostic::Diagnostic;
use crate::driver::certificates::Certificates;
use crate::driver::net::Stream;
use crate::tls::Tls;

pub(super) enum Connector {}

impl Connector {
    pub(super) fn new(_: &Tls, _: Arc<Certificates>) -> Result<Self, ConfigError> {
        Err(ConfigError::new("tls", "", "this program was built without TLS; enable Flota's cargo feature `tls`"))
    }

    pub(super) fn session(&mut self, _: &Endpoint, _: &Endpoint) -> io::Result<Session> {
        match *self {}
    }

    pub(super) fn poll_diagnostic(&mut self) -> Option<Diagnostic> {
        match *self {}
    }
}

pub(super) struct Session(Infallible);

pub(super) struct TlsStream<S>(Infallible, PhantomData<S>);

impl<S: Stream> TlsStream<S> {
    pub(super) fn new(_: S, session: Session) -> Self {
        match session.0 {}
    }

    pub(super) fn poll_handshake(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.0 {}
    }
}

impl<S: Stream> Stream for TlsStream<S> {
    fn poll_read(&mut self, _: &mut Context<'_>, _: &mut impl BufMut) -> Poll<io::Result<usize>> {
        match self.0 {}
    }

    fn poll_write(&mut self, _: &mut Context<'_>, _: &[u8]) -> Poll<io::Result<usize>> {
        match self.0 {}
    }
}
