//! The test vectors in `docs/wire.md` match the code.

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

/// The cells of the table in `docs/wire.md` that has this header row.
fn table(head: &str) -> Vec<Vec<String>> {
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/wire.md");
    let page = std::fs::read_to_string(page).expect("the description of the wire format");
    let rows = page.lines().skip_while(|line| *line != head).skip(2).take_while(|line| line.starts_with('|'));
    let cells = |row: &str| row.trim_matches('|').split('|').map(|cell| cell.trim().replace('`', "")).collect();
    rows.map(cells).collect()
}
