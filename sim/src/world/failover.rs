//! Planned operations on servers: replicas at their own addresses, failovers with two primaries, and deleted disks.
//!
//! The module plays Sentinel's part. A replica replays its primary's write log, and observers see its data only from its
//! promotion on. As in the manual's setup, a replaced primary that restarts comes back as a replica.

use flota_core::announce::Status;

use super::World;
use super::broker::BrokerHost;
use super::kernel::Event;
use crate::broker::{Broker, Logged, ReplicationInfo};
use crate::plan::Planned;
use crate::seen::{Host, Operated, Seen, What};

/// How long a replica needs to connect and synchronise, in microseconds.
const SYNC_US: u64 = 300_000;

/// A scheduled step of a planned operation.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    /// The failover with this index begins.
    Promote(u32),
    /// This server is demoted, if it is a replaced primary.
    Demote(u32),
    /// This broker is stopped for good, and its disks are deleted.
    Retire(u32),
}

/// The current roles of a broker's servers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Roles {
    pub(crate) primary: u32,
    /// The replica, or the replaced primary until its demotion.
    other: Option<u32>,
    pub(crate) is_drained: bool,
}

/// The replication state of one server.
#[derive(Default)]
pub(super) struct Peer {
    /// The process that the state belongs to.
    life: u32,
    info: ReplicationInfo,
    /// The connections of the replica and of the second replica.
    links: [Option<Link>; 2],
    /// The synchronisations of connections that `links` no longer lists.
    earlier_syncs: u64,
    /// The length of the write log at replication offset 0.
    base: usize,
    /// On a replica: how much of the primary's write log it has replayed.
    replayed: usize,
}

/// A replica's connection. It is online from `from` on, and carries the writes made before `until`.
#[derive(Clone, Copy)]
struct Link {
    from: u64,
    until: u64,
}

impl Link {
    fn is_online(self, now: u64) -> bool {
        (self.from..self.until).contains(&now)
    }
}

impl Peer {
    /// The true times at which a write reaches the replicas, for a `WAIT` at `now`.
    pub(super) fn arrivals(&self, written: u64, lag_us: u64, now: u64) -> Vec<u64> {
        let links = self.links.iter().flatten().filter(|link| now < link.until);
        links.map(|link| link.from.max(written + lag_us)).collect()
    }

    /// What `INFO` reports at `now`. Offsets count logged commands instead of bytes.
    pub(super) fn info(&self, log: &[(u64, Logged)], lag_us: u64, now: u64) -> ReplicationInfo {
        let begun = self.links.iter().flatten().filter(|link| link.from <= now.min(link.until));
        let syncs = self.earlier_syncs + begun.count() as u64;
        if syncs == 0 && !self.info.has_backlog {
            // Redis takes a new id when the first replica makes it create a backlog.
            return ReplicationInfo { id: !self.info.id, ..self.info };
        }
        // A replica acknowledges its offset once a second.
        let acked = self.offset(log.partition_point(|(at, _)| at + lag_us < now - now % 1_000_000));
        let replicas = self.links.map(|link| link.filter(|link| link.is_online(now)).map(|_| acked));
        ReplicationInfo { replicas, syncs, offset: self.offset(log.len()), has_backlog: true, ..self.info }
    }

    fn offset(&self, logged: usize) -> u64 {
        (logged + self.replayed).saturating_sub(self.base) as u64
    }

    fn attach(&mut self, replica: usize, from: u64) {
        let before = self.links[replica].replace(Link { from, until: u64::MAX });
        self.earlier_syncs += u64::from(before.is_some_and(|link| link.from <= link.until));
    }

    fn detach(&mut self, replica: usize, at: u64) {
        if let Some(link) = &mut self.links[replica] {
            link.until = link.until.min(at);
        }
    }

    fn is_followed(&self, now: u64) -> bool {
        self.links[0].is_some_and(|link| link.is_online(now))
    }
}

impl World {
    pub(super) fn begin_planned(&mut self, planned: &Planned) {
        for broker in (0..self.brokers.len() as u32).filter(|server| planned.broker_of(*server) == *server) {
            let other = planned.pair_of(broker).map(|pair| pair.replica);
            self.k.roles.insert(broker, Roles { primary: broker, other, is_drained: false });
        }
        for pair in &planned.pairs {
            self.with_broker(pair.replica, |host, _| host.set_replica(true));
        }
        for (failover, index) in planned.failovers.iter().zip(0u32..) {
            self.k.at(failover.at_ms * 1_000, Event::Planned(Step::Promote(index)));
        }
    }

    pub(super) fn planned_step(&mut self, step: Step) {
        match step {
            Step::Promote(failover) => drop(self.promote(failover)),
            Step::Demote(server) => self.demote(server),
            Step::Retire(broker) => {
                let Some(roles) = self.k.roles.get(&broker).copied() else { return };
                for server in roles.other.into_iter().chain([roles.primary]) {
                    self.with_broker(server, |host, k| {
                        host.stop(k);
                        host.never_restarts = true;
                        host.change_data(k, u64::MAX, Broker::discard_data);
                    });
                }
            }
        }
    }

