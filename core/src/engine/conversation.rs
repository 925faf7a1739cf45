//! Conversations: engine tests written as text files, which can be read without knowing Rust.
//!
//! A line that starts with `>` is an input to the engine. The `<` lines after it are the expected outputs: the engine
//! must produce exactly these, in order. A line that starts with `#` is a comment.
//!
//! - Ids are numbered per kind, in order of appearance: brokers `b0`, connections `c0`, operations `o0`, calls `a0`,
//!   subscriptions `s0`, deliveries `d0`, listeners `l0`, message ids `m0`.
//! - A `*` in an expected line matches any text.
//! - `< wait 2s` checks the engine's next deadline. This line is optional.
//! - Times count from the start of the conversation.
//!
//! | Input | Effect |
//! | --- | --- |
//! | `config brokers=A,B seed=2 block=2s …` | Configures the engine; must come first. The default is discovery. |
//! | `at 1.5s` | Sets the clock and calls `handle_timeout`. |
//! | `clock 1.5s` | Sets the clock without calling `handle_timeout`. |
//! | `wait` | Advances the clock to the engine's next deadline and calls `handle_timeout`. |
//! | `warnings` | Shows the warnings and errors since the last such line, other than events. Stalls need `config stalls=shown`. |
//! | `times 256 LINE` | Repeats the input `LINE` 256 times. |
//! | `datagram FROM up A ADDRESS SECONDS` | Delivers an announcement. `A` stands for a GUID that consists of As. |
//! | `destinations ADDRESS…` | Replaces the destinations of an engine configured with `announce=ADDRESS`. |
//! | `password NEW` | Replaces the password of the user `app`. |
//! | `connected c0`, `sent c0 5`, `closed c0 refused` | Reports a socket event. |
//! | `reply c0 +PONG` | Delivers a broker's reply. See [`literal`] for the syntax. |
//! | `handshake c0 run=R store=S client=7` | Reports the connection as open and replies to its whole handshake. |
//! | `send orders "body" key=K once wait=5s replicas=1` | Submits a message. `once` selects at-most-once. |
//! | `call b0 DBSIZE` | Submits a raw command for one broker. |
//! | `cancel o0` | Cancels an operation. |
//! | `subscribe orders billing in_flight=1 partitions=2 retain=acked,100,60s …` | Subscribes a group to a topic. |
//! | `push mail "body" delay=1s once` | Pushes a message to a list queue. |
//! | `pop mail in_flight=2 plain` | Subscribes to a list queue. `plain` selects at-most-once. |
//! | `ask sum "1 2" timeout=5s own` | Calls a service. `own` gives the call its own reply list. |
//! | `serve sum in_flight=2` | Serves a service. |
//! | `send #news "body"` | Publishes to a broadcast channel. The `#` marks the name as a channel. |
//! | `listen #news most=10`, `unlisten l0` | Starts or stops a listener. |
//! | `taken l0 5` | Reports that the application has taken 5 of a listener's messages. |
//! | `started d0` | Reports that a delivery's handler has started. |
//! | `settle d0 done tell` | Settles a delivery. `tell` requests an `Event::Settled`. |
//! | `settle d0 retry after=1s`, `settle d0 reject why`, `settle d0 release` | Settles with another verdict. |
//! | `snooze d0 1s` | Postpones a delivery without using an attempt. |
//! | `settle d0 answer 3` | Replies to a request. |
//! | `unsubscribe s0 5s`, `shutdown 5s` | Ends a subscription or the engine, with this grace period. |
//!
//! The engine's whole contract is checked after every input (see [`super::watched`]). At the end of each file, the
//! engine is shut down and must have completed every request. `FLOTA_BLESS=1` rewrites the expected lines that differ;
//! review the diff afterwards.

mod literal;
mod runner;

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use std::fs;
use std::path::{Path, PathBuf};

use runner::Runner;

/// Defines a test for each named file, and a test that every file is named.
macro_rules! conversations {
    ($($name:ident)*) => {
        $(#[test]
        fn $name() {
            hold(stringify!($name));
        })*

        #[test]
        fn every_conversation_file_is_listed() {
            let named = [$(stringify!($name)),*];
            for entry in fs::read_dir(directory()).expect("the conversations") {
                let path = entry.expect("a file").path();
                let stem = path.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();
                assert!(named.contains(&stem), "{} is not listed in conversations!", path.display());
            }
        }
    };
}

