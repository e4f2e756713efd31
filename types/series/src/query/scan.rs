//! Finds a query's series in the stripes' label indexes, in steps of bounded length.
//!
//! The first step has all stripes, so a query that ends in it sees its series at one instant. A later
//! step needs only one stripe, unless LATEST makes it read the series' sources.

use std::collections::VecDeque;

use ringfort_core::keyspace::keys::Keys;
use ringfort_resp::slot::{STRIPES, slot_of};
use ringfort_store::number_set::NumberSet;
use ringfort_store::{Descriptor, LabelCursor, LabelHash};

use super::{Found, Kind, Query};
use crate::commands::{links, visible};

/// The lookups in the index that one step makes beyond the first in each stripe. With the copies of
/// the series that they can find, they take up to a millisecond.
const LOOKUPS_PER_STEP: usize = 2500;

/// The most cold values that one step loads, which bounds their memory.
const COLD_PER_STEP: usize = 32;

pub struct Scan<'a> {
    query: &'a Query,
    conditions: Vec<Vec<LabelHash>>,
    /// The stripes that have yet to be searched, and the place in the first of them.
    stripes: NumberSet,
    cursor: LabelCursor,
    /// The series that have been found, but not read.
    pending: VecDeque<Descriptor>,
}

impl<'a> Scan<'a> {
    /// `keys` must have all stripes, for this call and the first step.
    pub fn new(query: &'a Query, keys: &Keys) -> Scan<'a> {
        Scan {
            query,
            conditions: query.filter.hashes(&keys.keyspace.hasher),
            stripes: keys.keyspace.databases[keys.database].used_stripes(),
            cursor: LabelCursor::START,
            pending: VecDeque::new(),
        }
    }

    /// Returns the stripes to lock for the next step, or `None` at the end.
    pub fn next_stripes(&self) -> Option<NumberSet> {
        let pending = self.pending.front().map(|first| slot_of(first.key()).stripe());
        let stripe = pending.or(self.stripes.iter().next())?;
        Some(if self.query.has_latest() { NumberSet::all(STRIPES) } else { NumberSet::of(stripe) })
    }

    /// Begins a step on the `locked` stripes. It may be repeated until [`Scan::read`] ends the step.
    pub fn find(&mut self, keys: &Keys, locked: &NumberSet) {
        if self.pending.is_empty() {
            self.search(keys, locked);
        }
    }

    /// Returns some keys whose cold values this step should read.
    pub fn cold(&self, keys: &Keys, locked: &NumberSet) -> Vec<Box<[u8]>> {
        let readable = self.pending.iter().take_while(|it| is_locked(it, locked));
        readable.flat_map(|it| self.cold_keys(keys, it.key())).take(COLD_PER_STEP).collect()
    }

    /// Ends a step, and adds what it has read to `found`.
    pub fn read(&mut self, keys: &Keys, locked: &NumberSet, found: &mut Vec<Found>) {
        while let Some(next) = self.pending.front()
            && is_locked(next, locked)
            && self.cold_keys(keys, next.key()).next().is_none()
        {
            found.extend(self.copy(keys, next.key()));
            self.pending.pop_front();
        }
    }

    fn search(&mut self, keys: &Keys, locked: &NumberSet) {
        let database = &keys.keyspace.databases[keys.database];
        let mut lookups = LOOKUPS_PER_STEP;
        let mut candidates = Vec::new();
        let mut finished = NumberSet::default();
        for stripe in self.stripes.iter().take_while(|stripe| locked.contains(*stripe)) {
            lookups += 1;
            let from = std::mem::replace(&mut self.cursor, LabelCursor::START);
            let rest = database.find_labelled(
                stripe,
                &self.conditions,
                from,
                &mut lookups,
                &mut candidates,
            );
            if let Some(cursor) = rest {
                self.cursor = cursor;
                break;
            }
            finished.insert(stripe);
        }
        self.stripes = self.stripes.without(&finished);
        candidates.retain(|descriptor| self.query.filter.matches(descriptor));
        self.pending = candidates.into();
    }

    /// Returns those of the series `name` and its source that the query reads, but that are cold.
    fn cold_keys(&self, keys: &Keys, name: &[u8]) -> impl Iterator<Item = Box<[u8]>> + use<> {
        let mut cold = Vec::new();
        if self.query.reads_samples() {
            let key = keys.key(name);
            let source = visible(keys, &key).and_then(|series| series.source());
            let source =
                source.filter(|source| self.query.has_latest() && keys.may_link(&key, source));
            let is_cold =
                |name: &&[u8]| keys.visible(&keys.key(name)).is_some_and(|it| it.is_cold());
            cold.extend([name].into_iter().chain(source).filter(is_cold).map(Box::from));
        }
        cold.into_iter()
    }

    /// Copies the series `name`, unless an earlier step has found it and it no longer matches.
    fn copy(&self, keys: &Keys, name: &[u8]) -> Option<Found> {
        let key = keys.key(name);
        let series = visible(keys, &key);
        let descriptor = match series {
            Some(series) => series.description(),
            None => {
                keys.visible(&key).and(keys.keyspace.databases[keys.database].descriptor(&key))?
            }
        };
        if !self.query.filter.matches(descriptor) {
            return None;
        }
        let latest = |series| self.query.has_latest().then(|| links::latest(keys, &key, series))?;
        let mut found = Found { descriptor: descriptor.clone(), series: None, sample: None };
        match self.query.kind {
            Kind::Last { .. } => found.sample = latest(series?).or(series?.samples().last()),
            Kind::Ranges(_) => {
                found.sample = latest(series?);
                found.series = Some(Box::new(series?.clone()));
            }
            Kind::Keys | Kind::LabelNames | Kind::LabelValues(_) => {}
        }
        Some(found)
    }
}

fn is_locked(descriptor: &Descriptor, locked: &NumberSet) -> bool {
    locked.contains(slot_of(descriptor.key()).stripe())
}
