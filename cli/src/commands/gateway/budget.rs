//! Backpressure: a bound on the memory of the requests in progress and of the replies that are not written yet.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use super::connection::BUFFER_BYTES;
use crate::server::refusal::Refusal;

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

impl Budget {
    pub(super) fn admit(&self) -> Result<Share, Refusal> {
        let share = Share { used: Arc::clone(&self.0), bytes: AtomicUsize::new(0) };
        share.grow(BUFFER_BYTES).map(|()| share)
    }
}

impl Share {
    pub(super) fn grow(&self, bytes: usize) -> Result<(), Refusal> {
        let add = |used: usize| Some(used + bytes).filter(|total| *total <= BUDGET_BYTES);
        if self.used.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).is_err() {
            return Err(Refusal::unavailable("overloaded", "not sent: too many requests are in progress; try again"));
        }
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    /// Counts `body` in place of the request until it is written, even beyond the budget, since it is in memory already.
    pub(super) fn hold(self, body: Bytes) -> Bytes {
        struct Held {
            body: Bytes,
            _share: Share,
        }
        impl AsRef<[u8]> for Held {
            fn as_ref(&self) -> &[u8] {
                &self.body
            }
        }
        self.used.fetch_sub(self.bytes.swap(body.len(), Ordering::Relaxed), Ordering::Relaxed);
        self.used.fetch_add(body.len(), Ordering::Relaxed);
        Bytes::from_owner(Held { body, _share: self })
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.used.fetch_sub(*self.bytes.get_mut(), Ordering::Relaxed);
    }
}
