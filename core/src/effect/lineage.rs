//! A server's place in its replication history, as `INFO` reports it.

use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::reply::Info;

/// The replication ids of a server. Redis takes a new id whenever its data may start to differ from another server's.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lineage {
    /// `master_replid`. Empty without `INFO`.
    id: Arc<str>,
    /// `master_replid2`, and the last offset of that history which the server has.
    previous: Option<(Arc<str>, u64)>,
    was_replica: bool,
    is_replica: bool,
    has_backlog: bool,
    /// `master_repl_offset`.
    offset: u64,
    /// The address of each synchronised replica, and the offset that it has acknowledged.
    replicas: Vec<(Arc<str>, u64)>,
}

impl Lineage {
    pub(crate) fn parse(info: &str) -> Self {
        let info = Info::new(info);
        let (field, number) = (|name| info.field(name), |name| info.number(name));
        // `second_repl_offset` is -1 if there is no previous id.
        let fork = number("second_repl_offset");
        // Since Redis 7, a primary that starts from a snapshot names the snapshot's history too. It has received no
        // replication stream, and its backlog begins at the fork. Redis 6.2 has neither that behaviour nor the counter.
        let was_replica = number("total_net_repl_input_bytes") != Some(0)
            || number("repl_backlog_first_byte_offset").zip(fork).is_some_and(|(first, fork)| first < fork);
        Self {
            id: field("master_replid").unwrap_or_default().into(),
            previous: field("master_replid2").zip(fork).map(|(id, fork)| (id.into(), fork.saturating_sub(1))),
            was_replica,
            has_backlog: number("repl_backlog_active") == Some(1),
            is_replica: info.is_replica(),
            offset: number("master_repl_offset").unwrap_or(0),
            replicas: info.replicas().filter_map(online_replica).collect(),
        }
    }

    pub(crate) fn id(&self) -> &Arc<str> {
        &self.id
    }

    /// The replication id of the primary that this server followed until its promotion.
    pub(crate) fn promoted_from(&self) -> Option<&Arc<str>> {
        self.previous.as_ref().filter(|_| self.was_replica).map(|(id, _)| id)
    }

    /// Whether the server has replicas, or had one within `repl-backlog-ttl` (an hour by default).
    pub(crate) fn has_backlog(&self) -> bool {
        self.has_backlog
    }

    /// The last offset of the history `id` that this server has, if it continues that history.
    pub(crate) fn fork_from(&self, id: &str) -> Option<u64> {
        self.previous.as_ref().filter(|(previous, _)| **previous == *id).map(|(_, offset)| *offset)
    }

    pub(crate) fn is_replica(&self) -> bool {
        self.is_replica
    }

    pub(crate) fn offset(&self) -> u64 {
        self.offset
    }

    pub(crate) fn replicas(&self) -> &[(Arc<str>, u64)] {
        &self.replicas
    }
}

/// Parses a value such as `ip=10.0.0.6,port=6379,state=online,offset=14,lag=0`.
fn online_replica(value: &str) -> Option<(Arc<str>, u64)> {
    let field = |name| Info::part(value, name);
    let offset = field("offset").filter(|_| field("state") == Some("online"))?.parse().ok()?;
    Some((format!("{}:{}", field("ip")?, field("port")?).into(), offset))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn promoted_from(second: i64, first: u64, stats: &str) -> Option<Arc<str>> {
        let info = format!(
            "{stats}\r\nmaster_replid:b\r\nmaster_replid2:a\r\nsecond_repl_offset:{second}\r\n\
             repl_backlog_first_byte_offset:{first}\r\n"
        );
        Lineage::parse(&info).promoted_from().cloned()
    }

    #[test]
    fn only_a_former_replica_counts_as_promoted() {
        let a = Some("a".into());
        assert_eq!(promoted_from(51, 51, "total_net_repl_input_bytes:200"), a);
        assert_eq!(promoted_from(51, 1, "total_net_repl_input_bytes:0"), a, "after CONFIG RESETSTAT");
        assert_eq!(promoted_from(51, 51, ""), a, "Redis 6.2");
        assert_eq!(promoted_from(51, 51, "total_net_repl_input_bytes:0"), None, "started from a snapshot");
        assert_eq!(promoted_from(-1, 1, "total_net_repl_input_bytes:200"), None);
    }
}
