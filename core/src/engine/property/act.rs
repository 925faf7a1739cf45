//! What may happen, and which bytes mean it: drawn by the property tests, written by a fuzzer.

/// One thing that happens. A `usize` picks one of what there is, whatever its value.
#[derive(Clone, Debug)]
pub(super) enum Act {
    Announce { server: usize, guid: usize, up: bool },
    Connect(usize),
    Refuse(usize),
    Sent(usize, u64),
    Partial(usize),
    Answer(usize, u32),
    Damage(usize, u32),
    Wrong(usize, u32),
    Cut(usize),
    Late(usize, u32),
    Restart(usize, bool),
    Pass(u64),
    Due,
    Send { key: Option<u8>, once: bool, wait_ms: Option<u64>, partitions: u32 },
    Call(usize),
    Cancel(usize),
    Subscribe { in_flight: u32, partitions: u32, exclusive: bool },
    Push { once: bool, delay_ms: Option<u64> },
    Pop { in_flight: u32, safe: bool },
    Ask { own_channel: bool, timeout_ms: u64 },
    Serve { in_flight: u32 },
    Unsubscribe(usize, u64),
    Started(usize),
    Settle(usize, u32, bool),
    Listen { channel: usize, most: Option<u32> },
    Taken(usize),
    Unlisten(usize),
}

/// So many bytes are an act: its kind, a pick, and four that its numbers are drawn from. All have the same length, so that
/// what is cut out or put in between leaves the others as they are.
pub(super) const BYTES: usize = 6;

impl Act {
    /// Every act that some bytes mean; a rest that is too short for one means nothing.
    #[cfg(all(feature = "lists", not(loom)))]
    pub(super) fn all(bytes: &[u8]) -> alloc::vec::Vec<Self> {
        bytes.as_chunks::<BYTES>().0.iter().map(|act| Self::of(*act)).collect()
    }

    /// How many of the 256 kinds mean the same thing is how often it happens.
    pub(super) fn of([kind, pick, rest @ ..]: [u8; BYTES]) -> Self {
        let (pick, roll) = (usize::from(pick), u32::from_le_bytes(rest));
        let mut draw = Draw(roll);
        match kind {
            0..88 => Self::Answer(pick, roll),
            88..94 => Self::Announce { server: pick % 3, guid: draw.below(3) as usize, up: draw.below(5) > 0 },
            94..110 => Self::Connect(pick),
            110..112 => Self::Refuse(pick),
            112..120 => Self::Sent(pick, draw.below(6).into()),
            120..122 => Self::Partial(pick),
            122..128 => Self::Damage(pick, roll),
            128..132 => Self::Wrong(pick, roll),
            132..136 => Self::Cut(pick),
            136..138 => Self::Late(pick, roll),
            138..140 => Self::Restart(pick % 3, draw.flag()),
            140..144 => Self::Pass(draw.below(3_000).into()),
            144..152 => Self::Due,
            152..168 => Self::Send {
                key: draw.maybe(4).map(|key| key as u8),
                once: draw.flag(),
                wait_ms: draw.maybe(2_000).map(u64::from),
                partitions: 1 + draw.below(3),
            },
            168..170 => Self::Call(pick % 3),
            170..172 => Self::Cancel(pick),
            172..177 => {
                let (in_flight, partitions) = (1 + draw.below(7), 1 + draw.below(3));
                Self::Subscribe { in_flight, partitions, exclusive: draw.flag() }
            }
            177..183 => Self::Push { once: draw.flag(), delay_ms: draw.maybe(2_000).map(u64::from) },
            183..185 => Self::Pop { in_flight: 1 + draw.below(7), safe: draw.flag() },
            185..191 => Self::Ask { own_channel: draw.flag(), timeout_ms: draw.below(12_000).into() },
            191..193 => Self::Serve { in_flight: 1 + draw.below(7) },
            193..195 => Self::Unsubscribe(pick, draw.below(2_000).into()),
            195..199 => Self::Started(pick),
            199..227 => Self::Settle(pick, roll / 2, draw.flag()),
            227..231 => Self::Listen { channel: pick % 2, most: draw.maybe(199).map(|most| 1 + most) },
            231..239 => Self::Taken(pick),
            239..241 => Self::Unlisten(pick),
            241.. => Self::Answer(pick, roll),
        }
    }
}

/// Several small numbers out of a large one.
struct Draw(u32);

impl Draw {
    fn below(&mut self, end: u32) -> u32 {
        let drawn = self.0 % end;
        self.0 /= end;
        drawn
    }

    fn flag(&mut self) -> bool {
        self.below(2) == 1
    }

    fn maybe(&mut self, end: u32) -> Option<u32> {
        self.flag().then(|| self.below(end))
    }
}
