//! A shared connection that is replaced when it breaks.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::sync::Mutex;

use crate::Error;

pub(super) struct Slot<T>(Mutex<Option<Arc<T>>>);

impl<T> Slot<T> {
    pub(super) fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Returns the current connection if it is usable, and opens another otherwise. Concurrent callers open only one.
    pub(super) async fn get<'a>(
        &self,
        is_usable: impl Fn(&T) -> bool,
        open: impl FnOnce() -> BoxFuture<'a, Result<T, Error>>,
    ) -> Result<Arc<T>, Error> {
        let mut current = self.0.lock().await;
        let connection = match current.take().filter(|connection| is_usable(connection)) {
            Some(connection) => connection,
            None => Arc::new(open().await?),
        };
        Ok(Arc::clone(current.insert(connection)))
    }
}
