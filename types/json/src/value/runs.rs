//! The list of a large container's runs.
//!
//! An index or a snapshot shares a document, so its next edit copies this list. A long list is
//! therefore in pages, and an edit copies only those that it changes.

use std::ops::{Index, IndexMut, Range};
use std::sync::Arc;

use ringfort_collections::defrag::Mover;

use super::Run;

/// A page holds about 64 KiB of items.
const PAGE_RUNS: usize = 64;

pub type Page = Arc<Vec<Run>>;

/// No page is empty, and all but the last are full.
#[derive(Clone, Debug, Default)]
pub struct Runs {
    /// Most containers have only this page, which needs no allocation for its counts.
    first_page: Vec<Run>,
    later_pages: Vec<Page>,
}

impl Runs {
    pub fn new(mut runs: Vec<Run>) -> Runs {
        if runs.len() <= PAGE_RUNS {
            runs.shrink_to_fit();
            return Runs { first_page: runs, later_pages: Vec::new() };
        }
        let mut paged = Runs::default();
        runs.into_iter().for_each(|run| paged.push(run));
        paged
    }

    pub fn len(&self) -> usize {
        match self.later_pages.last() {
            None => self.first_page.len(),
            Some(last) => self.later_pages.len() * PAGE_RUNS + last.len(),
        }
    }

    pub fn get(&self, number: usize) -> Option<&Run> {
        self.split_at(number).0.first()
    }

