//! A container that is stored as runs of items, which its copies share.

use std::ops::Range;
use std::sync::Arc;

use ringfort_collections::cow::COUNTS_BYTES;
use ringfort_collections::defrag::Mover;

use super::build::RUN_BYTES;
use super::names::Names;
use super::runs::Runs;
use super::{Items, Node, Packer};

/// An object with more members has an index.
const UNINDEXED_MAX: usize = 32;
/// An index that takes this much memory per member, after removals, is dropped or built again.
const INDEX_BYTES_PER_MEMBER_MAX: usize = 64;

/// An array or an object that has outgrown one run, or has a large item. It stays in this form when
/// it shrinks.
#[derive(Clone, Debug, Default)]
pub struct Large {
    is_object: bool,
    runs: Runs,
    /// The memory of the runs, with their descendants.
    run_bytes: usize,
    names: Option<Arc<Names>>,
}

/// Consecutive items of a container: either packed ones, or one whose value is large. A clone
/// shares its memory.
#[derive(Clone, Debug)]
pub struct Run {
    /// The position after its last item.
    pub(super) end: usize,
    /// The packed items, or the name of `child`.
    pub bytes: Arc<[u8]>,
    /// The value of the run's only item, if that is large.
    pub child: Option<Arc<Large>>,
}

impl Run {
    fn memory_bytes(&self) -> usize {
        let child_bytes = self.child.as_ref().map_or(0, |child| child.memory_bytes());
        size_of::<Run>() + COUNTS_BYTES + self.bytes.len() + child_bytes
    }

    fn has_room(&self) -> bool {
        self.child.is_none() && self.bytes.len() < RUN_BYTES * 3 / 4
    }
}

impl Large {
    /// Takes runs whose `end`s count from the container's start. Indexes a long object.
    pub(super) fn new(is_object: bool, runs: Vec<Run>) -> Large {
        let run_bytes = runs.iter().map(Run::memory_bytes).sum();
        let mut large = Large { is_object, runs: Runs::new(runs), run_bytes, names: None };
        large.index_if_long();
        large
    }

    /// Whether it is an object rather than an array.
    pub fn is_object(&self) -> bool {
        self.is_object
    }

    /// Returns the runs in the order of their items. None is empty.
    pub fn runs(&self) -> impl Iterator<Item = &Run> {
        self.runs.iter()
    }

    /// Frees runs from the end while the `budget` lasts, and returns whether any are left. A shared
    /// container has nothing to free. Each run takes 1 from the budget. Afterwards the container is
    /// only fit to be dropped.
    pub fn drop_some(this: &mut Arc<Large>, budget: &mut usize) -> bool {
        let Some(large) = Arc::get_mut(this) else { return false };
        loop {
            let page = large.runs.last_own_page();
            let Some(run) = page.last_mut() else { return false };
            if run.child.as_mut().is_some_and(|child| Large::drop_some(child, budget))
                || *budget == 0
            {
                return true;
            }
            page.pop();
            *budget -= 1;
        }
    }

    /// Returns the number of items, in constant time.
    pub fn len(&self) -> usize {
        self.start_of(self.runs.len())
    }

    /// Returns the memory of the runs, their descendants and the index, in constant time.
    pub fn memory_bytes(&self) -> usize {
        let index_bytes = self.names.as_ref().map_or(0, |names| names.memory_bytes());
        COUNTS_BYTES + size_of::<Large>() + self.run_bytes + index_bytes
    }

    /// Returns the size of the items that no copy shares. It stops counting at about `bytes_max`.
    pub fn unshared_bytes(&self, bytes_max: usize) -> usize {
        let mut bytes = 0;
        for run in self.runs.unshared() {
            if Arc::strong_count(&run.bytes) == 1 {
                bytes += run.bytes.len();
            }
            if bytes >= bytes_max {
                break;
            }
            if let Some(child) = &run.child
                && Arc::strong_count(child) == 1
            {
                bytes += child.unshared_bytes(bytes_max - bytes);
            }
        }
        bytes
    }

    fn start_of(&self, run: usize) -> usize {
        run.checked_sub(1).map_or(0, |previous| self.runs[previous].end)
    }

