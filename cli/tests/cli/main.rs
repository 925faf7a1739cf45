//! The command as people and programs use it, against real servers.

#![allow(clippy::unwrap_used, reason = "a test")]

mod isolation;
mod support;

#[cfg(feature = "http")]
mod acl;
mod announce;
mod bodies;
mod bootstrap;
mod broadcast;
mod calls;
mod capability;
mod cold_start;
mod connect;
mod consume;
mod controls;
#[cfg(feature = "monitoring")]
mod dash;
mod decode;
mod demo;
mod dev;
mod dlq;
mod doctor;
mod drain;
mod drain_on_stop;
mod drained;
mod dry_run;
mod exclusive;
mod failover;
mod foreign;
mod groups;
#[cfg(feature = "http")]
mod http;
mod input;
mod java;
mod jobs;
#[cfg(target_os = "linux")]
mod limits;
mod lists;
mod losses;
mod manual;
mod messages;
mod namespace;
mod no_broadcast;
mod order;
mod outages;
mod partitions;
mod pid_one;
mod pipelining;
mod probes;
#[cfg(feature = "monitoring")]
mod prometheus;
mod rate;
mod replicas;
mod roster;
mod saved;
mod scheduled;
mod schedules;
#[cfg(feature = "monitoring")]
mod scraped;
mod signing;
mod spread;
mod streams;
mod tail;
mod tasks;
mod terminal;
mod tls;
mod unknown;
mod unready;
mod upgrade;
mod usage;
mod watch;
mod workers;
