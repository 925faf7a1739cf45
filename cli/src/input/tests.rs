use super::*;

/// The lines of `input` under a limit of 8 bytes; `!` stands for an oversized line. The input arrives byte by byte.
fn lines(input: &[u8], raw: bool) -> Vec<String> {
    let text = |(at, line): (usize, Result<Line, Failure>)| {
        let line = line.unwrap();
        assert_eq!(line.number, at as u64 + 1);
        line.bytes.map_or("!".into(), |bytes| String::from_utf8_lossy(&bytes).into_owned())
    };
    Lines::new(BufReader::with_capacity(1, input), 8, raw).enumerate().map(text).collect()
}

#[test]
fn a_leading_bom_and_the_cr_of_crlf_are_dropped_unless_raw() {
    let input = "\u{feff}a\r\n\r\nb\rc\r\r\n\u{feff}d\ne\r".as_bytes();
    assert_eq!(lines(input, false), ["a", "", "b\rc\r", "\u{feff}d", "e\r"]);
    assert_eq!(lines(input, true), ["\u{feff}a\r", "\r", "b\rc\r\r", "\u{feff}d", "e\r"]);
    assert!(lines(BOM, false).is_empty() && lines(b"", false).is_empty());
}

#[test]
fn the_limit_applies_to_the_line_without_bom_and_line_end() {
    assert_eq!(lines("\u{feff}12345678\r\n12345678".as_bytes(), false), ["12345678", "12345678"]);
    assert_eq!(lines(b"12345678\r\n", true), ["!"]);
    for length in 9..32 {
        let long = "x".repeat(length);
        assert_eq!(
            lines(format!("\u{feff}{long}\r\na\n{long}\nb\n{long}").as_bytes(), false),
            ["!", "a", "!", "b", "!"]
        );
    }
}

#[test]
fn endless_input_is_refused() {
    let mut lines = Lines::new(BufReader::new(b"a\n".chain(io::repeat(0))), 8, false);
    assert!(lines.next().unwrap().is_ok());
    assert!(lines.next().unwrap().unwrap_err().in_one_line().starts_with("line 2 is larger than 8 bytes"));
    assert!(lines.next().is_none());
    assert!(all(io::repeat(0), 8).is_err());
    assert_eq!(all(&b"1234567\n"[..], 8).unwrap(), b"1234567\n");
}

#[test]
fn utf16_and_utf32_are_converted_unless_raw() {
    for input in [&b"\xff\xfea\0"[..], b"\xfe\xff\0a", b"\xff\xfe\0\0a\0\0\0"] {
        assert_eq!(lines(input, false), ["a"]);
        assert_eq!(Lines::new(input, 8, true).next().unwrap().unwrap().bytes.unwrap(), input);
    }
    // U+010A has the byte of a line feed.
    assert_eq!(lines(b"\xff\xfe\x0a\x01\r\0\n\0b\0", false), ["\u{10a}", "b"]);
    assert!(command_from_line(2).starts_with("iconv -f UTF-"));
    let cut = Lines::new(&b"\xff\xfea\0b"[..], 8, false).next().unwrap();
    assert!(cut.unwrap_err().in_one_line().contains("not valid UTF-16"));
}
