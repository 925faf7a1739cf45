//! The in-memory backend.

use flota_broadcast::backend::Memory;

use crate::proxy::Link;
use crate::rig::{Rig, unique_name};

contract!(in_process InMemory);

struct InMemory {
    name: String,
    memory: Memory,
}

impl Rig for InMemory {
    async fn start() -> Self {
        let name = unique_name();
        Self { memory: Memory::named(&name), name }
    }

    fn url(&self) -> String {
        format!("memory://{}", self.name)
    }

    fn direct_url(&self) -> Option<String> {
        None
    }

    fn set_link(&self, link: Link) {
        self.memory.set_available(link == Link::Up);
    }

    /// There is no network: the subscriber reads the broker's own queue.
    fn received_bytes(&self) -> usize {
        0
    }

    /// An outage already drops everything that this broker holds.
    async fn restart(&mut self) {}

    async fn subscriber_state(&self, channel: &str) -> usize {
        self.memory.subscribers(channel)
    }

    fn limits_size(&self) -> bool {
        false
    }
}
