//! The samples of a series, in the order of their times.
//!
//! The newest few are a plain **tail**. All others are in immutable [`Block`]s, which a clone shares.
//! The division into blocks depends on the order of the writes, so no result may depend on it.

mod block;
mod column;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::ops::RangeInclusive;

use block::{BLOCK_LEN, Block};
use ringfort_collections::defrag::Mover;
use ringfort_collections::sorted_chunks::{self, SortedChunks};

/// Milliseconds, usually since the Unix epoch.
pub type Time = u64;

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Sample {
    pub time: Time,
    pub value: f64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    OldestFirst,
    NewestFirst,
}

/// A full tail is added to the last block. A longer one would take more memory in every series, and a
/// shorter one would compress each sample more often.
const TAIL_LEN: usize = 32;

const BLOCKS_PER_NODE: usize = 32;

#[derive(Clone, Debug, Default)]
pub struct Samples {
    /// By their first times.
    blocks: SortedChunks<Time, Block, BLOCKS_PER_NODE>,
    block_bytes: usize,
    /// It is empty only if there are no samples.
    tail: Vec<Sample>,
    len: usize,
}

/// Describes a block or the tail, for TS.INFO.
pub struct Extent {
    pub times: RangeInclusive<Time>,
    pub len: usize,
    pub bytes: usize,
}

impl Samples {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn last(&self) -> Option<Sample> {
        self.tail.last().copied()
    }

    pub fn memory_bytes(&self) -> usize {
        self.blocks.memory_bytes() + self.block_bytes + self.tail.capacity() * size_of::<Sample>()
    }

    /// Adds a sample that is later than all others.
    #[inline]
    pub fn append(&mut self, sample: Sample) {
        self.insert_in_tail(self.tail.len(), sample);
    }

    /// Adds a sample, in place of one with the same time.
    #[inline]
    pub fn put(&mut self, sample: Sample) {
        if self.last().is_none_or(|last| sample.time > last.time) {
            return self.append(sample);
        }
        let Ok(()) = self.update(sample.time, |_| Ok::<_, Infallible>(sample.value));
    }

    /// Sets the value at `time` to the result of `merge`, which gets the present one.
    pub fn update<E>(
        &mut self,
        time: Time,
        merge: impl FnOnce(Option<f64>) -> Result<f64, E>,
    ) -> Result<(), E> {
        if self.tail.len() == TAIL_LEN {
            let last = self.tail.pop().expect("the tail is full");
            self.compress_tail();
            self.tail.push(last);
        }
        let Some((first_time, block)) = self.block_for(time) else {
            match self.tail.binary_search_by_key(&time, |it| it.time) {
                Ok(at) => self.tail[at].value = merge(Some(self.tail[at].value))?,
                Err(at) => self.insert_in_tail(at, Sample { time, value: merge(None)? }),
            }
            return Ok(());
        };
        let mut samples = Vec::with_capacity(BLOCK_LEN + 1);
        block.decode(first_time, &mut samples);
        match samples.binary_search_by_key(&time, |it| it.time) {
            Ok(at) => samples[at].value = merge(Some(samples[at].value))?,
            Err(at) => {
                samples.insert(at, Sample { time, value: merge(None)? });
                self.len += 1;
            }
        }
        self.replace_block(first_time, &samples);
        Ok(())
    }

    /// Removes the samples at these `times`, and returns their number.
    pub fn remove(&mut self, times: RangeInclusive<Time>) -> usize {
        let len_before = self.len;
        let mut from = self.start_of_block(*times.start());
        let mut samples = Vec::new();
        while let Some((first_time, block)) = self.blocks.range(from..=*times.end()).next() {
            let last_time = block.last_time(first_time);
            self.len -= block.len();
            samples.clear();
            if !times.contains(&first_time) || !times.contains(&last_time) {
                block.decode(first_time, &mut samples);
                samples.retain(|sample| !times.contains(&sample.time));
            }
            self.len += samples.len();
            self.replace_block(first_time, &samples);
            // The tail is later, so this cannot overflow.
            from = last_time + 1;
        }
        self.len -= self.tail.extract_if(.., |sample| times.contains(&sample.time)).count();
        if self.tail.is_empty()
            && let Some((first_time, block)) = self.blocks.range(..).next_back()
        {
            samples.clear();
            block.decode(first_time, &mut samples);
            self.tail.extend(samples.pop());
            self.replace_block(first_time, &samples);
        }
        len_before - self.len
    }

    /// Counts the samples at these `times`, but may stop once it has `enough`.
    pub fn count(&self, times: RangeInclusive<Time>, enough: usize) -> usize {
        let within = |all: &[Sample]| all.iter().filter(|it| times.contains(&it.time)).count();
        let mut count = within(&self.tail);
        for (first_time, block) in self.blocks_of(&times) {
            if count >= enough {
                break;
            }
            if times.contains(&first_time) && times.contains(&block.last_time(first_time)) {
                count += block.len();
            } else {
                let mut samples = Vec::with_capacity(BLOCK_LEN);
                block.decode(first_time, &mut samples);
                count += within(&samples);
            }
        }
        count
    }

    /// Returns the time of the sample that has `index` earlier ones.
    pub fn time_at(&self, mut index: usize) -> Option<Time> {
        for (first_time, block) in self.blocks.range(..) {
            if index < block.len() {
                let mut samples = Vec::with_capacity(BLOCK_LEN);
                block.decode(first_time, &mut samples);
                return Some(samples[index].time);
            }
            index -= block.len();
        }
        Some(self.tail.get(index)?.time)
    }