    /// Iterates over the items from the start of a run.
    #[inline]
    pub(super) fn items_from_run(&self, run: usize) -> Items<'_> {
        let (runs, pages) = self.runs.split_at(run);
        Items { rest: &[], runs, pages, is_object: self.is_object }
    }

    /// Finds the run of `position` by binary search, and scans that run.
    pub(super) fn items_from(&self, position: usize) -> Items<'_> {
        let run = self.runs.number_at(position);
        self.items_from_run(run).skipping(position - self.start_of(run))
    }

    /// Whether it has a hash index of its names, which only an object can.
    pub(super) fn is_indexed(&self) -> bool {
        self.names.is_some()
    }

    /// Returns the number of distinct names in the index, or 0 without one.
    pub(super) fn indexed_len(&self) -> usize {
        self.names.as_ref().map_or(0, |names| names.len())
    }

    /// Returns a member's position and value. Finds nothing without an index.
    pub(super) fn indexed_member(&self, name: &[u8]) -> Option<(usize, Node<'_>)> {
        self.names.as_ref()?.candidates(name).find_map(|position| {
            let item = self.items_from(position).next()?;
            if item.name() == name { Some((position, item.value)) } else { None }
        })
    }

    fn index_if_long(&mut self) {
        if !self.is_object || self.len() <= UNINDEXED_MAX || self.is_indexed() {
            return;
        }
        let mut names = Names::with_capacity(self.len());
        for (position, item) in self.items_from(0).enumerate() {
            let is_at = |other| {
                self.items_from(other).next().is_some_and(|found| found.name() == item.name())
            };
            names.insert(item.name(), position, is_at);
        }
        self.names = Some(Arc::new(names));
    }

    /// Calls `edit` if the item at `position` is large, and returns whether it is.
    pub(super) fn edit_child(&mut self, position: usize, edit: impl FnOnce(&mut Large)) -> bool {
        let run = self.runs.number_at(position);
        let Some(child) = &mut self.runs[run].child else { return false };
        self.run_bytes -= child.memory_bytes();
        edit(Arc::make_mut(child));
        self.run_bytes += child.memory_bytes();
        true
    }

    /// Replaces the items in `range` by those that `write` packs, which it may derive from the
    /// container. In an object, other members must keep their positions, and names must stay
    /// distinct. `keeps_names` promises that the new items have the names of the old ones.
    pub(super) fn splice(
        &mut self,
        range: Range<usize>,
        keeps_names: bool,
        write: impl FnOnce(&Large, &mut Packer, &mut Vec<u8>),
    ) {
        let mut first = self.runs.number_at(range.start);
        let mut last = if range.end == 0 { 0 } else { self.runs.number_at(range.end - 1) + 1 };
        // Taking in neighbours with room keeps runs from getting ever shorter.
        if first > 0 && self.runs[first - 1].has_room() {
            first -= 1;
        }
        if self.runs.get(last).is_some_and(Run::has_room) {
            last += 1;
        }
        let start = self.start_of(first);
        let end = self.start_of(last);

        let out = &mut Vec::with_capacity(2 * RUN_BYTES);
        let mut packer = Packer::new(out, self.is_object);
        self.items_from(start).take(range.start - start).for_each(|item| packer.push(out, item));
        write(self, &mut packer, out);
        self.items_from(range.end).take(end - range.end).for_each(|item| packer.push(out, item));
        let mut runs = packer.into_runs(out);
        runs.iter_mut().for_each(|run| run.end += start);
        let new_end = runs.last().map_or(start, |run| run.end);

        let names = if keeps_names { None } else { self.names.take() };
        let names = names.map(|mut names| {
            for (position, item) in range.clone().zip(self.items_from(range.start)) {
                Arc::make_mut(&mut names).remove(item.name(), position);
            }
            names
        });
        if new_end != end {
            self.runs.edit_from(last, |run| run.end = run.end - end + new_end);
        }
        self.run_bytes += runs.iter().map(Run::memory_bytes).sum::<usize>();
        self.run_bytes -= (first..last).map(|run| self.runs[run].memory_bytes()).sum::<usize>();
        self.runs.splice(first..last, runs);
        if let Some(mut names) = names
            && names.memory_bytes() < INDEX_BYTES_PER_MEMBER_MAX * self.len()
        {
            let added = range.start..range.end + new_end - end;
            for (position, item) in added.zip(self.items_from(range.start)) {
                Arc::make_mut(&mut names).insert(item.name(), position, |_| false);
            }
            self.names = Some(names);
        }
        self.index_if_long();
    }

    /// Offers the runs and the large descendants to `mover`. Skips a container that is shared with
    /// a copy.
    pub fn defragment(this: &mut Arc<Large>, mover: &mut Mover) {
        let Some(large) = mover.unshared(this) else { return };
        large.runs.defragment(mover, |mover, runs| {
            mover.parts(runs.iter_mut(), |mover, run| _ = mover.arc_slice(&mut run.bytes));
            for child in runs.iter_mut().filter_map(|run| run.child.as_mut()) {
                Large::defragment(child, mover);
            }
        });
        mover.parts(std::iter::once(this), |mover, this| _ = mover.arc(this));
    }
}
