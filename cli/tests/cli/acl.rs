//! Every command works with both users of `docs/managed-servers.md`, and with the further permissions that the page names.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use crate::support::{Redis, Running, eventually, flota, require_redis, run};

const MANUAL: &str = include_str!("../../../docs/managed-servers.md");
const SCRIPT: &str = include_str!("acl.txt");
/// These use no server, or start their own.
const WITHOUT_LOGIN: [&str; 5] = ["completion", "decode", "demo", "dev", "help"];
/// The commands that Flota tries although it works without them.
const OPTIONAL: [&str; 6] = ["client", "config", "info", "script", "select", "wait"];
/// A drain that may not close the producers' connections waits for them without output.
const SILENCE: Duration = Duration::from_secs(60);

#[test]
fn every_command_works_with_the_usual_restricted_user() {
    require_redis!();
    run_script(1);
}

#[test]
fn every_command_works_with_the_user_that_has_the_fewest_permissions() {
    require_redis!();
    run_script(2);
}

#[test]
fn the_script_has_every_command_that_logs_in() {
    for command in subcommands(&[]).iter().filter(|command| !WITHOUT_LOGIN.contains(&command.as_str())) {
        let nested = subcommands(&[command]).into_iter().filter(|name| name != "help");
        for name in nested.map(|name| format!("{command} {name}")).chain([command.clone()]) {
            let runs_it = |line: &str| line.trim_start_matches("until ").starts_with(&format!("{name} "));
            assert!(SCRIPT.lines().any(|line| line == name || runs_it(line)), "acl.txt omits `flota {name}`");
        }
    }
}

fn subcommands(command: &[&str]) -> Vec<String> {
    let help = run(&[command, &["-h"]].concat(), b"").succeeded().text();
    let list = help.lines().skip_while(|line| *line != "Commands:").skip(1).take_while(|line| !line.is_empty());
    let names = list.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    names.filter(|name| !name.is_empty()).map(String::from).collect()
}

/// Runs the script as the user that comes at this place on the page, counted from 1.
fn run_script(user: usize) {
    let servers = Redis::several(2, &[]);
    let rules = MANUAL.split("ACL SETUSER flota on >PASSWORD").nth(user).unwrap().split("```").next().unwrap();
    allow(&servers, rules);
    let (mut id, mut running) = (String::new(), Vec::<Running>::new());
    for line in SCRIPT.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        println!("{line}");
        let line = line.replace("$a", &servers[0].address()).replace("$b", &servers[1].address()).replace("$id", &id);
        if line == "stop" {
            running.iter().for_each(|command| command.signal("TERM"));
            running.drain(..).for_each(|command| drop(command.ended_after(SILENCE).succeeded()));
        } else if let Some(rule) = line.strip_prefix("allow ") {
            assert!(MANUAL.contains(&format!("`{rule}`")), "the manual does not name {rule}");
            // A server refuses a key pattern for a user that has all keys.
            if !(rule.starts_with('~') && rules.contains("~* ")) {
                allow(&servers, rule);
            }
        } else if let Some(line) = line.strip_prefix("until ") {
            eventually(|| Running::of(as_user(&servers, line)).ended().code(), |code| *code == 0);
        } else if let Some((line, started)) = line.split_once(" &") {
            let command = Running::of(as_user(&servers, line));
            match started.trim() {
                "" => {}
                "json" => drop(command.until(|_| true)),
                text => drop(command.until_said(text)),
            }
            running.push(command);
        } else {
            let said = Running::of(as_user(&servers, &line)).ended_after(SILENCE).succeeded();
            if line.ends_with("--print-ids") {
                id = said.text().trim().into();
            }
        }
        assert_eq!(refused(&servers), BTreeSet::new(), "{line}");
    }
}

fn allow(servers: &[Redis], rules: &str) {
    let command: Vec<&str> = "ACL SETUSER flota on >secret".split(' ').chain(rules.split_whitespace()).collect();
    servers.iter().for_each(|server| assert_eq!(server.ask(&command), ["OK"]));
}

fn as_user(servers: &[Redis], line: &str) -> Command {
    let mut command = flota(&line.split(' ').collect::<Vec<_>>());
    if !line.starts_with("announce ") {
        command.env("FLOTA_BROKERS", servers.iter().map(Redis::address).collect::<Vec<_>>().join(","));
    }
    command.env("FLOTA_USER", "flota").env("FLOTA_PASSWORD", "secret");
    command
}

/// The keys, channels and commands that the servers have denied, other than the optional commands.
fn refused(servers: &[Redis]) -> BTreeSet<String> {
    let log: Vec<String> = servers.iter().flat_map(|server| server.ask(&["ACL", "LOG", "128"])).collect();
    let objects = log.windows(2).filter(|pair| pair[0] == "object").map(|pair| pair[1].clone());
    objects.filter(|object| !OPTIONAL.contains(&object.split('|').next().unwrap())).collect()
}
