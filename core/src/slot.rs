//! Hash slots: maps a key to one of the 16,384 slots, and a slot to its stripe and owner worker.
//!
//! These are pure functions. A key's slot is defined by the cluster specification ("Key
//! distribution model"): the CRC16-XMODEM of the key, or of its hash tag if it has one.
//!
//! The mapping to workers is specific to Ringfort. Stripes of [`STRIPE_SLOTS`] slots are assigned
//! round-robin, so that a contiguous range of slots spreads over the workers. Any worker can run
//! commands on any slot. The owner does the maintenance, such as active expiry.

/// Number of hash slots of a cluster.
pub const SLOTS: usize = 16_384;

/// The number of consecutive slots in a stripe. They share one lock.
pub const STRIPE_SLOTS: usize = 64;

/// The number of stripes: groups of consecutive hash slots that share one lock.
pub const STRIPES: usize = SLOTS / STRIPE_SLOTS;

/// One of the 16,384 hash slots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Slot(u16);

impl Slot {
    /// The slot with this number, or `None` if it is not below [`SLOTS`].
    #[inline]
    pub const fn new(number: u16) -> Option<Slot> {
        if (number as usize) < SLOTS { Some(Slot(number)) } else { None }
    }

    /// Returns all slots in ascending order.
    pub fn all() -> impl Iterator<Item = Slot> {
        (0..SLOTS as u16).map(Slot)
    }

    /// Returns the slots of one stripe in ascending order.
    pub fn all_of(stripe: usize) -> impl Iterator<Item = Slot> + Clone {
        let first = (stripe * STRIPE_SLOTS) as u16;
        (first..first + STRIPE_SLOTS as u16).map(Slot)
    }

    #[inline]
    pub const fn number(self) -> u16 {
        self.0
    }

    /// Returns the index of the slot's stripe, below [`STRIPES`].
    #[inline]
    pub const fn stripe(self) -> usize {
        self.0 as usize / STRIPE_SLOTS
    }

    /// Returns the slot's index within its stripe, below [`STRIPE_SLOTS`].
    #[inline]
    pub const fn place_in_stripe(self) -> usize {
        self.0 as usize % STRIPE_SLOTS
    }

    /// Returns the index of the worker that owns this slot, given the number of workers.
    ///
    /// # Panics
    /// Panics if the number of workers is 0.
    #[inline]
    pub const fn worker(self, workers: usize) -> usize {
        self.stripe() % workers
    }
}

/// Returns the slot of a key, using its hash tag if it has one.
#[inline]
pub fn slot_of(key: &[u8]) -> Slot {
    Slot(crc16(hash_tag(key)) & (SLOTS as u16 - 1))
}

/// Returns the index of the worker that owns `slot`, given the number of workers.
#[inline]
pub const fn owner_of(slot: Slot, workers: usize) -> usize {
    slot.worker(workers)
}

/// Returns the part of a key that determines its slot: the text between the first `{` and the next
/// `}` if it is not empty, and otherwise the whole key.
#[inline]
pub fn hash_tag(key: &[u8]) -> &[u8] {
    if has_no_brace(key) { key } else { tag_between_braces(key) }
}

fn tag_between_braces(key: &[u8]) -> &[u8] {
    let Some(open) = memchr::memchr(b'{', key) else {
        return key;
    };
    let rest = &key[open + 1..];
    match memchr::memchr(b'}', rest) {
        Some(length) if length > 0 => &rest[..length],
        _ => key,
    }
}

/// Returns `true` if `key` is at most 16 bytes long and contains no `{`. This fast path covers most
/// keys, for which calling and setting up a vectorized search costs more than the search itself.
#[inline]
fn has_no_brace(key: &[u8]) -> bool {
    const ONES: u64 = u64::from_ne_bytes([1; 8]);
    const BRACES: u64 = u64::from_ne_bytes([b'{'; 8]);
    // SWAR zero-byte test: XOR turns a brace into 0, and subtracting 1 from that sets its high bit.
    // The borrow can also flag the adjacent byte, so the result does not locate the brace.
    let borrows = |eight: &[u8; 8]| {
        let difference = u64::from_ne_bytes(*eight) ^ BRACES;
        difference.wrapping_sub(ONES) & !difference & (ONES << 7)
    };
    match (key.first_chunk(), key.last_chunk()) {
        (Some(first), Some(last)) if key.len() <= 16 => borrows(first) | borrows(last) == 0,
        _ => key.len() < 8 && !key.contains(&b'{'),
    }
}