    /// Reacts to servers that start and stop, and to drains that succeed.
    pub(super) fn supervise(&mut self, seen: &Seen) {
        let Some(planned) = &self.k.extensions.planned else { return };
        match (seen.host, &seen.what) {
            (_, What::Operated(Operated::Emptied(server))) => {
                let (broker, linger_us) = (planned.broker_of(*server), planned.linger_ms * 1_000);
                self.k.roles.entry(broker).and_modify(|roles| roles.is_drained = true);
                self.k.after(linger_us, Event::Planned(Step::Retire(broker)));
            }
            (Host::Broker(server), What::Up(_)) => self.started(server),
            (Host::Broker(server), What::Down) => {
                if let Some((primary, _)) = self.pair(server).filter(|(_, other)| *other == server) {
                    self.brokers[primary as usize].peer.detach(0, seen.at);
                    self.k.after(0, Event::Planned(Step::Demote(server)));
                }
            }
            _ => {}
        }
    }

    /// Lets `server`, if it is a replica, replay the writes that have reached it.
    pub(super) fn follow(&mut self, server: u32) {
        let lag_us = self.k.extensions.planned.as_ref().map_or(0, |planned| planned.lag_us);
        self.follow_until(server, self.k.at.saturating_sub(lag_us));
    }

    fn follow_until(&mut self, server: u32, written: u64) {
        let Some((primary, _)) = self.pair(server) else { return };
        let Ok([primary, replica]) = self.brokers.get_disjoint_mut([primary as usize, server as usize]) else { return };
        if !replica.is_replica() || !primary.peer.is_followed(self.k.at) {
            return;
        }
        for (_, logged) in primary.disk[replica.peer.replayed..].iter().take_while(|(at, _)| *at <= written) {
            replica.model.apply(logged);
            replica.peer.replayed += 1;
        }
        drop((replica.model.take_changes(), replica.model.take_lasting(), replica.model.take_log()));
        replica.disk.clear();
        replica.peer.base = primary.peer.base;
        replica.peer.info = ReplicationInfo { id: primary.peer.info.id, has_backlog: true, ..Default::default() };
    }

    /// The primary and the other server of the broker that `server` belongs to.
    fn pair(&self, server: u32) -> Option<(u32, u32)> {
        let roles = self.k.roles.get(&self.k.extensions.planned.as_ref()?.broker_of(server))?;
        Some((roles.primary, roles.other?))
    }

    fn has_second(&self, server: u32) -> bool {
        let pair = self.k.extensions.planned.as_ref().and_then(|planned| planned.pair_of(server));
        pair.is_some_and(|pair| pair.has_second)
    }

    /// A server that starts from its append-only file has a new replication id, and its replicas synchronise again.
    fn started(&mut self, server: u32) {
        let Some((primary, other)) = self.pair(server) else { return };
        let (from, has_second) = (self.k.at + SYNC_US, self.has_second(server));
        let host = &mut self.brokers[server as usize];
        if std::mem::replace(&mut host.peer.life, host.life) == host.life {
            // The process only changed its role.
            return;
        }
        if server == primary {
            let info = ReplicationInfo { id: self.k.hosts.next(), ..Default::default() };
            host.peer = Peer { life: host.life, info, base: host.disk.len(), ..Peer::default() };
            if has_second {
                host.peer.attach(1, from);
            }
        }
        self.connect(primary, other);
    }

    fn connect(&mut self, primary: u32, replica: u32) {
        let is_ready = self.brokers[replica as usize].up && self.brokers[replica as usize].is_replica();
        let primary = &mut self.brokers[primary as usize];
        if is_ready && primary.up {
            primary.peer.attach(0, self.k.at + SYNC_US);
        }
    }

    pub(super) fn promote(&mut self, index: u32) -> Option<()> {
        let planned = self.k.extensions.planned.as_ref()?;
        let (failover, lag_us, now) = (*planned.failovers.get(index as usize)?, planned.lag_us, self.k.at);
        let roles = *self.k.roles.get(&failover.broker)?;
        let (old, new) = (roles.primary, roles.other?);
        if roles.is_drained || !self.brokers[old as usize].peer.is_followed(now) {
            return None;
        }
        // The reply to a blocked `WAIT` is already decided, so the writes that it confirms must arrive.
        self.follow_until(new, now.saturating_sub(lag_us).max(self.brokers[old as usize].replica.confirmed()));
        self.k.roles.insert(failover.broker, Roles { primary: new, other: Some(old), ..roles });
        let (has_second, second_leaves) = (self.has_second(old), now + failover.second_stays_ms * 1_000);
        let [before, after] = self.brokers.get_disjoint_mut([old as usize, new as usize]).ok()?;
        before.peer.detach(0, now);
        before.peer.detach(1, second_leaves);
        after.disk = before.disk[..after.peer.replayed].to_vec();
        let predecessor = Some((after.peer.info.id, after.peer.offset(0) + 1));
        let info = ReplicationInfo { id: self.k.hosts.next(), predecessor, has_backlog: true, ..Default::default() };
        after.peer = Peer { life: after.life, info, base: after.peer.base, ..Peer::default() };
        if has_second {
            after.peer.attach(1, second_leaves + SYNC_US);
        }
        let for_us = if before.up { failover.for_ms * 1_000 } else { 0 };
        self.change_role(new, false, |_| {});
        self.k.after(for_us, Event::Planned(Step::Demote(old)));
        Some(())
    }

