//! The RESP decoder over the fuzz corpus, and over what is near it.

#![cfg(feature = "std")]

#[path = "../support/resp_check.rs"]
#[allow(unreachable_pub, reason = "the fuzz target includes the same file")]
mod resp_check;

use std::fs;
use std::path::Path;

use resp_check::check;

#[test]
fn the_corpus_decodes_the_same_in_any_chunking_and_covers_success_and_failure() {
    let seen: Vec<(usize, bool)> = corpus().iter().map(|input| check(input)).collect();
    assert!(seen.iter().any(|(replies, broken)| *replies > 3 && !broken), "no seed has several replies");
    assert!(seen.iter().any(|(replies, broken)| *replies > 0 && *broken), "no seed breaks after a reply");
}

/// Cutting each seed anywhere, and changing any byte of it, reaches the neighbourhood of each boundary.
#[test]
fn mutations_of_the_corpus_decode_the_same_in_any_chunking() {
    for input in corpus().iter().filter(|input| input.len() < 200) {
        for at in 0..input.len() {
            check(&input[..at]);
            for byte in *b"\r\n*$:-09" {
                let mut changed = input.clone();
                changed[at] = byte;
                check(&changed);
            }
        }
    }
}

fn corpus() -> Vec<Vec<u8>> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz/corpus/resp");
    let mut files: Vec<_> =
        fs::read_dir(directory).expect("the corpus").map(|file| file.expect("a file").path()).collect();
    files.sort();
    assert!(files.len() >= 10, "only {} seeds", files.len());
    files.iter().map(|file| fs::read(file).expect("a seed")).collect()
}