/// Bytes processed per CRC step. The table lookups within a step are independent, which makes this
/// faster than one byte at a time. Most keys fit in a single 16-byte step.
const STRIDE: usize = 16;

/// The lookup tables for the CRC16 of keys: `TABLES[n][byte]` is the checksum of `byte` followed by
/// `n` zero bytes.
static TABLES: [[u16; 256]; STRIDE] = tables();

const fn tables() -> [[u16; 256]; STRIDE] {
    const POLYNOMIAL: u16 = 0x1021;
    let mut tables = [[0; 256]; STRIDE];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = (byte as u16) << 8;
        let mut bit = 0;
        while bit < 8 {
            crc = if crc & 0x8000 != 0 { (crc << 1) ^ POLYNOMIAL } else { crc << 1 };
            bit += 1;
        }
        tables[0][byte] = crc;
        byte += 1;
    }
    let mut zeros = 1;
    while zeros < STRIDE {
        let mut byte = 0;
        while byte < 256 {
            let crc = tables[zeros - 1][byte];
            tables[zeros][byte] = (crc << 8) ^ tables[0][(crc >> 8) as usize];
            byte += 1;
        }
        zeros += 1;
    }
    tables
}

/// CRC16-XMODEM (polynomial 0x1021, initial value 0, most significant bit first).
#[inline]
pub fn crc16(bytes: &[u8]) -> u16 {
    bytes.chunks(STRIDE).fold(0, advance)
}

/// Returns the CRC16 `crc` updated with `bytes`, of which there are at most [`STRIDE`].
#[inline]
fn advance(crc: u16, bytes: &[u8]) -> u16 {
    match *bytes {
        [] => crc,
        [byte] => (crc << 8) ^ TABLES[0][usize::from(byte ^ (crc >> 8) as u8)],
        [first, second, ref rest @ ..] => {
            let [high, low] = crc.to_be_bytes();
            let begun = TABLES[rest.len() + 1][usize::from(first ^ high)]
                ^ TABLES[rest.len()][usize::from(second ^ low)];
            let tables = TABLES[..rest.len()].iter().rev();
            rest.iter()
                .zip(tables)
                .fold(begun, |crc, (&byte, table)| crc ^ table[usize::from(byte)])
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn check(key: &str, slot: u16) {
        assert_eq!(slot_of(key.as_bytes()).number(), slot, "{key}");
    }

    #[test]
    fn slots_match_redis_cluster() {
        check("", 0);
        check("foo", 12182);
        check("bar", 5061);
        check("123456789", 12739);
        check("hello world", 15332);
    }

    #[test]
    fn hash_tag_alone_determines_the_slot() {
        check("{foo}.a", 12182);
        check("x{foo}y{bar}", 12182);
        assert_eq!(hash_tag(b"foo{}{bar}"), b"foo{}{bar}");
        assert_eq!(hash_tag(b"foo{{bar}}zap"), b"{bar");
        assert_eq!(hash_tag(b"foo{bar"), b"foo{bar");
        assert_eq!(hash_tag(b"}foo{bar}"), b"bar");
    }

    #[test]
    fn slots_are_spread_evenly_over_workers() {
        for workers in 1..=17 {
            let mut owned = vec![0; workers];
            for number in 0..SLOTS as u16 {
                owned[owner_of(Slot::new(number).unwrap(), workers)] += 1;
            }
            let (least, most) = (owned.iter().min().unwrap(), owned.iter().max().unwrap());
            assert!(
                most - least <= STRIPE_SLOTS,
                "slots per worker with {workers} workers: {owned:?}"
            );
        }
        assert_eq!(Slot::new(SLOTS as u16), None);
    }

    proptest! {
        #[test]
        fn hash_tag_fast_path_matches_a_plain_search(key in "[{}a|z\u{7a}\u{7c}]{0,40}") {
            prop_assert_eq!(hash_tag(key.as_bytes()), tag_between_braces(key.as_bytes()));
        }

        #[test]
        fn crc16_matches_the_reference_implementation(bytes in proptest::collection::vec(any::<u8>(), 0..100)) {
            prop_assert_eq!(crc16(&bytes), crc16::State::<crc16::XMODEM>::calculate(&bytes));
        }
    }
}
