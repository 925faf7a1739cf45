use alloc::format;
use alloc::string::ToString;

use proptest::prelude::*;

use super::*;
use crate::reply::ReplyBuilder;

/// A broker's hash.
#[derive(Clone, Default)]
struct Hash(BTreeMap<String, String>);

impl Hash {
    fn of(entries: impl IntoIterator<Item = (impl ToString, impl ToString)>) -> Self {
        Self(entries.into_iter().map(|(field, value)| (field.to_string(), value.to_string())).collect())
    }

    fn written_by(membership: &Membership) -> Self {
        Self::of(membership.listings().map(|listing| (listing.field(), listing.value())))
    }

    fn copy(&self) -> RosterCopy {
        let mut reply = ReplyBuilder::new();
        reply.map(self.0.len().try_into().unwrap());
        for (field, value) in &self.0 {
            reply.bulk(field.as_bytes()).bulk(value.as_bytes());
        }
        RosterCopy::parse(&reply.finish()).unwrap()
    }

    /// Merges this copy, and applies the repair.
    fn exchange(&mut self, membership: &mut Membership) -> Vec<Refusal> {
        let refusals = membership.merge(&self.copy(), 1_000_000);
        if let Some(Command::Raw(words)) = membership.repair("key", &self.copy(), Server::Unlisted) {
            for change in words[4..].chunks(3) {
                let [field, old, new] = [0, 1, 2].map(|at| String::from_utf8(change[at].to_vec()).unwrap());
                assert_eq!(self.0.insert(field, new).unwrap_or_default(), old);
            }
            self.0.retain(|_, value| !value.is_empty());
        }
        refusals.into_keys().collect()
    }
}

fn at(port: usize) -> Endpoint {
    format!("10.0.0.1:{port}").parse().unwrap()
}

fn with_keys(keys: &[u8]) -> Membership {
    let keys = Keys::new(keys.iter().map(|key| [*key; 32])).ok();
    Membership::new(Rules { name: Some("f".into()), keys, ..Rules::default() })
}

#[test]
fn a_signature_covers_every_part_of_a_listing() {
    let mut writer = with_keys(&[1]);
    writer.set(&at(1), State::Up, Some("store"), 0);
    let (field, value) = Hash::written_by(&writer).0.pop_first().unwrap();
    let any_name = || Membership::new(Rules { name: None, ..writer.rules.clone() });
    assert_eq!(Hash::of([(&field, &value)]).exchange(&mut any_name()), []);
    for (from, to) in [(":1 ", ":2 "), ("1 f", "1 g"), ("100 ", "101 "), (" up ", " lost "), ("store", "other")] {
        let mut hash = Hash::of([(field.replace(from, to), value.replace(from, to))]);
        assert_eq!(hash.exchange(&mut any_name()), [Refusal::BadSignature], "{to}");
    }
}

#[test]
fn a_listing_without_an_announcer_survives_a_key_rotation() {
    let mut writer = with_keys(&[1]);
    writer.set(&at(1), State::Up, None, 0);
    let mut hash = Hash::written_by(&writer);
    for keys in [&[1, 2][..], &[1], &[2, 1], &[], &[2]] {
        let mut reader = with_keys(keys);
        assert_eq!((hash.exchange(&mut reader), reader.listing(&at(1)).map(Listing::version)), (Vec::new(), Some(101)));
    }
    let mut keyless = with_keys(&[]);
    hash.exchange(&mut keyless);
    assert!(!keyless.amend(&at(1), State::Lost, 0), "that would remove the signature");
}