    /// Returns a reader of the samples at these `times`.
    pub fn batches(&self, times: RangeInclusive<Time>, order: Order) -> Batches<'_> {
        let tail = Some(within(&self.tail, &times));
        Batches { blocks: self.blocks_of(&times), tail, times, order, buffer: Vec::new() }
    }

    pub fn extents_len(&self) -> usize {
        self.blocks.len() + usize::from(self.len > 0)
    }

    pub fn extents(&self) -> impl Iterator<Item = Extent> {
        let blocks = self.blocks.range(..).map(|(first_time, block)| Extent {
            times: first_time..=block.last_time(first_time),
            len: block.len(),
            bytes: size_of::<(Time, Block)>() + block.memory_bytes(),
        });
        blocks.chain(self.last().map(|last| Extent {
            times: self.tail[0].time..=last.time,
            len: self.tail.len(),
            bytes: self.tail.capacity() * size_of::<Sample>(),
        }))
    }

    pub fn defragment(&mut self, mover: &mut Mover) {
        mover.vec(&mut self.tail);
        self.blocks.defragment(mover, &mut |mover, block| block.defragment(mover));
    }

    /// Frees about `budget` blocks of samples that are being dropped. Returns whether any are left.
    pub fn drop_some(&mut self, mut budget: usize) -> bool {
        self.blocks.drop_some(&mut budget)
    }

    /// A full tail can only be appended to.
    #[inline]
    fn insert_in_tail(&mut self, mut at: usize, sample: Sample) {
        if self.tail.len() == TAIL_LEN {
            self.compress_tail();
            at = 0;
        } else if self.tail.len() == self.tail.capacity() {
            // `Vec` would start with room for four, and a clone's capacity is no power of two.
            let len = self.tail.len();
            self.tail.reserve_exact((len + 1).next_power_of_two() - len);
        }
        self.tail.insert(at, sample);
        self.len += 1;
    }

    /// Moves the tail's samples to the last block, and to a new one if they do not all fit.
    fn compress_tail(&mut self) {
        let mut samples = Vec::with_capacity(BLOCK_LEN + TAIL_LEN);
        if let Some((first_time, block)) = self.blocks.range(..).next_back()
            && block.len() < BLOCK_LEN
        {
            block.decode(first_time, &mut samples);
        }
        samples.append(&mut self.tail);
        samples.chunks(BLOCK_LEN).for_each(|part| self.put_block(part));
    }

    /// Returns the block in which `time` belongs, or `None` for the tail.
    fn block_for(&self, time: Time) -> Option<(Time, &Block)> {
        let (first_time, last_block) = self.blocks.range(..).next_back()?;
        if time > last_block.last_time(first_time) {
            return None;
        }
        self.blocks.range(..=time).next_back().or_else(|| self.blocks.range(..).next())
    }

    /// Returns the first time of the block that spans `time`, or else `time`.
    fn start_of_block(&self, time: Time) -> Time {
        let before = self.blocks.range(..=time).next_back();
        let spanning = before.filter(|(first_time, block)| block.last_time(*first_time) >= time);
        spanning.map_or(time, |(first_time, _)| first_time)
    }

    fn blocks_of(&self, times: &RangeInclusive<Time>) -> Blocks<'_> {
        self.blocks.range(self.start_of_block(*times.start())..=*times.end())
    }

    /// Replaces a block with no, one or two blocks of these `samples`.
    fn replace_block(&mut self, first_time: Time, samples: &[Sample]) {
        if samples.first().is_none_or(|first| first.time != first_time) {
            let old = self.blocks.remove(first_time).expect("the block exists");
            self.block_bytes -= old.memory_bytes();
        }
        let part_len = if samples.len() > BLOCK_LEN { BLOCK_LEN / 2 + 1 } else { BLOCK_LEN };
        samples.chunks(part_len).for_each(|part| self.put_block(part));
    }

    /// Stores a block, in place of one with the same first time.
    fn put_block(&mut self, samples: &[Sample]) {
        let block = Block::of(samples);
        self.block_bytes += block.memory_bytes();
        let old = self.blocks.insert(samples[0].time, block);
        self.block_bytes -= old.map_or(0, |old| old.memory_bytes());
    }
}

type Blocks<'a> = sorted_chunks::Range<'a, Time, Block, BLOCKS_PER_NODE>;

/// Reads samples a block at a time. The batches come in the chosen order, but each is oldest first.
pub struct Batches<'a> {
    blocks: Blocks<'a>,
    tail: Option<&'a [Sample]>,
    times: RangeInclusive<Time>,
    order: Order,
    buffer: Vec<Sample>,
}

impl Batches<'_> {
    /// Returns the next batch, which may be empty.
    pub fn next_batch(&mut self) -> Option<&[Sample]> {
        let next = match self.order {
            Order::OldestFirst => self.blocks.next(),
            Order::NewestFirst if self.tail.is_some() => None,
            Order::NewestFirst => self.blocks.next_back(),
        };
        let Some((first_time, block)) = next else { return self.tail.take() };
        self.buffer.clear();
        block.decode(first_time, &mut self.buffer);
        Some(within(&self.buffer, &self.times))
    }
}

/// Returns those of the ordered `samples` that are at these `times`.
fn within<'a>(samples: &'a [Sample], times: &RangeInclusive<Time>) -> &'a [Sample] {
    let later = &samples[samples.partition_point(|it| it.time < *times.start())..];
    &later[..later.partition_point(|it| it.time <= *times.end())]
}
