//! The properties of the signature field that hold for any datagram. The corpus test and the fuzz target share them.

use flota_core::announce::{Announcement, Keys, Signature, parse};
use flota_core::config::{Config, Discovery};
use flota_core::engine::{Engine, Incarnation};
use flota_core::options::Options;
use flota_core::rng::Seed;
use flota_core::time::{Mono, Now, Wall};

/// The only seeds that the test key has signed. They are also the vectors in `docs/wire.md`.
const AUTHENTIC: [&[u8]; 2] = [
    include_bytes!("../../../fuzz/corpus/announce/signed-up"),
    include_bytes!("../../../fuzz/corpus/announce/signed-down"),
];
/// The time of those seeds.
const NOW: Now = Now { mono: Mono(0), wall: Wall(1_700_000_000_000) };

/// Panics if the field is misread, if a datagram verifies that the key has not signed, or if signing changes an announcement.
pub fn check(datagram: &[u8]) {
    let keys = Keys::new([(0..32).collect::<Vec<u8>>()]).expect("a valid key");
    let shown = datagram.escape_ascii();
    let signature = Signature::parse(datagram);
    assert_eq!(signature.map(|signature| signature.time_us()), naive_time_us(datagram), "{shown}");
    let is_verified = signature.is_some_and(|signature| keys.verify(&signature).is_some());
    assert_eq!(is_verified, AUTHENTIC.contains(&datagram), "{shown}");

    let Ok(announcement) = parse(datagram) else { return };
    let Some(signature) = signature else { return check_signing(&announcement, &keys, 0) };
    assert_eq!(is_accepted(datagram, &keys), is_verified, "{shown}");
    if let Some(signed) = sign(&announcement, &keys, signature.time_us()) {
        let offset_us = i128::from(signature.time_us()) - i128::from(NOW.wall.0) * 1000;
        assert_eq!(is_accepted(&signed, &keys), offset_us.abs() <= 30_000_000, "{shown}");
    }
    check_signing(&announcement, &keys, signature.time_us());
}

fn check_signing(announcement: &Announcement<'_>, keys: &Keys, time_us: u64) {
    let Some(signed) = sign(announcement, keys, time_us) else { return };
    assert_eq!(parse(&signed).as_ref(), Ok(announcement));
    let signature = Signature::parse(&signed).expect("a signed datagram has a signature");
    assert_eq!((keys.verify(&signature), signature.time_us()), (Some(0), time_us));
    // `@imqueue` drops the datagram otherwise.
    let fifth = signed.split(|byte| *byte == b'\t').nth(4).expect("seven fields");
    assert!(fifth.first().is_some_and(u8::is_ascii_digit), "{}", signed.escape_ascii());
}

fn sign(announcement: &Announcement<'_>, keys: &Keys, time_us: u64) -> Option<Vec<u8>> {
    let mut datagram = Vec::new();
    announcement.encode(&mut datagram).ok()?;
    keys.sign(&mut datagram, time_us);
    Some(datagram)
}

/// Whether a new engine, which has no other admission rule, accepts a well-formed announcement.
fn is_accepted(datagram: &[u8], keys: &Keys) -> bool {
    let discovery = Some(Discovery { name: None, host_names: true, ..Discovery::default() });
    let options = Options::new(Config { discovery, ..Config::default() }).announce_keys(keys.clone());
    let mut engine = Engine::with_options(options, Incarnation(1), Seed::from_u64(1), NOW).expect("valid options");
    engine.handle_datagram(NOW, ([127, 0, 0, 1], 1).into(), datagram);
    let is_refused = engine.signature_refusals().next().is_some();
    assert!(!is_refused || engine.fleet().next().is_none());
    !is_refused
}

/// A second parser of the field, written from `docs/wire.md`.
fn naive_time_us(datagram: &[u8]) -> Option<u64> {
    let text = String::from_utf8_lossy(datagram);
    let (_, field) = text.rsplit_once('\t')?;
    let ["sig1", time, mac] = field.split(':').collect::<Vec<_>>()[..] else { return None };
    let is_mac = mac.len() == 64 && mac.chars().all(|c| "0123456789abcdef".contains(c));
    time.parse().ok().filter(|_| is_mac && !time.starts_with('+'))
}
