//! Keeps the blocking calls of librdkafka off the runtime.

use std::sync::Arc;
use std::thread;

use rdkafka::config::FromClientConfigAndContext;
use rdkafka::{ClientConfig, ClientContext};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::Error;

/// A librdkafka client. Destroying one waits for its threads, so that happens on tokio's blocking pool.
pub(super) struct Native<T: Send + Sync + 'static>(Option<Arc<T>>);

impl<T: Send + Sync + 'static> Native<T> {
    /// Creates a client, which reads the TLS files and starts to connect.
    pub(super) fn create<C: ClientContext>(config: &ClientConfig, context: C) -> Result<Self, Error>
    where
        T: FromClientConfigAndContext<C>,
    {
        // Otherwise OpenSSL frees its state when the process exits, while librdkafka's threads may be using it.
        openssl_sys::init();
        match config.create_with_context(context) {
            Ok(client) => Ok(Self(Some(Arc::new(client)))),
            Err(error) if ["ssl.", "Private key"].iter().any(|text| error.to_string().contains(text)) => {
                Err(Error::invalid_url(format_args!("cannot use tls_ca, tls_cert or tls_key: {error}")))
            }
            Err(error) => Err(Error::unavailable(error)),
        }
    }

    pub(super) fn client(&self) -> &Arc<T> {
        self.0.as_ref().expect("the client is only taken on drop")
    }

    /// Runs a blocking call. It continues if the future is dropped, so it needs a timeout of its own.
    ///
    /// The call gets its own thread. A runtime that shuts down would wait for `spawn_blocking`, and so for a silent broker.
    pub(super) async fn run<R: Send + 'static>(&self, call: impl FnOnce(&T) -> R + Send + 'static) -> Result<R, Error> {
        let (client, (sender, result)) = (Arc::clone(self.client()), oneshot::channel());
        let started = thread::Builder::new().spawn(move || sender.send(call(&client)));
        started.map_err(|error| Error::unavailable(error).context("cannot start a thread for Kafka"))?;
        result.await.map_err(|_| Error::unavailable("the Kafka client panicked"))
    }
}

impl<T: Send + Sync + 'static> Clone for Native<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T: Send + Sync + 'static> Drop for Native<T> {
    fn drop(&mut self) {
        if let (Some(client), Ok(runtime)) = (self.0.take().and_then(Arc::into_inner), Handle::try_current()) {
            runtime.spawn_blocking(move || drop(client));
        }
    }
}
