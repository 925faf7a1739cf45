//! Services: called from a shell, and served by one.

use crate::support::{Redis, Running, eventually, require_redis, run};

#[test]
fn serve_replies_to_calls_with_the_output_of_its_command() {
    require_redis!();
    let redis = Redis::start();
    let at = redis.address();
    let exec = r#"read line; [ "$line" = no ] && { echo "not that" >&2; exit 3; }; echo "$FLOTA_SERVICE: $line""#;
    let server = Running::start(&["serve", "shop", "--broker", &at, "--exec", exec]);
    let call = |args: &[&str], input: &[u8]| {
        run(&[&["call", "shop", "--timeout", "1m", "--broker", &at], args].concat(), input)
    };
    assert_eq!(call(&["4 apples"], b"").succeeded().text(), "shop: 4 apples\n");
    assert_eq!(call(&[], "5 Äpfel\n".as_bytes()).succeeded().text(), "shop: 5 Äpfel\n");

    let answer = call(&["6 pears", "--json"], b"").succeeded().json().remove(0);
    assert_eq!(answer["body"], "shop: 6 pears");
    assert!(answer["server"].is_string() && answer["think_ms"].is_number(), "{answer}");

    let failed = call(&["no"], b"");
    assert_eq!(failed.code(), 1);
    assert!(failed.err.contains("exit status 3: not that"), "{}", failed.err);
    server.signal("TERM");
    server.ended().succeeded();
}

#[test]
fn an_unanswered_call_fails_with_no_answer_and_a_hint() {
    require_redis!();
    let redis = Redis::start();
    // The timeout includes the time to connect.
    let said = run(&["call", "nobody", "x", "--timeout", "3", "--json", "--broker", &redis.address()], b"");
    assert_eq!(said.code(), 1);
    assert!(said.err.contains(r#""code":"no_answer""#) && said.err.contains("flota serve nobody"), "{}", said.err);
    let said = run(&["call", "no name", "x", "--broker", &redis.address()], b"");
    assert_eq!(said.code(), 2, "{}", said.err);
}

#[test]
fn calls_carry_binary_data_and_headers() {
    require_redis!();
    let redis = Redis::start();
    let at = redis.address();
    let _server = Running::start(&["serve", "s", "--broker", &at, "--exec", r#"printf %s "$FLOTA_HEADER_A_B"; cat"#]);
    let call = |args: &[&str], input: &[u8]| {
        run(&[&["call", "s", "--timeout", "1m", "--broker", &at], args].concat(), input).succeeded()
    };
    assert_eq!(call(&["--header", "a-b=ä"], b"\xff\0\n").out, b"\xc3\xa4\xff\0\n");
    assert_eq!(call(&["--json"], b"\xff\0").json()[0]["body"]["base64"], "/wA=");
    assert_eq!(call(&[], b"\xff\xfea\0").out, b"a\n");
    assert_eq!(call(&["--raw"], b"\xff\xfea\0").out, b"\xff\xfea\0");
    assert_eq!(call(&["--raw", "text"], b"").out, b"text");
}

#[test]
fn a_terminated_call_does_not_exit_with_success() {
    require_redis!();
    let redis = Redis::start();
    let call = Running::start(&["call", "s", "x", "--timeout", "10m", "--broker", &redis.address()]);
    eventually(|| redis.ask(&["KEYS", "req:s:*"]).len(), |lists| *lists > 0);
    call.signal("TERM");
    assert_eq!(call.ended().code(), 130);
}
