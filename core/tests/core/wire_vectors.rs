//! The test vectors in `docs/wire.md` match the code.

use flota_core::announce::{Keys, Signature, parse};
use flota_core::topic::{MessageId, fnv1a};

#[test]
fn key_hashes_match_the_documented_vectors() {
    let rows = table("| bytes | FNV-1a | mod 3 | mod 16 |");
    assert!(rows.len() >= 4, "{rows:?}");
    for row in rows {
        let hash = fnv1a(if row[0] == "(none)" { b"" } else { row[0].as_bytes() });
        let expected = [format!("{hash:016x}"), (hash % 3).to_string(), (hash % 16).to_string()];
        assert_eq!(row[1..], expected, "{}", row[0]);
    }
}

#[test]
fn message_ids_match_the_documented_vectors() {
    let rows = table("| name | message id |");
    assert!(rows.len() >= 2, "{rows:?}");
    for row in rows {
        assert_eq!(MessageId::of(row[0].as_bytes()).to_string(), row[1], "{}", row[0]);
    }
}

#[test]
fn signatures_match_the_documented_vectors() {
    let keys = Keys::new([(0..32).collect::<Vec<u8>>()]).expect("a valid key");
    let rows = table("| bytes before the MAC | MAC |");
    assert!(rows.len() >= 2, "{rows:?}");
    for row in rows {
        let expected = row.concat().replace('⇥', "\t").into_bytes();
        let signature = Signature::parse(&expected).expect("a signature");
        assert_eq!(keys.verify(&signature), Some(0), "{}", row[0]);
        let mut datagram = Vec::new();
        parse(&expected).expect("an announcement").encode(&mut datagram).expect("a short announcement");
        keys.sign(&mut datagram, signature.time_us());
        assert_eq!(datagram, expected, "{}", row[0]);
    }
}

/// The cells of the table in `docs/wire.md` that has this header row.
fn table(head: &str) -> Vec<Vec<String>> {
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/wire.md");
    let page = std::fs::read_to_string(page).expect("the description of the wire format");
    let rows = page.lines().skip_while(|line| *line != head).skip(2).take_while(|line| line.starts_with('|'));
    let cells = |row: &str| row.trim_matches('|').split('|').map(|cell| cell.trim().replace('`', "")).collect();
    rows.map(cells).collect()
}
