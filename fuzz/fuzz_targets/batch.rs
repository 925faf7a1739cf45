//! The gateway reads a batch as a second parser does, and counts its memory.
#![no_main]

mod gateway;

use gateway::http_headers;

libfuzzer_sys::fuzz_target!(|input: &[u8]| gateway::oracle::check_batch(input));
