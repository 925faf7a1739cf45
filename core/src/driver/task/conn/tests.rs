#![allow(clippy::unwrap_used, reason = "a test")]

use alloc::vec;
use alloc::vec::Vec;
use core::task::{Context, Poll};
use std::io;

use bytes::Bytes;

use super::{BUSY, Conn, Dialled, LARGE, Next, READ, WINDOW};
use crate::command::Command;
use crate::driver::net::Net;
use crate::driver::testing::fake::{FakeNet, FakeStream, Wakes};
use crate::id::{ConnId, Id};
use crate::output::ClosedReason;
use crate::reply::Reply;
use crate::time::Mono;

fn open() -> (Conn<FakeNet>, FakeStream) {
    let mut world = FakeNet::new();
    let dial = world.dial(&"10.0.0.1:6379".parse().unwrap());
    let mut connection = Conn::new(ConnId::from_parts(0, 0), dial, None);
    let (_, waker) = Wakes::new();
    assert_eq!(connection.poll_dial(&mut Context::from_waker(&waker)), Poll::Ready(Ok(Dialled::Open)));
    (connection, world.wires().remove(0))
}

/// A command whose only argument is this long; on the wire it is a little longer.
fn command(length: usize) -> Command {
    Command::Raw(vec![Bytes::from(vec![b'x'; length])].into())
}

/// Writes; returns how many commands were accepted, one entry for each report.
fn write(connection: &mut Conn<FakeNet>) -> Vec<u64> {
    let (_, waker) = Wakes::new();
    let mut sent = Vec::new();
    connection.write(&mut Context::from_waker(&waker), |commands| sent.push(commands));
    sent
}

/// So many commands have left, and are to be answered.
fn ask(connection: &mut Conn<FakeNet>, commands: u64) {
    (0..commands).for_each(|_| connection.send(Command::Ping));
    assert_eq!(write(connection), [commands]);
}

fn read(connection: &mut Conn<FakeNet>, spare: &mut Vec<u8>) -> (Vec<Reply>, Next) {
    let (_, waker) = Wakes::new();
    let mut replies = Vec::new();
    let next = connection.read(&mut Context::from_waker(&waker), spare, |reply| replies.push(reply));
    (replies, next)
}

fn replies(connection: &mut Conn<FakeNet>) -> (Vec<Reply>, Next) {
    read(connection, &mut Vec::new())
}

#[test]
fn a_command_counts_as_sent_when_its_last_byte_is_accepted() {
    let (mut connection, wire) = open();
    connection.send(Command::Ping);
    connection.send(Command::Ping);
    let one = "*1\r\n$4\r\nPING\r\n".len();
    wire.ends().write_limits.extend([one - 1, 1, 3]);
    wire.ends().blocked = true;
    assert_eq!(write(&mut connection), [1], "a part of a small command is no sign of life");
    assert_eq!(write(&mut connection), [0_u64; 0]);
    wire.unblock();
    assert_eq!(write(&mut connection), [1]);
    assert!(!connection.has_output());
    assert_eq!(wire.ends().written.concat(), b"*1\r\n$4\r\nPING\r\n*1\r\n$4\r\nPING\r\n");
}

#[test]
fn each_part_of_a_large_command_is_a_sign_of_life() {
    let (mut connection, wire) = open();
    connection.send(command(LARGE));
    wire.ends().write_limits.extend([1, 100]);
    wire.ends().blocked = true;
    assert_eq!(write(&mut connection), [0, 0]);
    wire.unblock();
    assert_eq!(write(&mut connection), [1]);
}

#[test]
fn a_blocked_flush_is_retried() {
    let (mut connection, wire) = open();
    connection.send(Command::Ping);
    wire.ends().flush_blocked = true;
    assert_eq!(write(&mut connection), [1]);
    assert!(connection.has_output(), "it may still be in the layer");
    wire.ends().flush_blocked = false;
    assert_eq!(write(&mut connection), [0_u64; 0]);
    assert!(!connection.has_output());
}

#[test]
fn queued_commands_are_sent_in_one_write() {
    let (mut connection, wire) = open();
    (0..100).for_each(|_| connection.send(Command::Ping));
    assert_eq!(write(&mut connection), [100]);
    assert_eq!(wire.ends().written.len(), 1);
}

