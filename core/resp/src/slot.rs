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
// Inlined into an unoptimised crate, this would dominate the time of the tests.
#[cfg_attr(not(debug_assertions), inline)]
pub fn slot_of(key: &[u8]) -> Slot {
    // Few keys have a brace, so one pass looks for it and computes the checksum of the whole key.
    let (crc, braces) = fold_words(key, (0, 0), |(crc, braces), word| {
        (advance(crc, word), braces | brace_bits(word))
    });
    Slot(if braces == 0 { crc } else { crc_of_tag(key) } & (SLOTS as u16 - 1))
}

#[inline(never)]
fn crc_of_tag(key: &[u8]) -> u16 {
    crc16(hash_tag(key))
}

/// Returns the part of a key that determines its slot: the text between the first `{` and the next
/// `}` if it is not empty, and otherwise the whole key.
pub fn hash_tag(key: &[u8]) -> &[u8] {
    let Some(open) = position_of(b'{', key) else {
        return key;
    };
    let rest = &key[open + 1..];
    match position_of(b'}', rest) {
        Some(length) if length > 0 => &rest[..length],
        _ => key,
    }
}

#[inline]
fn position_of(wanted: u8, bytes: &[u8]) -> Option<usize> {
    /// A loop finds a byte this near sooner than `memchr` has chosen its implementation.
    const NEAR: usize = 16;
    let near = bytes.iter().take(NEAR).position(|byte| *byte == wanted);
    near.or_else(|| memchr::memchr(wanted, bytes))
}

/// Returns a number that is 0 unless one of the eight bytes is `{`.
#[inline(always)]
fn brace_bits(word: u64) -> u64 {
    const ONES: u64 = u64::from_ne_bytes([1; 8]);
    const BRACES: u64 = u64::from_ne_bytes([b'{'; 8]);
    // SWAR zero-byte test: XOR turns a brace into 0, and subtracting 1 from that sets its high bit.
    let difference = word ^ BRACES;
    difference.wrapping_sub(ONES) & !difference & (ONES << 7)
}

/// Folds `bytes` as little-endian words, after padding them with zeros in front. Such zeros do not
/// change a CRC whose initial value is 0.
#[inline(always)]
fn fold_words<T>(bytes: &[u8], mut state: T, mut step: impl FnMut(T, u64) -> T) -> T {
    let (head, words) = bytes.as_rchunks::<STRIDE>();
    if !head.is_empty() {
        let word = match bytes.first_chunk() {
            Some(first) => u64::from_le_bytes(*first) << (8 * (STRIDE - head.len())),
            None => head.iter().fold(0, |word, byte| word >> 8 | u64::from(*byte) << 56),
        };
        state = step(state, word);
    }
    words.iter().fold(state, |state, word| step(state, u64::from_le_bytes(*word)))
}

/// Bytes processed per CRC step. The table lookups within a step are independent, which makes this
/// faster than one byte at a time.
const STRIDE: usize = 8;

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
    fold_words(bytes, 0, advance)
}

/// Returns the CRC16 `crc` updated with the eight bytes of a little-endian word.
#[inline(always)]
fn advance(crc: u16, word: u64) -> u16 {
    let word = word ^ u64::from(crc.swap_bytes());
    (0..STRIDE)
        .fold(0, |crc, at| crc ^ TABLES[STRIDE - 1 - at][usize::from((word >> (8 * at)) as u8)])
}

/// The start of the keys in which proxies keep their state on their backends.
pub const PROXY_KEY_PREFIX: &[u8] = b"{ringfort-proxy}:";

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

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
                owned[Slot::new(number).unwrap().worker(workers)] += 1;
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
        fn slot_is_the_checksum_of_the_hash_tag(key in "[{}a|z\u{7a}\u{7c}]{0,40}") {
            let crc = crc16::State::<crc16::XMODEM>::calculate(hash_tag(key.as_bytes()));
            prop_assert_eq!(slot_of(key.as_bytes()).number(), crc % SLOTS as u16);
        }

        #[test]
        fn crc16_matches_the_reference_implementation(bytes in proptest::collection::vec(any::<u8>(), 0..100)) {
            prop_assert_eq!(crc16(&bytes), crc16::State::<crc16::XMODEM>::calculate(&bytes));
        }
    }
}
