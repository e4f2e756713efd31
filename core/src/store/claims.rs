//! Claims: exclusive use of the blocks of slots, by one core at a time.
//!
//! Any core may use any block. It claims the block, uses it, and releases the claim. A claim is one word, a try-lock: a core that
//! does not get it spins for about a microsecond and then does something else, but never sleeps. It is held for the time of a
//! command, or of a piece of upkeep.
//!
//! A task that needs blocks for longer **parks** them between its turns. Other cores then know that spinning is useless, and can
//! be told when the blocks are free ([`Hold::want`]).
//!
//! A [`Hold`] is the set of blocks that one core has claimed at the moment. Every access to keys checks it.
//!
//! Reads claim too. Reads without a claim, checked like a seqlock, would spare them an atomic exchange, but tables would be read while
//! they change. The upper bound, no claim and no check at all, was measured on two CPUs: a GET of random keys took 1.05 and 1.12 times
//! the CPU at pipelines 16 and 100, of one key that all clients read 1.11 and 0.88 times. That does not pay.

use std::cell::Cell;
use std::hint::spin_loop;
use std::sync::Arc;

use super::prefetch::prefetch_to_write;
use crate::slot::BLOCKS;
use crate::store::number_set::{NumberCells, NumberSet};
use claim::Claim;

mod claim;
mod sync {
    pub(super) use std::sync::atomic::{AtomicU8, Ordering};
}

// Takes `claim.rs` a second time, to build it with loom's atomics.
#[cfg(test)]
#[allow(clippy::duplicate_mod)]
mod model;

/// The claims of a node, one for each block.
pub struct Claims(Box<[Claim]>);

impl Claims {
    pub fn new() -> Claims {
        Claims((0..BLOCKS).map(|_| Claim::new()).collect())
    }
}

impl Default for Claims {
    fn default() -> Claims {
        Claims::new()
    }
}

/// The blocks that one core has claimed at the moment.
pub struct Hold {
    /// `None`: there is no other core, and it has all blocks that its tasks have not parked.
    claims: Option<Arc<Claims>>,
    has: NumberCells,
    /// It uses blocks of a task, which stay claimed afterwards: see [`Hold::enter`].
    is_inside: Cell<bool>,
}

/// The state of a hold before [`Hold::enter`], which [`Hold::leave`] restores.
pub struct Before {
    has: NumberSet,
    entered: NumberSet,
    was_inside: bool,
}

/// Attempts at a claim in one go of spinning: about a microsecond.
const LOOKS: u32 = 50;

impl Hold {
    /// The hold of a node's only core, which needs no claims.
    pub fn of_all() -> Hold {
        Hold {
            claims: None,
            has: NumberCells::new(NumberSet::all(BLOCKS)),
            is_inside: Cell::new(false),
        }
    }

    /// The hold of one of several cores.
    pub fn new(claims: Arc<Claims>) -> Hold {
        Hold { claims: Some(claims), has: NumberCells::default(), is_inside: Cell::new(false) }
    }

    #[inline]
    pub fn has(&self, block: usize) -> bool {
        self.has.contains(block)
    }

    /// Whether no claim is needed: there is no other core, and no task has parked anything.
    #[inline]
    pub fn has_everything(&self) -> bool {
        self.claims.is_none() && self.has.get() == NumberSet::FULL
    }

    pub fn has_all(&self, blocks: &NumberSet) -> bool {
        self.has.get().has_all(blocks)
    }

    /// Claims a block if it is free at this moment.
    #[inline]
    pub fn take_if_free(&self, block: usize) -> bool {
        if self.has(block) {
            return true;
        }
        let is_taken = self.claims.as_ref().is_some_and(|claims| claims.0[block].try_take());
        if is_taken {
            self.has.insert(block);
        }
        is_taken
    }

    /// Whether a task has parked the block, so that waiting for it is useless.
    pub fn is_parked(&self, block: usize) -> bool {
        !self.has(block) && self.claims.as_ref().is_none_or(|claims| claims.0[block].is_parked())
    }

    /// Claims a block, unless another core has it for longer than a moment.
    #[inline]
    pub fn try_take(&self, block: usize) -> bool {
        if self.has(block) {
            return true;
        }
        // An only core lacks only the blocks that a task has parked.
        let Some(claims) = &self.claims else { return false };
        if !claims.0[block].try_take() && !Hold::look_again(claims, block) {
            return false;
        }
        self.has.insert(block);
        true
    }

    #[cold]
    fn look_again(claims: &Claims, block: usize) -> bool {
        let looks = || {
            (0..LOOKS).any(|_| {
                spin_loop();
                claims.0[block].try_take()
            })
        };
        if claims.0[block].is_parked() {
            return false;
        }
        if looks() {
            return true;
        }
        // The thread that has it may be waiting for the CPU that this one runs on.
        std::thread::yield_now();
        looks()
    }

    /// Claims all of these blocks or none. The core must have no others. It claims them in ascending order and gives up after a
    /// while, so that no two cores block each other.
    pub fn try_take_all(&self, blocks: &NumberSet) -> bool {
        if self.claims.is_none() {
            return self.has_all(blocks);
        }
        let has_all = blocks.iter().all(|block| self.try_take(block));
        if !has_all {
            self.give_back();
        }
        has_all
    }