    fn demote(&mut self, server: u32) {
        let Some((primary, _)) = self.pair(server).filter(|(_, other)| *other == server) else { return };
        let host = &mut self.brokers[server as usize];
        if host.is_replica() || host.never_restarts {
            return;
        }
        if host.up && host.announcer.interval_ms > 0 {
            host.say(&mut self.k, Status::Down, host.guid());
        }
        host.disk.clear();
        host.peer = Peer { life: host.life, info: host.peer.info, ..Peer::default() };
        self.change_role(server, true, Broker::discard_data);
        self.connect(primary, server);
    }

    /// Sentinel sends `CLIENT KILL` with each `REPLICAOF`.
    fn change_role(&mut self, server: u32, is_replica: bool, change: impl FnOnce(&mut Broker)) {
        self.kill_clients(server);
        self.with_broker(server, |host, k| {
            host.set_replica(is_replica);
            host.change_data(k, if is_replica { u64::MAX } else { 0 }, change);
            if host.up {
                k.see(Host::Broker(server), What::Up(host.life));
            }
        });
    }
}

impl BrokerHost {
    fn is_replica(&self) -> bool {
        self.model.condition().read_only
    }

    fn set_replica(&mut self, is_replica: bool) {
        self.set_condition(|condition| condition.read_only = is_replica);
        self.announcer.silent = is_replica;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::{ClientId, Out, Value};
    use crate::plan::{BrokerPlan, Extensions, Failover, Pair, Persistence, Plan};

    fn run_until(world: &mut World, ms: u64) {
        world.k.at(ms * 1_000, Event::CloseIdle);
        while world.k.at < ms * 1_000 {
            let event = world.k.next().unwrap();
            world.dispatch(event);
            world.look_at_seen();
        }
    }

    /// The values of some fields of a server's `INFO`.
    fn info(world: &mut World, server: u32, fields: &str) -> String {
        world.follow(server);
        let (host, mut out) = (&mut world.brokers[server as usize], Vec::new());
        host.operate(&mut world.k, &[b"PING"]);
        let at = host.clock(world.k.at);
        host.model.connect(at, ClientId(0), "");
        host.model.execute(at, ClientId(0), &["INFO".into()], &mut out);
        let [Out::Reply(_, Value::Verbatim(text))] = &out[..] else { panic!("{out:?}") };
        let text = std::str::from_utf8(text).unwrap();
        let value = |name| text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).unwrap();
        fields.split(' ').map(value).collect::<Vec<_>>().join(" ")
    }

    /// Redis 7.0 reports the same after `REPLICAOF NO ONE` on one of two replicas, except that its offsets count bytes.
    #[test]
    fn a_replaced_primary_accepts_writes_and_discards_them_at_its_demotion() {
        const FIELDS: &str =
            "role connected_slaves master_repl_offset second_repl_offset repl_backlog_active sync_full";
        let brokers = vec![BrokerPlan { persistence: Persistence::EverySecond, ..BrokerPlan::default() }; 2];
        let world = &mut World::new(Plan { brokers, heal_at_ms: 10_000, ..Plan::default() });
        let pairs = vec![Pair { broker: 0, replica: 1, has_second: true }];
        let failovers = vec![Failover { broker: 0, at_ms: 2_000, second_stays_ms: 1_000, for_ms: 3_000 }];
        let planned = Some(Planned { pairs, failovers, ..Planned::default() });
        world.extend(&Extensions { planned, ..Extensions::default() });

        run_until(world, 100);
        assert_eq!(info(world, 0, FIELDS), "master 0 0 -1 0 0");
        world.brokers[0].operate(&mut world.k, &[b"RPUSH", b"imq:kept", b"1"]);
        run_until(world, 1_000);
        assert_eq!(info(world, 0, FIELDS), "master 2 1 -1 1 2");
        assert_eq!(info(world, 1, FIELDS), "slave 0 1 -1 1 0");

        run_until(world, 2_500);
        world.brokers[0].operate(&mut world.k, &[b"RPUSH", b"imq:lost", b"1"]);
        assert_eq!(info(world, 0, FIELDS), "master 1 2 -1 1 2");
        assert_eq!(info(world, 1, FIELDS), "master 0 1 2 1 0");
        assert_eq!(info(world, 1, "master_replid2"), info(world, 0, "master_replid"));
        assert_eq!(info(world, 0, "master_replid2"), "0".repeat(40));

        run_until(world, 6_000);
        assert_eq!(info(world, 1, FIELDS), "master 2 1 2 1 2");
        assert_eq!(info(world, 0, "role master_replid"), format!("slave {}", info(world, 1, "master_replid")));
        assert_eq!(world.brokers[0].model.db().items().map(|(key, _)| key).collect::<Vec<_>>(), ["imq:kept"]);
    }
}
