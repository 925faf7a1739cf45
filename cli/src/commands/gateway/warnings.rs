//! Reports likely mistakes in requests that are accepted, because existing programs may rely on that.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use hyper::header::{HeaderMap, HeaderValue};

/// The warnings that have been logged.
#[derive(Default)]
pub(super) struct Warnings(Mutex<BTreeSet<&'static str>>);

impl Warnings {
    /// Adds each warning to the response, and logs its first occurrence.
    pub(super) fn report(&self, warnings: BTreeSet<&'static str>, response: &mut HeaderMap) {
        for warning in warnings {
            response.append("flota-warning", HeaderValue::from_static(warning));
            if self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(warning) {
                tracing::warn!(code = "http_mismatch", "{warning}");
            }
        }
    }
}
