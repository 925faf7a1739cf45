//! The socket pair that tells Python about new events.

use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;

/// Both sides own both sockets, so that a write cannot cause SIGPIPE.
struct Pair {
    reader: UnixStream,
    writer: UnixStream,
}

pub(crate) struct Wakeup(Arc<Pair>);

struct Waker(Arc<Pair>);

impl Wakeup {
    /// Also returns the function that makes the socket readable. Dropping that does so for good.
    pub(crate) fn new() -> io::Result<(Self, impl Fn() + Send + 'static)> {
        let (reader, writer) = UnixStream::pair()?;
        reader.set_nonblocking(true)?;
        writer.set_nonblocking(true)?;
        let pair = Arc::new(Pair { reader, writer });
        let waker = Waker(Arc::clone(&pair));
        Ok((Self(pair), move || waker.wake()))
    }

    pub(crate) fn descriptor(&self) -> RawFd {
        self.0.reader.as_raw_fd()
    }

    /// Consumes the wake-ups, and returns whether more can come.
    pub(crate) fn clear(&self) -> bool {
        !matches!((&self.0.reader).read(&mut [0; 64]), Ok(0))
    }
}

impl Waker {
    fn wake(&self) {
        // A full socket is readable already.
        let _ = (&self.0.writer).write(&[0]);
    }
}

impl Drop for Waker {
    fn drop(&mut self) {
        let _ = self.0.writer.shutdown(Shutdown::Write);
    }
}