#[test]
fn the_window_closes_at_its_size_and_opens_when_a_quarter_is_answered() {
    let (mut connection, wire) = open();
    let size = encoded(command(1_000));
    let fit = WINDOW.div_ceil(size);
    (0..2 * fit).for_each(|_| connection.send(command(1_000)));
    assert_eq!(write(&mut connection), [fit as u64]);
    assert!(wire.ends().written.concat().len() < WINDOW + size);
    assert!(!connection.has_output());

    let beyond = fit * size - WINDOW;
    let quarter = (WINDOW / 4 + beyond).div_ceil(size);
    wire.reply("+OK\r\n".repeat(quarter - 1));
    assert_eq!(replies(&mut connection).0.len(), quarter - 1);
    assert!(!connection.has_output(), "less than a quarter is free");
    wire.reply("+OK\r\n");
    assert_eq!(replies(&mut connection).0.len(), 1);
    assert!(connection.has_output());
    assert_eq!(write(&mut connection), [quarter as u64]);
}

#[test]
fn a_distant_server_gets_more_commands_per_round_trip() {
    let (mut connection, wire) = open();
    let mut round_trip = |commands: usize| {
        (0..commands).for_each(|_| connection.send(command(1_000)));
        let written = write(&mut connection).iter().sum::<u64>() as usize;
        connection.on_written(Mono(0));
        wire.reply("+OK\r\n".repeat(written));
        assert_eq!(replies(&mut connection).0.len(), written);
        connection.on_read(Mono(1_000));
        written
    };
    let fit = WINDOW.div_ceil(encoded(command(1_000)));
    assert_eq!([1, 1_000, 0].map(&mut round_trip), [1, fit, 4 * fit]);
}

#[test]
fn batching_holds_commands_while_the_broker_is_busy() {
    let (mut connection, wire) = open();
    connection.set_batching(true);
    ask(&mut connection, BUSY as u64 - 1);
    ask(&mut connection, 30);
    (0..5).for_each(|_| connection.send(Command::Ping));
    assert!(!connection.has_output());
    assert_eq!(write(&mut connection), [0_u64; 0], "the server is busy");
    wire.reply(b"+PONG\r\n".repeat(29));
    assert_eq!(replies(&mut connection).0.len(), 29);
    assert!(!connection.has_output(), "{BUSY} are unanswered");
    connection.send(Command::Ping);
    wire.reply(b"+PONG\r\n");
    replies(&mut connection);
    assert!(connection.has_output());
    assert_eq!(write(&mut connection), [6]);
    connection.send(Command::Ping);
    assert!(!connection.has_output());
    connection.set_batching(false);
    assert_eq!(write(&mut connection), [1]);
}

#[test]
fn nothing_follows_a_command_larger_than_the_window_until_it_is_answered() {
    let (mut connection, wire) = open();
    connection.send(Command::Ping);
    connection.send(command(2 * WINDOW));
    connection.send(Command::Ping);
    assert_eq!(write(&mut connection), [2]);
    wire.reply("+OK\r\n");
    replies(&mut connection);
    assert!(!connection.has_output());
    wire.reply("+OK\r\n");
    replies(&mut connection);
    assert_eq!(write(&mut connection), [1]);
    assert_eq!(wire.commands().len(), 3);
}

#[test]
fn a_push_does_not_count_as_a_reply() {
    let (mut connection, wire) = open();
    connection.send(command(WINDOW));
    connection.send(Command::Ping);
    assert_eq!(write(&mut connection), [1]);
    wire.reply(">2\r\n+invalidate\r\n_\r\n");
    assert!(replies(&mut connection).0[0].is_push());
    assert!(!connection.has_output(), "the window opened for a push");
}

#[test]
fn a_reply_may_come_in_any_pieces() {
    let reply = "*2\r\n$3\r\nabc\r\n:-5\r\n";
    for cut in 1..reply.len() {
        let (mut connection, wire) = open();
        let mut spare = Vec::new();
        ask(&mut connection, 1);
        wire.reply(&reply[..cut]);
        assert_eq!(read(&mut connection, &mut spare), (vec![], Next::Again), "{cut}");
        wire.reply(&reply[cut..]);
        let (found, _) = read(&mut connection, &mut spare);
        assert_eq!(found.len(), 1, "{cut}");
        assert!(spare.capacity() >= READ, "the buffer is given back");
    }
}

