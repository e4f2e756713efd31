//! The trackers that have read a key, as a bitmap of their IDs.
//!
//! IDs are small and are reused. The first 64 readers of a key therefore usually share one word and
//! need no allocation.

use std::num::NonZeroU32;

use ringfort_store::prefetch;

/// The ID of a client that has CLIENT TRACKING enabled. Unlike its CLIENT ID, it is small and is
/// reused, so that it can index a bitmap.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TrackerId(NonZeroU32);

impl TrackerId {
    pub(super) fn at(index: usize) -> TrackerId {
        TrackerId(NonZeroU32::MIN.saturating_add(index as u32))
    }

    #[inline]
    pub(super) fn index(self) -> usize {
        self.0.get() as usize - 1
    }

    #[inline]
    fn word(self) -> Word {
        Word { number: (self.index() / 64) as u32, bits: 1 << (self.index() % 64) }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Word {
    number: u32,
    bits: u64,
}

impl Word {
    fn ids(mut self) -> impl Iterator<Item = TrackerId> {
        std::iter::from_fn(move || {
            let bit = (self.bits != 0).then(|| self.bits.trailing_zeros())?;
            self.bits &= self.bits - 1;
            Some(TrackerId::at(self.number as usize * 64 + bit as usize))
        })
    }
}

#[derive(Debug)]
pub(super) enum Readers {
    /// The tracking clients that have read a key, when their IDs fit one bitmap word: bit `i`
    /// stands for index `64 * number + i`. These are the fields of a [`Word`], inlined so that the
    /// enum's tag fits in the padding.
    OneWord { number: u32, bits: u64 },
    /// The tracking clients that have read a key, as a sparse bitmap of their IDs: several 64-bit
    /// words, sorted by word number.
    #[expect(clippy::box_collection, reason = "one pointer keeps an entry of the table small")]
    Words(Box<Vec<Word>>),
}

impl Readers {
    pub fn of(id: TrackerId) -> Readers {
        let Word { number, bits } = id.word();
        Readers::OneWord { number, bits }
    }

    /// Adds a tracking client to the set of those that have read a key. Returns `false` if it was
    /// already in the set.
    #[inline]
    pub fn insert(&mut self, id: TrackerId) -> bool {
        let new = id.word();
        let set = |bits: &mut u64| std::mem::replace(bits, *bits | new.bits) & new.bits == 0;
        match self {
            Readers::OneWord { number, bits } if *number == new.number => return set(bits),
            Readers::OneWord { number, bits } => {
                let mut words = vec![Word { number: *number, bits: *bits }, new];
                words.sort_unstable_by_key(|word| word.number);
                *self = Readers::Words(Box::new(words));
            }
            Readers::Words(words) => {
                match words.binary_search_by_key(&new.number, |it| it.number) {
                    Ok(at) => return set(&mut words[at].bits),
                    Err(at) => words.insert(at, new),
                }
            }
        }
        true
    }

    /// Removes former CLIENT TRACKING clients from the set of those that have read a key. Returns
    /// `false` if the set is now empty.
    pub fn remove_retired(&mut self, retired: &RetiredTrackers) -> bool {
        let clear = |number: u32, bits: &mut u64| {
            *bits &= !retired.0.get(number as usize).unwrap_or(&0);
            *bits != 0
        };
        match self {
            Readers::OneWord { number, bits } => clear(*number, bits),
            Readers::Words(words) => {
                words.retain_mut(|word| clear(word.number, &mut word.bits));
                !words.is_empty()
            }
        }
    }

    pub fn len(&self) -> usize {
        self.words().map(|word| word.bits.count_ones() as usize).sum()
    }

    pub fn iter(&self) -> impl Iterator<Item = TrackerId> {
        self.words().flat_map(Word::ids)
    }

    /// Prefetches the boxed vector of a tracked key's reader bitmap, if it has one. Returns `true`
    /// if so, in which case [`Readers::prefetch_words`] should follow.
    #[inline]
    pub fn prefetch(&self) -> bool {
        let Readers::Words(words) = self else { return false };
        prefetch(&**words);
        true
    }

    pub fn prefetch_words(&self) {
        if let Readers::Words(words) = self {
            [0, words.len() / 2, words.len()]
                .into_iter()
                .for_each(|at| prefetch(words.as_ptr().wrapping_add(at)));
        }
    }

    fn words(&self) -> impl Iterator<Item = Word> {
        let (one, several) = match self {
            &Readers::OneWord { number, bits } => (Some(Word { number, bits }), &[][..]),
            Readers::Words(words) => (None, &words[..]),
        };
        one.into_iter().chain(several.iter().copied())
    }
}

/// A bitmap of the IDs of former CLIENT TRACKING clients, which the tracking table may still list
/// as readers of keys.
#[derive(Debug, Default)]
pub(super) struct RetiredTrackers(Vec<u64>);

impl RetiredTrackers {
    pub fn insert(&mut self, id: TrackerId) {
        let Word { number, bits } = id.word();
        self.0.resize(self.0.len().max(number as usize + 1), 0);
        self.0[number as usize] |= bits;
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = TrackerId> {
        (0..).zip(&self.0).flat_map(|(number, &bits)| Word { number, bits }.ids())
    }
}
