//! A TLS connection as a [`Stream`].
//!
//! The usual async TLS streams can fail in a write after a part of its bytes has reached the server. The driver would
//! count those commands as not sent and send them again, so it has this layer instead. `poll_write` first flushes older
//! ciphertext, which may fail, and only then accepts new plaintext, which cannot.

use alloc::boxed::Box;
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::task::{Context, Poll, Waker, ready};
use std::io::{self, BufRead, Write};

use bytes::BufMut;
use rustls::ClientConnection;

use super::connector::Session;
use super::expiry::Recorder;
use super::explain;
use crate::driver::net::{DialError, READ, Stream};

pub(in crate::driver) struct TlsStream<S: Stream> {
    socket: S,
    tls: Box<ClientConnection>,
    context: Arc<explain::Context>,
    /// Taken when the handshake ends.
    recorder: Option<Box<Recorder>>,
    /// rustls moves 4 to 16 KiB of ciphertext at a time. These buffers make one system call of many such steps.
    incoming: Buffer,
    outgoing: Buffer,
    /// A fatal error, returned after the plaintext that came before it.
    failure: Option<DialError>,
}

/// Bytes that are consumed from the front. It holds no memory when empty, because most connections are idle.
#[derive(Default)]
struct Buffer {
    bytes: Vec<u8>,
    at: usize,
}

impl Buffer {
    fn rest(&self) -> &[u8] {
        self.bytes.get(self.at..).unwrap_or_default()
    }

    fn consume(&mut self, count: usize) {
        self.at += count;
        if self.rest().is_empty() {
            *self = Self::default();
        }
    }
}

impl<S: Stream> TlsStream<S> {
    pub(in crate::driver) fn new(socket: S, Session { connection, context, recorder }: Session) -> Self {
        let (incoming, outgoing) = (Buffer::default(), Buffer::default());
        Self { socket, tls: connection, context, recorder: Some(recorder), incoming, outgoing, failure: None }
    }

    /// Ready once the server's certificate is verified. In TLS 1.3 the server judges the client's certificate later, and a
    /// refusal arrives as a read error.
    pub(in crate::driver) fn poll_handshake(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            let flushed = self.poll_flush(cx);
            if let Some(failure) = &self.failure {
                return Poll::Ready(Err(failure.clone().into()));
            }
            // After a failed write, the server's alert may still be readable.
            let flushed = ready!(flushed);
            if !self.tls.is_handshaking() {
                self.recorder.take().into_iter().for_each(|recorder| recorder.record(&self.tls));
                return Poll::Ready(Ok(()));
            }
            if self.incoming.rest().is_empty() {
                let cause = match (self.poll_receive(cx), flushed) {
                    (Poll::Ready(Ok(1..)), _) => None,
                    (Poll::Ready(Err(error)), _) | (_, Err(error)) => Some(error),
                    (Poll::Ready(Ok(0)), Ok(())) => Some(io::ErrorKind::UnexpectedEof.into()),
                    (Poll::Pending, Ok(())) => return Poll::Pending,
                };
                if let Some(cause) = cause {
                    // Redis cannot send its refusal before the handshake, so at `maxclients` it just closes.
                    let message = format!(
                        "the server closed the connection during the TLS handshake ({cause}); check that this is its TLS port, \
                         and that it has not reached maxclients"
                    );
                    return Poll::Ready(Err(io::Error::other(message)));
                }
            }
            self.decrypt()?;
        }
    }

    fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let mut bytes = Vec::with_capacity(READ);
        let read = ready!(self.socket.poll_read(cx, &mut bytes))?;
        self.incoming = Buffer { bytes, at: 0 };
        Poll::Ready(Ok(read))
    }

    /// Passes the next part of `incoming` to rustls.
    fn decrypt(&mut self) -> io::Result<()> {
        let taken = self.tls.read_tls(&mut self.incoming.rest())?;
        if taken == 0 {
            return Err(io::Error::other("the server closed the TLS session"));
        }
        self.incoming.consume(taken);
        let is_handshaking = self.tls.is_handshaking();
        if let Err(error) = self.tls.process_new_packets() {
            self.failure = Some(DialError::Tls(self.context.explain(&error, is_handshaking)));
        }
        Ok(())
    }
}

impl<S: Stream> Stream for TlsStream<S> {
    fn poll_read(&mut self, cx: &mut Context<'_>, into: &mut impl BufMut) -> Poll<io::Result<usize>> {
        let room = into.chunk_mut().len();
        let mut total = 0;
        while total < room {
            let mut reader = self.tls.reader();
            match reader.fill_buf() {
                // The server has sent close_notify.
                Ok([]) => break,
                Ok(plaintext) => {
                    let count = plaintext.len().min(room - total);
                    into.put_slice(&plaintext[..count]);
                    reader.consume(count);
                    total += count;
                    continue;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(_) if total > 0 => break,
                Err(error) => return Poll::Ready(Err(error)),
            }
            match &self.failure {
                None if !self.incoming.rest().is_empty() => self.decrypt()?,
                _ if total > 0 => break,
                Some(failure) => return Poll::Ready(Err(failure.clone().into())),
                // RESP frames its replies, so an end without close_notify cannot truncate one unnoticed.
                None => {
                    if ready!(self.poll_receive(cx))? == 0 {
                        break;
                    }
                }
            }
        }
        Poll::Ready(Ok(total))
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, from: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_flush(cx))?;
        Poll::Ready(self.tls.writer().write(from))
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.tls.wants_write() {
            self.tls.write_tls(&mut self.outgoing.bytes)?;
        }
        while !self.outgoing.rest().is_empty() {
            match ready!(self.socket.poll_write(cx, self.outgoing.rest()))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.outgoing.consume(written),
            }
        }
        self.socket.poll_flush(cx)
    }

    fn prepare_clean_close(&mut self) {
        self.socket.prepare_clean_close();
    }
}

/// Without close_notify, a server built with OpenSSL 3 logs an error for each closed connection.
impl<S: Stream> Drop for TlsStream<S> {
    fn drop(&mut self) {
        if self.outgoing.rest().is_empty() && !self.tls.wants_write() && !self.tls.is_handshaking() {
            self.tls.send_close_notify();
            let _ = self.poll_flush(&mut Context::from_waker(Waker::noop()));
        }
    }
}