#[test]
fn a_short_read_ends_the_round_and_the_next_arms_the_waker() {
    let (mut connection, wire) = open();
    ask(&mut connection, 1);
    wire.reply("+OK\r\n");
    assert_eq!(replies(&mut connection).1, Next::Again);
    assert_eq!(wire.ends().reads, 1);
    assert_eq!(replies(&mut connection).1, Next::Wait);
}

#[test]
fn a_flood_of_pushes_does_not_prolong_the_read_round() {
    let (mut connection, wire) = open();
    // Pushes answer nothing, so there can be any number of them.
    let chunk = ">1\r\n:1\r\n".repeat(READ / 8);
    (0..100).for_each(|_| wire.reply(&chunk));
    let (found, next) = replies(&mut connection);
    assert_eq!(next, Next::Again);
    assert!(found.len() < 100 * READ / 8);
}

#[test]
fn a_reply_before_its_command_is_written_is_a_protocol_error() {
    let (mut connection, wire) = open();
    connection.send(Command::Ping);
    wire.ends().write_limits.push_back(3);
    wire.ends().blocked = true;
    assert_eq!(write(&mut connection), [0_u64; 0]);
    wire.reply("+PONG\r\n");
    let (found, next) = replies(&mut connection);
    assert!(found.is_empty() && matches!(next, Next::Closed(why) if why.reason == ClosedReason::Protocol));
}

#[test]
fn a_clean_eof_is_distinguished_from_a_truncated_reply() {
    let closed = |said: &str| {
        let (mut connection, wire) = open();
        ask(&mut connection, 1);
        wire.reply(said);
        wire.end();
        let mut spare = Vec::new();
        assert_eq!(read(&mut connection, &mut spare).1, Next::Again);
        match read(&mut connection, &mut spare).1 {
            Next::Closed(why) => (why.reason, why.detail),
            other => panic!("{other:?}"),
        }
    };
    let (reason, whole) = closed("+OK\r\n");
    assert_eq!(reason, ClosedReason::Eof);
    let (_, cut) = closed("$5\r\nab");
    assert_ne!(whole, cut);
}

#[test]
fn invalid_resp_closes_the_connection_after_the_valid_replies() {
    let (mut connection, wire) = open();
    connection.send(Command::Ping);
    write(&mut connection);
    wire.reply("+OK\r\nHTTP/1.1 400\r\n");
    let (found, next) = replies(&mut connection);
    assert_eq!(found, [Reply::status("OK")]);
    assert!(matches!(next, Next::Closed(why) if why.reason == ClosedReason::Protocol));
}

#[test]
fn a_servers_final_error_is_read_although_the_write_failed() {
    let (mut connection, wire) = open();
    connection.send(Command::Ping);
    wire.ends().write_error = Some(io::ErrorKind::BrokenPipe);
    wire.reply("-ERR max number of clients reached\r\n");
    assert_eq!(write(&mut connection), [0_u64; 0]);
    assert!(connection.is_broken() && !connection.has_output());
    let mut spare = Vec::new();
    let (found, next) = read(&mut connection, &mut spare);
    assert_eq!((found.len(), next), (1, Next::Again));
    assert!(matches!(read(&mut connection, &mut spare).1, Next::Closed(why) if why.reason == ClosedReason::Io));
}

#[test]
fn a_failed_dial_reports_its_reason() {
    let mut world = FakeNet::new();
    world.state().refuse = Some(io::ErrorKind::ConnectionRefused);
    let dial = world.dial(&"10.0.0.1:6379".parse().unwrap());
    let mut connection: Conn<FakeNet> = Conn::new(ConnId::from_parts(0, 0), dial, None);
    let (_, waker) = Wakes::new();
    match connection.poll_dial(&mut Context::from_waker(&waker)) {
        Poll::Ready(Err(why)) => assert_eq!(why.reason, ClosedReason::Refused),
        other => panic!("{other:?}"),
    }
}

fn encoded(command: Command) -> usize {
    let (mut connection, wire) = open();
    connection.send(command);
    write(&mut connection);
    let written = wire.ends().written.concat();
    written.len()
}
