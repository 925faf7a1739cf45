//! One Sentinel that monitors one primary.

use crate::support::{Redis, eventually};

pub(super) struct Sentinel(Redis);

impl Sentinel {
    /// Starts with long timeouts, so that a busy machine cannot cause a failover, and so that Sentinel does not point
    /// the replica past the proxy.
    pub(super) fn monitor(primary: &Redis) -> Self {
        let port = primary.address.port();
        let settings = format!("sentinel monitor m 127.0.0.1 {port} 1\nsentinel down-after-milliseconds m 600000\n");
        let sentinel = Redis::sentinel(&settings);
        // Sentinel suspends failovers for 30 s if it gets no processor time for 2 s. Redis 6.2 lacks this command.
        sentinel.text(&["SENTINEL", "DEBUG", "tilt-trigger", "600000"]);
        eventually(|| sentinel.text(&["SENTINEL", "REPLICAS", "m"]), |state| state.contains("master-link-status ok"));
        Self(sentinel)
    }

    pub(super) fn detect_failure(&self) {
        let set = |name, value| assert_eq!(self.0.text(&["SENTINEL", "SET", "m", name, value]), "OK");
        set("down-after-milliseconds", "2000");
        let has_noticed = |state: &String| state.contains("s_down") || !state.contains("config-epoch 0");
        eventually(|| self.0.text(&["SENTINEL", "MASTER", "m"]), has_noticed);
        // An attempt that finds the replica unresponsive is repeated after twice this time.
        set("failover-timeout", "2000");
    }

    /// Starts a planned switch, which leaves two primaries until the old one is demoted.
    pub(super) fn fail_over(&self) {
        eventually(|| self.0.text(&["SENTINEL", "FAILOVER", "m"]), |reply| reply == "OK");
    }
}