    /// Whether a task has parked one of these blocks. If so, [`Hold::free`] will report that a core waits; else the blocks are
    /// worth another attempt soon.
    pub fn want(&self, blocks: &NumberSet) -> bool {
        match &self.claims {
            Some(claims) => blocks.iter().any(|block| claims.0[block].want()),
            None => !self.has_all(blocks),
        }
    }

    /// Releases all claims. The caller must not keep references to anything in these blocks.
    #[inline]
    pub(crate) fn give_back(&self) {
        if let Some(claims) = &self.claims
            && !self.is_inside.get()
        {
            self.has.drain(|block| claims.0[block].give_back());
        }
    }

    /// Parks claimed blocks for a task.
    pub(crate) fn park(&self, blocks: &NumberSet) {
        debug_assert!(self.has_all(blocks) && !self.is_inside.get());
        if let Some(claims) = &self.claims {
            blocks.iter().for_each(|block| claims.0[block].park());
        }
        self.has.set(self.has.get().without(blocks));
    }

    /// Lets this core use blocks that a task has parked until [`Hold::leave`]: in a turn of the task, or because the task has
    /// lent them to this core.
    pub(crate) fn enter(&self, blocks: &NumberSet) -> Before {
        let has = self.has.get();
        self.has.set(has.union(*blocks));
        Before { has, entered: *blocks, was_inside: self.is_inside.replace(true) }
    }

    pub(crate) fn leave(&self, before: &Before) {
        // Blocks that were claimed meanwhile are released.
        let taken = self.has.get().without(&before.has).without(&before.entered);
        if let Some(claims) = &self.claims {
            taken.iter().for_each(|block| claims.0[block].give_back());
        }
        self.has.set(before.has);
        self.is_inside.set(before.was_inside);
    }

    /// Frees blocks that a task has parked. Returns whether a core may be waiting for one.
    pub(crate) fn free(&self, blocks: &NumberSet) -> bool {
        let Some(claims) = &self.claims else {
            self.has.set(self.has.get().union(*blocks));
            return true;
        };
        blocks.iter().fold(false, |is_wanted, block| claims.0[block].free() | is_wanted)
    }

    /// Prefetches the claim of a block that is wanted soon.
    #[inline]
    pub(super) fn prefetch(&self, block: usize) {
        if let Some(claims) = &self.claims {
            prefetch_to_write(&claims.0[block]);
        }
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.is_inside.set(false);
        self.give_back();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(blocks: impl IntoIterator<Item = usize>) -> NumberSet {
        blocks.into_iter().collect()
    }

    fn two() -> (Hold, Hold) {
        let claims = Arc::new(Claims::new());
        (Hold::new(claims.clone()), Hold::new(claims))
    }

    #[test]
    fn a_block_is_one_cores_at_a_time() {
        let (one, other) = two();
        assert!(one.try_take(3) && one.try_take(200) && one.try_take(3));
        assert!(!other.try_take(3) && other.try_take(4));
        assert!(one.has(3) && !one.has(4) && other.has(4));
        one.give_back();
        assert!(!one.has(3) && other.try_take(3) && other.try_take(200));
    }

    #[test]
    fn several_are_taken_all_or_none() {
        let (one, other) = two();
        assert!(one.try_take(5));
        assert!(!other.try_take_all(&set([4, 5, 6])));
        assert!(one.try_take(4) && one.try_take(6));
        one.give_back();
        assert!(other.try_take_all(&set([4, 5, 6])) && other.has_all(&set([4, 6])));
    }

    #[test]
    fn parked_blocks_are_used_in_turns_and_stay_claimed() {
        let ((one, other), alone) = (two(), Hold::of_all());
        let blocks = set([1, 2]);
        for hold in [&one, &alone] {
            assert!(hold.try_take_all(&blocks));
            hold.park(&blocks);
            assert!(!hold.try_take(1) && hold.want(&blocks));
            assert!(hold.try_take(3));
            let before = hold.enter(&blocks);
            assert!(hold.has_all(&blocks) && hold.try_take(4));
            hold.give_back();
            assert!(hold.has_all(&blocks));
            hold.leave(&before);
            assert!(hold.has(3) && !hold.has(1));
            hold.free(&blocks);
            hold.give_back();
            assert!(!hold.want(&blocks) && hold.try_take(4));
            hold.give_back();
        }
        assert!(other.try_take_all(&set([1, 2, 3, 4])));
    }

    #[test]
    fn who_frees_parked_blocks_hears_that_somebody_waits() {
        let (one, other) = two();
        let blocks = set([1, 2]);
        for is_wanted in [true, false] {
            assert!(one.try_take_all(&blocks) && !other.want(&blocks));
            one.park(&blocks);
            assert!(!is_wanted || other.want(&set([2, 3])) && other.want(&set([2])));
            assert_eq!(one.free(&blocks), is_wanted);
        }
    }
}
