//! The text of an `INFO` reply.

use super::Reply;

/// A borrowed view of the `name:value` lines of `INFO`. It is shared with the command, and is not a stable API.
#[derive(Clone, Copy, Debug)]
pub struct Info<'a>(&'a [u8]);

impl<'a> Info<'a> {
    /// A view of the text of a reply.
    #[must_use]
    pub fn new(text: &'a str) -> Self {
        Self(text.as_bytes())
    }

    /// `None` if the reply is not a string.
    #[must_use]
    pub fn of(reply: &'a Reply) -> Option<Self> {
        reply.view().as_bytes().map(Self)
    }

    /// Every name and value. A line that is not UTF-8, such as a path, is left out.
    pub fn fields(self) -> impl Iterator<Item = (&'a str, &'a str)> {
        // The verbatim string of RESP3 starts with `txt:# Server`.
        self.lines().filter_map(|line| text(line)?.split_once(':')).filter(|(_, value)| !value.starts_with("# "))
    }

    /// The value of the line `name`.
    #[must_use]
    pub fn field(self, name: &str) -> Option<&'a str> {
        self.lines().find_map(|line| text(line.strip_prefix(name.as_bytes())?.strip_prefix(b":")?))
    }

    /// `None` if the field is missing, negative or not a number.
    #[must_use]
    pub fn number(self, name: &str) -> Option<u64> {
        self.field(name)?.parse().ok()
    }

    /// One part of a value such as `keys=3,expires=0`.
    #[must_use]
    pub fn part(value: &'a str, name: &str) -> Option<&'a str> {
        value.split(',').find_map(|part| part.strip_prefix(name)?.strip_prefix('='))
    }

    /// Whether the server follows a primary.
    #[must_use]
    pub fn is_replica(self) -> bool {
        self.field("role") == Some("slave")
    }

    /// The value of each replica's line, such as `ip=10.0.0.6,port=6379,state=online,offset=14,lag=0`. Backups are left out.
    pub fn replicas(self) -> impl Iterator<Item = &'a str> {
        self.fields().filter_map(Self::replica)
    }

    /// The value of a field, if it describes a replica other than a backup.
    pub(crate) fn replica((name, value): (&'a str, &'a str)) -> Option<&'a str> {
        (is_listed_replica(name) && !is_backup(value)).then_some(value)
    }

    /// `connected_slaves` among these fields, without the backups.
    #[cfg(feature = "std")]
    pub(crate) fn count_replicas(fields: impl Iterator<Item = (&'a str, &'a str)>) -> Option<u64> {
        let (mut connected, mut backups) = (None, 0);
        for (name, value) in fields {
            if name == "connected_slaves" {
                connected = value.parse::<u64>().ok();
            }
            backups += u64::from(is_listed_replica(name) && is_backup(value));
        }
        Some(connected?.saturating_sub(backups))
    }

    /// The bytes that count against `maxmemory`.
    #[must_use]
    pub fn used_memory(self) -> Option<u64> {
        Some(self.number("used_memory")?.saturating_sub(self.number("mem_not_counted_for_evict").unwrap_or(0)))
    }

    /// `maxmemory`, if the server has a limit.
    #[must_use]
    pub fn max_memory(self) -> Option<u64> {
        self.number("maxmemory").filter(|max| *max > 0)
    }

    /// The number of each database that has keys, and how many it has.
    pub fn databases(self) -> impl Iterator<Item = (u32, u64)> {
        self.fields().filter_map(|(name, value)| {
            Some((name.strip_prefix("db")?.parse().ok()?, Self::part(value, "keys")?.parse().ok()?))
        })
    }

    fn lines(self) -> impl Iterator<Item = &'a [u8]> {
        self.0.split(|byte| *byte == b'\n')
    }
}

fn is_listed_replica(name: &str) -> bool {
    name.strip_prefix("slave").is_some_and(|number| number.parse::<u32>().is_ok())
}

/// Redis lists `redis-cli --rdb` as a replica with port 0. It confirms no write, and cannot be promoted.
fn is_backup(replica: &str) -> bool {
    Info::part(replica, "port") == Some("0")
}

fn text(line: &[u8]) -> Option<&str> {
    core::str::from_utf8(line.strip_suffix(b"\r").unwrap_or(line)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headings_and_binary_lines_hide_no_field() {
        let info = Info(
            b"txt:# Server\r\nexecutable:/\xff\r\nused_memory_rss:9\r\nused_memory:7\r\n\r\ndb3:keys=2,expires=1\r\n",
        );
        assert!(info.fields().map(|(name, _)| name).eq(["used_memory_rss", "used_memory", "db3"]));
        assert_eq!((info.used_memory(), info.max_memory()), (Some(7), None));
        assert!(info.databases().eq([(3, 2)]));
    }

    #[test]
    fn a_backup_is_not_among_the_replicas() {
        let info = Info::new(
            "connected_slaves:2\r\nslave_priority:100\r\nslave0:ip=10.0.0.9,port=0,state=online\r\n\
             slave1:ip=10.0.0.6,port=6379,state=online\r\n",
        );
        assert!(info.replicas().eq(["ip=10.0.0.6,port=6379,state=online"]));
        #[cfg(feature = "std")]
        assert_eq!(Info::count_replicas(info.fields()), Some(1));
    }
}