conversations! {
    address_reused
    announce_destinations
    backlog_full
    backoff
    backoff_with_waiting_send
    group_reset_propagates
    rpc_call
    rpc_call_noscript
    rpc_call_large_replies
    rpc_call_broker_lost
    rpc_call_memory_freed
    rpc_call_own_reply_list
    rpc_call_refused
    rpc_call_timeout
    rpc_call_reply_read_refused
    broadcast
    broadcast_broker_returns
    broadcast_duplicates
    broadcast_slow_listener
    broadcast_late_broker
    broadcast_check_noscript
    broadcast_checks_out_of_order
    broadcast_malformed_reply
    broadcast_one_quiet
    broadcast_refused
    broadcast_stalled
    broadcast_checks_overlap
    broadcast_trimmed
    broker_command_not_repeated
    clock_set_back
    claims
    claims_unowned
    claims_after_restart
    cold_start
    store_moved
    store_moved_per_key
    store_moved_unconfirmed
    dead_letter_refused_in_order
    dead_letters
    deadlines
    credit_reallocated
    crowd_refused
    crowd_slow_connection
    crowd_turns
    crowd_wake_ups
    departed_and_closed
    departed_and_empty
    down_up
    down_up_while_parked
    drain
    drain_retry
    cloned_store
    cloned_store_unavailable
    dedupe
    dedupe_released
    dedupe_in_order
    dedupe_connecting
    dedupe_unavailable
    descriptors_exhausted
    idle_topics
    drained_and_stopped
    drained_and_returned
    draining
    draining_stale_registration
    stream_recreated_with_lower_ids
    expired
    expired_in_ordering_queue
    expired_awaiting_registration
    exclusive
    exclusive_lease_expired
    exclusive_new_store
    exclusive_new_store_lease_expired
    exclusive_read_after_lease_expiry
    exclusive_server_lost_leases
    exclusive_zero_max_deliveries
    exclusive_refused
    exclusive_slow_answer
    exclusive_leave_before_registered
    exclusive_stopped
    exclusive_trimmed
    unlimited_timeouts
    released_in_order
    released_marks
    list_lease_renewed_clock_back
    list_without_run_id
    lost_claim_in_order
    order_by_key
    wrongtype_and_restart
    wrongtype_of_the_topic
    wrongtype_while_unavailable
    retry_in_place
    send_connection_lost
    send_ambiguous_at_deadline
    topic_grown
    topic_grown_for_consumers
    handshake
    handshake_cluster
    handshake_old_server
    handshake_refused
    login_renewed
    handshake_renamed
    idle_timeout
    unblock_overtakes_read
    unblock_refused
    keys_departed
    keys_move
    keys_parked
    keys_split
    keys_strict
    keys_wait
    kill_refused
    list_adopted
    list_arbitrary_moved_count
    list_released
    list_cloned_store
    list_cloned_store_departed
    list_delayed
    list_draining
    list_expired_leases
    list_follower
    list_lost_read
    list_moved
    list_moved_unseen
    list_late_store_id
    list_store_replaced
    list_legacy_clients
    list_plain
    list_plain_lost
    list_plain_closed
    list_plain_closed_elsewhere
    list_plain_forgotten
    list_lease_renewed
    list_push
    list_scan_turn
    list_take
    list_keyspace_notification
    list_two_addresses
    lost_read_during_recovery
    lost_claim
    lost_read
    lost_read_and_commands
    replicated
    replicated_absent
    replicated_elsewhere
    replicated_pipeline
    replicated_reconnect
    replicated_refused
    replicated_scheduled
    replicated_shutdown
    replicated_timeout
    restarted_reader
    memory_full
    memory_full_and_back
    memory_full_reorders
    script_text_once
    memory_full_while_refusing
    memory_probe_lost
    memory_reclaimed
    malformed_reply
    new_guid
    new_guid_without_info
    new_guid_while_refusing
    zero_timeouts
    send_with_zero_wait
    nogroup
    nogroup_after_flush
    noscript
    debounce_repeated
    old_guid
    store_replaced
    wrongtype
    wrongtype_everywhere
    overdue_handler
    partitions
    partitions_differ
    paused
    paused_at_start
    pipeline_full
    poison
    read_deadline
    promotion
    promotion_at_start
    promotion_chain
    promotion_without_info
    readonly
    resend_bounded
    resend_after_unseen_promotion
    idle_consumers_removed
    recovery_refused
    refused_after_ambiguous_send
    refused_reads
    broker_refuses_writes
    registry
    renewal
    retention
    retention_quiet
    retention_sender
    retry
    retry_elsewhere
    retry_last
    retry_memory_full
    retry_memory_full_elsewhere
    retry_memory_full_due
    retry_orphan
    retry_stream_gone
    data_loss_warnings
    round_robin
    scarce_credit
    scarce_credit_backlog
    scheduled
    scheduled_elsewhere scheduled_idle
    serve
    serve_answer_too_large
    serve_checks
    serve_released
    serve_lost
    serve_lost_refused
    serve_memory_full
    serve_minutes
    serve_stop
    serve_invalid_reply_to
    serve_without_run_id
    shutdown
    shutdown_unanswered
    shutdown_with_work
    silent_connections
    slow_upload
    start_after_own_sends
    stop_after_grace
    stop_overdue
    snooze
    stop_of_a_stream
    stop_unanswered
    stop_unconnected
    stop_within_grace
    subscribe
    poison_suspects
    poison_suspects_lost_claim
    poison_suspects_in_lost_read
    poison_suspects_of_two_brokers
    poison_suspects_of_two_pages
    read_limit
    trim
    unblocked
    verdict_ignored
}

fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("src/engine/conversations")
}

/// An input line and its expected outputs.
struct Turn {
    /// The comments and empty lines before the input.
    before: Vec<String>,
    said: String,
    expected: Vec<String>,
}

fn hold(name: &str) {
    let path = directory().join(format!("{name}.txt"));
    let text = fs::read_to_string(&path).expect("a conversation");
    let (mut turns, tail) = parse(&text);
    let bless = std::env::var_os("FLOTA_BLESS").is_some();
    let mut runner = Runner::default();
    let mut before = String::new();
    for turn in &mut turns {
        before += &format!("> {}\n", turn.said);
        // If the engine panics, the position in the file is more useful than the backtrace.
        std::println!("> {}", turn.said);
        let actual = runner.say(&turn.said);
        for line in &actual {
            std::println!("< {line}");
        }
        let waits = format!("wait {}", runner.wait());
        match difference(&turn.expected, &actual, &waits) {
            None => {}
            Some(_) if bless => turn.expected = blessed(&turn.expected, &actual, &waits),
            Some((expected, found)) => panic!(
                "\n{}\n{before}\n  expected: {expected}\n  actual:   {found}\n\nthe whole answer:\n{}\n(waits until {})\n",
                path.display(),
                actual.iter().fold(String::new(), |all, line| all + "< " + line + "\n"),
                runner.wait(),
            ),
        }
        for line in &turn.expected {
            before += &format!("< {line}\n");
        }
    }
    if bless {
        let mut text = String::new();
        for turn in turns {
            turn.before.iter().for_each(|line| text += &format!("{line}\n"));
            text += &format!("> {}\n", turn.said);
            turn.expected.iter().for_each(|line| text += &format!("< {line}\n"));
        }
        tail.iter().for_each(|line| text += &format!("{line}\n"));
        fs::write(path, text).expect("a writable conversation");
    }
    runner.finish();
}

fn parse(text: &str) -> (Vec<Turn>, Vec<String>) {
    let mut turns: Vec<Turn> = Vec::new();
    let mut before = Vec::new();
    for line in text.lines() {
        if let Some(said) = line.strip_prefix("> ") {
            turns.push(Turn { before: core::mem::take(&mut before), said: said.trim().into(), expected: Vec::new() });
        } else if let Some(expected) = line.strip_prefix("< ") {
            assert!(before.is_empty(), "a remark between an input and its answer: {line}");
            turns.last_mut().expect("an input before the first answer").expected.push(expected.trim().into());
        } else {
            assert!(line.is_empty() || line.starts_with('#'), "neither said, answered nor a remark: {line}");
            before.push(line.to_string());
        }
    }
    (turns, before)
}

/// The first mismatch, as the expected line and the actual line.
fn difference(expected: &[String], actual: &[String], waits: &str) -> Option<(String, String)> {
    let mut actual = actual.iter();
    for line in expected {
        let found = if line.starts_with("wait ") { Some(waits) } else { actual.next().map(String::as_str) };
        let found = found.unwrap_or("nothing more");
        if !matches(line, found) {
            return Some((line.clone(), found.into()));
        }
    }
    actual.next().map(|more| ("nothing more".into(), more.clone()))
}

fn blessed(expected: &[String], actual: &[String], waits: &str) -> Vec<String> {
    let old = |line: &String| expected.iter().find(|old| matches(old, line)).unwrap_or(line).clone();
    let mut lines: Vec<String> = actual.iter().map(old).collect();
    if expected.iter().any(|line| line.starts_with("wait ")) {
        lines.push(old(&waits.to_string()));
    }
    lines
}

/// Whether `found` matches `expected`, in which `*` matches any text.
fn matches(expected: &str, found: &str) -> bool {
    match expected.split_once('*') {
        None => expected == found,
        Some((start, rest)) => found.strip_prefix(start).is_some_and(|found| {
            (0..=found.len()).filter(|at| found.is_char_boundary(*at)).any(|at| matches(rest, &found[at..]))
        }),
    }
}

#[test]
fn a_star_matches_any_text() {
    assert!(matches("a * c *", "a b c d"));
    assert!(matches("*", ""));
    assert!(!matches("a * c", "a b d"));
    assert!(!matches("a", "ab"));
}

#[test]
fn a_mismatch_is_found_wherever_it_is() {
    let lines = |text: &str| text.split(' ').map(String::from).collect::<Vec<_>>();
    let waits = "wait 1s";
    assert_eq!(difference(&lines("a b"), &lines("a b"), waits), None);
    assert_eq!(difference(&lines("a c"), &lines("a b"), waits), Some(("c".into(), "b".into())));
    assert_eq!(difference(&lines("a b"), &lines("a"), waits), Some(("b".into(), "nothing more".into())));
    assert_eq!(difference(&lines("a"), &lines("a b"), waits), Some(("nothing more".into(), "b".into())));
    assert_eq!(difference(&["wait 2s".into()], &[], waits), Some(("wait 2s".into(), "wait 1s".into())));
}
