//! Backpressure: a bound on the memory of the requests in progress and of the replies that are not written yet.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

/// The size of a connection's read buffer, which is also the limit on the head of a request.
pub(super) const BUFFER_BYTES: usize = 64 << 10;
/// Each request counts with its connection's buffer, so this also allows at most 1,024 requests.
const BUDGET_BYTES: usize = 64 << 20;

/// The bytes in use.
#[derive(Default)]
pub(super) struct Budget(Arc<AtomicUsize>);

/// One request's part of the budget. Dropping it returns that part.
pub(super) struct Share {
    used: Arc<AtomicUsize>,
    bytes: AtomicUsize,
}

/// Why a share cannot grow.
#[derive(Debug)]
pub(super) enum Full {
    Now,
    /// The request would exceed the budget even without any other.
    Always,
}

impl Budget {
    #[allow(dead_code, reason = "for the oracle")]
    pub(super) fn used(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    pub(super) fn admit(&self) -> Result<Share, Full> {
        let share = Share { used: Arc::clone(&self.0), bytes: AtomicUsize::new(0) };
        share.grow(BUFFER_BYTES).map(|()| share)
    }
}

impl Share {
    pub(super) fn grow(&self, bytes: usize) -> Result<(), Full> {
        let add = |used: usize| Some(used + bytes).filter(|total| *total <= BUDGET_BYTES);
        if self.used.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_err() {
            return Err(if add(self.bytes.load(Ordering::Relaxed)).is_some() { Full::Now } else { Full::Always });
        }
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    pub(super) fn shrink(&self, bytes: usize) {
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.used.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// A further share, for memory that is needed during a part of the request.
    pub(super) fn extra(&self, bytes: usize) -> Result<Self, Full> {
        let extra = Self { used: Arc::clone(&self.used), bytes: AtomicUsize::new(0) };
        extra.grow(bytes).map(|()| extra)
    }

    /// Counts `bytes` while `work` runs.
    pub(super) fn lend<T>(&self, bytes: usize, work: impl FnOnce() -> T) -> Result<T, Full> {
        self.grow(bytes).map(|()| work()).inspect(|_| self.shrink(bytes))
    }

    /// Counts `body` in place of the request until it is written.
    pub(super) fn hold(self, body: Bytes) -> Bytes {
        self.for_response(body.len()).attach(body)
    }

    /// Counts a response in place of the request, even beyond the budget, since it is in memory already.
    pub(super) fn for_response(self, bytes: usize) -> Arc<Self> {
        self.used.fetch_sub(self.bytes.swap(bytes, Ordering::Relaxed), Ordering::Relaxed);
        self.used.fetch_add(bytes, Ordering::Relaxed);
        Arc::new(self)
    }

    /// Keeps the share until `body` is written.
    pub(super) fn attach(self: Arc<Self>, body: Bytes) -> Bytes {
        struct Held {
            body: Bytes,
            _share: Arc<Share>,
        }
        impl AsRef<[u8]> for Held {
            fn as_ref(&self) -> &[u8] {
                &self.body
            }
        }
        Bytes::from_owner(Held { body, _share: self })
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.used.fetch_sub(*self.bytes.get_mut(), Ordering::Relaxed);
    }
}
