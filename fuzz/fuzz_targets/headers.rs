//! The HTTP headers that the gateway reads survive `--post` and a second reading.
#![no_main]

mod gateway;

use gateway::http_headers;

libfuzzer_sys::fuzz_target!(|input: &[u8]| gateway::oracle::check_headers(input));
