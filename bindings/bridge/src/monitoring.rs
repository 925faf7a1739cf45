//! The metrics and the probes of a process, or of a supervisor's children. They have their own threads, so that a busy
//! interpreter delays nothing.

mod children;
mod process;
mod registry;
mod series;
mod server;
#[cfg(test)]
mod tests;

use std::thread::JoinHandle;

use tokio::sync::oneshot;

pub use self::children::{Child, ChildStatus, Children, Reporter};
pub(crate) use self::process::Process;
pub use self::server::MetricsServer;
use crate::{Bridge, Failure, Token};

impl Bridge {
    /// Resolves to the metrics of all clients of this process, in the text format of Prometheus.
    pub fn metrics(&self) -> Result<Token, Failure> {
        self.request(async |shared| Ok(shared.process.series().render(&shared.process.health().await)))
    }
}

/// A thread with its own runtime. Dropping this tells its task to end, and waits for that.
struct Background(Option<(oneshot::Sender<()>, JoinHandle<()>)>);

impl Background {
    /// `task` is called within the runtime, and its argument completes when the task should end.
    fn spawn<F: Future<Output = ()> + Send + 'static>(
        name: &str,
        task: impl FnOnce(oneshot::Receiver<()>) -> std::io::Result<F>,
    ) -> Result<Self, Failure> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(Failure::system)?;
        let (end, should_end) = oneshot::channel();
        let task = {
            let _entered = runtime.enter();
            task(should_end).map_err(Failure::system)?
        };
        let thread = std::thread::Builder::new().name(name.into()).spawn(move || runtime.block_on(task));
        Ok(Self(Some((end, thread.map_err(Failure::system)?))))
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        if let Some((end, thread)) = self.0.take() {
            drop(end);
            let _ = thread.join();
        }
    }
}