#[test]
fn refused_entries_are_neither_used_nor_copied() {
    let allow = ["10.0.0.0/8".parse().unwrap()].into();
    let rules = Rules { name: Some("f".into()), allow, given: ["seed:1".parse().unwrap()].into(), keys: None };
    for (entries, why) in [
        (&[("@11.0.0.1:1 f", "1 up - -")][..], Refusal::NotAllowed),
        (&[("@name:1 f", "1 up - -")], Refusal::NotAllowed),
        (&[("store", "1 member 11.0.0.1:1 1000 0 ")], Refusal::NotAllowed),
        (&[("@10.0.0.1:1 g", "1 up - -"), ("store", "1 member 10.0.0.1:1 1000 0 ")], Refusal::OtherName),
        (&[("@10.0.0.1:0 f", "1 up - -"), ("@10.0.0.1:1 f", "+1 up - -"), ("\x1b[2J", "x")], Refusal::Malformed),
    ] {
        let (mut reader, mut other) = (Membership::new(rules.clone()), Hash::of([("@seed:1 f", "1 up - -")]));
        assert_eq!(Hash::of(entries.iter().copied()).exchange(&mut reader), [why]);
        assert!(reader.is_empty(), "{entries:?}");
        assert_eq!((other.exchange(&mut reader), other.0.len()), (Vec::new(), 1));
    }
}

#[test]
fn a_count_lists_an_address_unless_a_listing_is_about_as_new() {
    let state = |keys: &[u8], listing: Option<&str>, count: &str| {
        let (mut reader, count) = (with_keys(keys), format!("{count} {} 1000 0 ", at(1)));
        Hash::of(listing.map(|value| ("@10.0.0.1:1 f", value)).into_iter().chain([("store", &*count)]))
            .exchange(&mut reader);
        reader.state(&at(1))
    };
    assert_eq!((state(&[], None, "5 member"), state(&[], None, "5 left")), (Some(State::Up), Some(State::Left)));
    assert_eq!(state(&[1], None, "5 member"), None);
    assert_eq!(state(&[], Some("1 up id -"), "900000 drained"), Some(State::Up), "a drain covers one namespace");
    assert_eq!(state(&[], Some("1 down id -"), "1000 member"), Some(State::Down));
    assert_eq!(state(&[], Some("1 down id -"), "900000 stopping:1"), Some(State::Down));
    assert_eq!(state(&[], Some("1 down id -"), "900000 member"), Some(State::Up), "an older announcer has taken over");
}

#[test]
fn a_flood_is_bounded_and_displaces_no_member() {
    let mut reader = with_keys(&[]);
    reader.set(&at(60_000), State::Up, None, 0);
    let entry = |n| match n % 3 {
        0 => (format!("@{} f", at(n)), format!("{n} up - -")),
        1 => (format!("@{} f", at(n)), format!("{n} down - -")),
        _ => (format!("{n}"), format!("{n} member {} 1000 0 ", at(n))),
    };
    let mut hash = Hash::of((1..6_000).map(entry).chain([("store".into(), format!("3 member {} 1000 0 ", at(3)))]));
    assert_eq!(hash.exchange(&mut reader), [Refusal::Full]);
    assert_eq!(reader.addresses().count(), MAX_MEMBERS + MAX_DEPARTED + MAX_COUNTED);
    assert_eq!([60_000, 5_998, 1].map(|n| reader.state(&at(n))), [Some(State::Up), Some(State::Down), None]);
    assert_eq!([3, 6].map(|n| reader.state(&at(n))), [Some(State::Up), None], "an announcer also writes a count");
    assert_eq!(hash.0.values().filter(|value| value.contains("down")).count(), MAX_DEPARTED);
}

proptest! {
    #[test]
    fn copies_become_equal_in_any_order(
        copies in prop::collection::vec(prop::collection::vec(("@10\\.0\\.0\\.[1-3]:1 f", "[1-3] (up|lost|down|gone) (-|id) -"), 0..4), 1..5),
    ) {
        let (mut first, mut second) = (with_keys(&[]), with_keys(&[]));
        let mut hashes: Vec<Hash> = copies.into_iter().map(Hash::of).collect();
        hashes.iter().rev().for_each(|hash| drop(second.merge(&hash.copy(), 0)));
        for _ in 0..2 {
            hashes.iter_mut().for_each(|hash| drop(hash.exchange(&mut first)));
        }
        prop_assert!(hashes.iter().all(|hash| hash.0 == Hash::written_by(&second).0));
    }
}
