//! The version and configuration of a modelled server.

/// The version and configuration of the server that a model broker imitates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Profile {
    /// The `redis_version` that `INFO` reports: major, minor and patch.
    pub version: [u32; 3],
    /// Whether the server identifies itself as Valkey. It then behaves like Redis 7.2, from which Valkey was forked.
    pub valkey: bool,
    /// The TCP port that `INFO` reports.
    pub port: u16,
    /// Whether this is an embedded broker, for which `INFO` reports `flota_embedded:1`.
    pub embedded: bool,
    /// The password that clients must send (`requirepass`).
    pub password: Option<String>,
    /// The memory limit and eviction policy.
    pub memory: Memory,
    /// The maximum number of connections (`maxclients`).
    pub clients_max: u32,
    /// The interval at which blocked commands are checked for timeouts, in microseconds: one second divided by `hz`.
    pub tick_us: u64,
    /// Whether to publish keyspace notifications for expired keys (`notify-keyspace-events Ex`).
    pub notify: bool,
    /// The `appendonly` setting that `INFO persistence` and `CONFIG GET` report.
    pub appendonly: bool,
    /// The reported `appendfsync` setting: `always`, `everysec` or `no`.
    pub appendfsync: &'static str,
}

/// A server's memory limit and eviction policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Memory {
    /// The `maxmemory` setting, in bytes; 0 means no limit. The model counts the bytes of keys and values, plus a
    /// constant per entry.
    pub max: u64,
    /// The reported `maxmemory-policy`. The model implements only `noeviction`.
    pub policy: &'static str,
}

impl Profile {
    /// Redis 7.0.15 with its defaults and an append-only file.
    #[must_use]
    pub fn redis_7_0() -> Self {
        Self {
            version: [7, 0, 15],
            valkey: false,
            port: 6379,
            embedded: false,
            password: None,
            memory: Memory { max: 0, policy: "noeviction" },
            clients_max: 10_000,
            tick_us: 100_000,
            notify: false,
            appendonly: true,
            appendfsync: "everysec",
        }
    }

    /// Redis 6.2.5, configured like [`redis_7_0`](Self::redis_7_0).
    #[must_use]
    pub fn redis_6_2() -> Self {
        Self { version: [6, 2, 5], ..Self::redis_7_0() }
    }

    /// Valkey 8.1, which reports `redis_version` 7.2.4.
    #[must_use]
    pub fn valkey_8_1() -> Self {
        Self { version: [7, 2, 4], valkey: true, ..Self::redis_7_0() }
    }

    /// Whether the server behaves like Redis `major.minor` or later.
    #[must_use]
    pub fn at_least(&self, major: u32, minor: u32) -> bool {
        (self.version[0], self.version[1]) >= (major, minor)
    }
}
