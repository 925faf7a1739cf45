//! `--post` and `flota gateway`. `.ci/http` tests the example workers, HTTPS and the OpenAPI file.

mod application;
mod gateway;
mod losses;
mod outages;
mod post;
mod wire;

use serde_json::Value;

use crate::support::{Redis, Running, Said, run};

fn at(redis: &Redis, args: &[&str], input: &[u8]) -> Said {
    run(&[args, &["--broker", &redis.address()]].concat(), input)
}

/// Sends one message to the topic `t` for each line.
fn send(redis: &Redis, lines: &str) {
    at(redis, &["send", "t"], lines.as_bytes()).succeeded();
}

/// Starts a consumer of the topic `t`.
fn consume(redis: &Redis, url: &str, flags: &[&str]) -> Running {
    Running::start(
        &[&["consume", "t", "-g", "g", "--json", "--post", url, "--broker", &redis.address()], flags].concat(),
    )
}

fn dead_letters(redis: &Redis) -> Vec<Value> {
    at(redis, &["dlq", "list", "t", "--json"], b"").succeeded().json()
}