    /// Returns the runs of one page from `number` on, and the pages after that.
    pub fn split_at(&self, number: usize) -> (&[Run], &[Page]) {
        let Some(later) = (number / PAGE_RUNS).checked_sub(1) else {
            return (self.first_page.get(number..).unwrap_or_default(), &self.later_pages);
        };
        match self.later_pages.get(later..) {
            Some([page, rest @ ..]) => (page.get(number % PAGE_RUNS..).unwrap_or_default(), rest),
            _ => (&[], &[]),
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = &Run> {
        self.first_page.iter().chain(self.later_pages.iter().flat_map(|page| page.iter()))
    }

    /// Like [`Runs::iter`], but skips the pages that a copy shares.
    pub fn unshared(&self) -> impl Iterator<Item = &Run> {
        let own_pages = self.later_pages.iter().filter(|page| Arc::strong_count(page) == 1);
        self.first_page.iter().chain(own_pages.flat_map(|page| page.iter()))
    }

    /// Returns the number of the run that has the item at `position`, or the length if none has.
    pub fn number_at(&self, position: usize) -> usize {
        let page = self.later_pages.partition_point(|page| page[0].end <= position);
        let (runs, _) = self.split_at(page * PAGE_RUNS);
        page * PAGE_RUNS + runs.partition_point(|run| run.end <= position)
    }

    /// Replaces the runs in `range`. Unless their number stays the same, all later ones move.
    pub fn splice(&mut self, range: Range<usize>, runs: Vec<Run>) {
        if runs.len() == range.len() {
            return range.zip(runs).for_each(|(number, run)| self[number] = run);
        }
        let mut moved = self.split_off(range.start);
        moved.splice(..range.len(), runs);
        moved.into_iter().for_each(|run| self.push(run));
        if self.first_page.len() < self.first_page.capacity() / 4 {
            self.first_page.shrink_to_fit();
        }
        if self.later_pages.len() < self.later_pages.capacity() / 4 {
            self.later_pages.shrink_to_fit();
        }
    }

    /// Calls `edit` with each run from `number` on.
    pub fn edit_from(&mut self, number: usize, mut edit: impl FnMut(&mut Run)) {
        self.first_page.iter_mut().skip(number).for_each(&mut edit);
        for (later, page) in self.later_pages.iter_mut().enumerate() {
            let skipped = number.saturating_sub((later + 1) * PAGE_RUNS);
            if skipped < page.len() {
                Arc::make_mut(page)[skipped..].iter_mut().for_each(&mut edit);
            }
        }
    }

    fn push(&mut self, run: Run) {
        if self.first_page.len() < PAGE_RUNS {
            return self.first_page.push(run);
        }
        match self.later_pages.last_mut() {
            Some(last) if last.len() < PAGE_RUNS => Arc::make_mut(last).push(run),
            _ => self.later_pages.push(Arc::new(vec![run])),
        }
    }

    /// Removes and returns the runs from `number` on.
    fn split_off(&mut self, number: usize) -> Vec<Run> {
        let kept_later_pages = number.div_ceil(PAGE_RUNS).saturating_sub(1);
        let whole_pages = self.later_pages.split_off(kept_later_pages);
        let mut removed = match self.later_pages.last_mut() {
            None => self.first_page.split_off(number),
            Some(last) => Arc::make_mut(last).split_off(number - kept_later_pages * PAGE_RUNS),
        };
        removed.extend(whole_pages.into_iter().flat_map(Arc::unwrap_or_clone));
        removed
    }

    /// Returns the last page that is not empty or shared, after dropping those that follow it.
    /// Afterwards the list is only fit to be dropped.
    pub fn last_own_page(&mut self) -> &mut Vec<Run> {
        let is_useless = |page: &mut Page| page.is_empty() || Arc::strong_count(page) > 1;
        while self.later_pages.pop_if(is_useless).is_some() {}
        self.later_pages.last_mut().map_or(&mut self.first_page, Arc::make_mut)
    }

    /// Offers the pages to `mover`, and passes the runs of each to `visit`. Skips shared pages.
    pub fn defragment(&mut self, mover: &mut Mover, visit: impl Fn(&mut Mover, &mut [Run])) {
        visit(mover, &mut self.first_page);
        for page in &mut self.later_pages {
            if let Some(page) = mover.unshared(page) {
                visit(mover, page);
            }
        }
        mover.parts(self.later_pages.iter_mut(), |mover, page| {
            if let Some(runs) = mover.arc(page) {
                mover.vec(runs);
            }
        });
        mover.parts(std::iter::once(self), |mover, this| {
            mover.vec(&mut this.first_page);
            mover.vec(&mut this.later_pages);
        });
    }
}

impl Index<usize> for Runs {
    type Output = Run;

    fn index(&self, number: usize) -> &Run {
        self.get(number).expect("the run exists")
    }
}

impl IndexMut<usize> for Runs {
    fn index_mut(&mut self, number: usize) -> &mut Run {
        match (number / PAGE_RUNS).checked_sub(1) {
            None => &mut self.first_page[number],
            Some(later) => &mut Arc::make_mut(&mut self.later_pages[later])[number % PAGE_RUNS],
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn runs_of(ends: impl IntoIterator<Item = usize>) -> Vec<Run> {
        ends.into_iter().map(|end| Run { end, bytes: Arc::default(), child: None }).collect()
    }

    fn ends_of(runs: &Runs) -> Vec<usize> {
        runs.iter().map(|run| run.end).collect()
    }

    /// Favours the borders of pages.
    fn count() -> impl Strategy<Value = usize> {
        let near_border = (0..4_usize, 0..3_usize)
            .prop_map(|(page, offset)| (page * PAGE_RUNS + offset).saturating_sub(1));
        prop_oneof![0..4 * PAGE_RUNS, near_border]
    }

    proptest! {
        #[test]
        fn splices_match_a_vector_and_leave_copies_alone(
            splices in prop::collection::vec((count(), count(), count()), 1..20),
        ) {
            let mut runs = Runs::default();
            let mut model = Vec::new();
            for (step, (start, removed, added)) in splices.into_iter().enumerate() {
                let range = start.min(model.len())..(start + removed).min(model.len());
                let ends = step * 1000..step * 1000 + added;
                let copy = runs.clone();
                runs.splice(range.clone(), runs_of(ends.clone()));
                prop_assert_eq!(&ends_of(&copy), &model);
                model.splice(range, ends);
                prop_assert_eq!(&ends_of(&runs), &model);
                prop_assert_eq!(runs.len(), model.len());
                for number in 0..=model.len() {
                    prop_assert_eq!(runs.get(number).map(|run| run.end), model.get(number).copied());
                }
            }
        }

        #[test]
        fn an_edit_reaches_the_runs_from_its_start(len in count(), start in count()) {
            let mut runs = Runs::new(runs_of(0..len));
            runs.edit_from(start, |run| run.end = start);
            let expected: Vec<_> = (0..len).map(|end| end.min(start)).collect();
            prop_assert_eq!(ends_of(&runs), expected);
        }

        #[test]
        fn a_position_leads_to_its_run(len in count()) {
            let runs = Runs::new(runs_of((1..=len).map(|number| 2 * number)));
            for position in 0..=2 * len {
                prop_assert_eq!(runs.number_at(position), position / 2);
            }
        }
    }

    /// Regression: appending to an indexed array must not take time in proportion to its length.
    #[test]
    fn appending_to_a_copy_shares_all_pages_between_the_first_and_the_last() {
        let len = 100 * PAGE_RUNS - 1;
        let original = Runs::new(runs_of(0..len));
        let mut copy = original.clone();
        copy.splice(len - 1..len, runs_of([len - 1, len]));
        let is_own = |page: &&Page| Arc::strong_count(page) == 1;
        assert_eq!(copy.later_pages.iter().filter(is_own).count(), 1);
    }
}
