//! The forms in which ordinary clients write requests, and their usual mistakes.

use super::*;

fn headers(redis: &Redis) -> Value {
    at(redis, &["consume", "t", "-g", "g", "--max=1", "--json"], b"").succeeded().json()[0]["headers"].clone()
}

#[test]
fn a_batch_may_have_any_marked_encoding_framing_and_a_half_closed_connection() {
    require_redis!();
    let redis = Redis::start();
    let gateway = Gateway::start(&redis.address(), &[]);
    let text = "\u{feff}[{\"body\": \"ü\", \"key\": null}]\r\n";
    let wide = [u16::to_le_bytes, u16::to_be_bytes].map(|unit| text.encode_utf16().flat_map(unit).collect::<Vec<_>>());
    for body in [text.as_bytes(), &wide[0], &wide[1]] {
        let length = body.len();
        for (start, end) in [
            (format!("/topics/t/batch/ HTTP/1.0\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n"), ""),
            (format!("http://localhost/topics/t/batch HTTP/1.1\nhost:localhost\ncontent-length:{length}\n\n"), ""),
            (
                format!(
                    "/topics/t/batch HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n{length:x}\r\n"
                ),
                "\r\n0\r\n\r\n",
            ),
        ] {
            let mut stream = TcpStream::connect(&gateway.address).unwrap();
            stream.write_all(&[b"POST ", start.as_bytes(), body, end.as_bytes()].concat()).unwrap();
            stream.shutdown(Shutdown::Write).unwrap();
            assert_eq!(response(&stream).status(), 200, "{start}");
        }
    }
    assert_eq!(at(&redis, &["consume", "t", "-g", "g", "--max=9"], b"").succeeded().text(), "ü\n".repeat(9));
}

#[test]
fn a_trace_state_is_joined_and_a_batch_does_not_multiply_a_long_one() {
    require_redis!();
    let redis = Redis::start();
    let gateway = Gateway::start(&redis.address(), &[]);
    let long = "x".repeat(50_000);
    let state = [TRACE, "tracestate: a=1", &format!("tracestate: long={long}"), "tracestate: b=2"];
    assert_eq!(gateway.post("/topics/t", &state, b"").header("flota-warning"), None);
    assert_eq!(headers(&redis)["tracestate"], format!("a=1,long={long},b=2"));
    let batch = |headers: &[&str]| gateway.post("/topics/t/batch", headers, br#"[{"body": ""}]"#);
    assert!(batch(&state).header("flota-warning").unwrap().contains("shortened"));
    assert_eq!(headers(&redis)["tracestate"], "a=1,b=2");
    for header in [
        format!("{}-{long}", TRACE.replace(" 00", " 01")),
        format!("Flota-Header-tracestate: {}", "a=1,".repeat(9_000)),
    ] {
        assert_eq!(batch(&[&header]).status(), 200);
        assert!(headers(&redis).to_string().len() < 600);
    }
}

#[test]
fn likely_mistakes_are_accepted_with_a_warning_that_is_logged_once() {
    require_redis!();
    let redis = Redis::start();
    let gateway = Gateway::start(&redis.address(), &[]);
    for (path, header, warning) in [
        ("/topics/t", "X-Flota-Delay: 1h", "are ignored"),
        ("/topics/t", "Flota_Key: a", "are ignored"),
        ("/topics/t", "Flota-Delay: 1798788600", "Unix time"),
        ("/topics/t", "Flota-Expires: 1798788600", "Unix time"),
        ("/topics/t/batch", "A: b", "Unix time"),
    ] {
        let response = gateway.post(path, &[header], br#"[{"body": "", "delay": 1798788600}]"#);
        assert!(
            response.status() == 200 && response.header("flota-warning").unwrap().contains(warning),
            "{response:?}"
        );
    }
    let form = gateway.post("/topics/t", &["Content-Type: application/x-www-form-urlencoded"], b"{}");
    assert!(form.header("flota-warning").unwrap().contains("as a form"));
    let text = gateway.post("/topics/t", &["Content-Type: text/plain;charset=UTF-8"], b"{}");
    assert!(text.header("flota-warning").unwrap().contains("as text"));
    assert_eq!(stored(&redis), 5);
    gateway.process.signal("TERM");
    assert_eq!(gateway.process.ended().succeeded().err.matches("http_mismatch").count(), 4);
}
