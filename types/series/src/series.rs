//! The value of a time series key.
//!
//! Its [`Descriptor`] has its labels and its links: first its source, if it has one, and then the
//! destination of each rule. A rule is in effect only while both ends link to each other. So deleting
//! or replacing a key need not touch the other end.

use std::ops::RangeInclusive;

use ringfort_collections::defrag::{Defragment, Mover};
use ringfort_resp::error::Error;
use ringfort_store::extension::{ExtensionType, ExtensionValue, Saved};
use ringfort_store::{Descriptor, DropSome};

use crate::format;
use crate::options::{DuplicatePolicy, Options};
use crate::range::Selection;
use crate::rule::{Compaction, Rule};
use crate::samples::{Sample, Samples, Time};

const TOO_OLD: Error = Error::state("ERR TSDB: Timestamp is older than retention");
const DUPLICATE: Error = Error::state(
    "ERR TSDB: Error at upsert, update is not supported when DUPLICATE_POLICY is set to BLOCK mode, \
     or either current or new value is NaN and DUPLICATE_POLICY is MAX/MIN/SUM",
);

/// Samples beyond the retention are only hidden at first, as in Redis. So deleting a sample with a
/// wrong, late time usually brings them back. They are freed in multiples of this number, whenever
/// the series' length is one. That depends only on the writes, so a replica frees the same.
const TRIM_LEN: usize = 256;

/// The most samples that one write frees.
const TRIM_LEN_MAX: usize = 64 * TRIM_LEN;

#[derive(Clone, Debug)]
pub struct Series {
    descriptor: Descriptor,
    pub options: Options,
    samples: Samples,
    has_source: bool,
    rules: Box<[Rule]>,
}

/// The changes that a write causes, each with the name of its destination.
pub type Compactions = Vec<(Box<[u8]>, Compaction)>;

/// What [`Series::add`] has done with a sample.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Added {
    Stored,
    /// It is too close to the newest sample, which has this time.
    Ignored(Time),
}

impl Series {
    /// `descriptor` must have no links.
    pub fn new(descriptor: Descriptor, options: Options) -> Series {
        let samples = Samples::default();
        Series { descriptor, options, samples, has_source: false, rules: Box::default() }
    }

    pub fn with_samples(self, samples: Samples) -> Series {
        Series { samples, ..self }
    }

    pub fn description(&self) -> &Descriptor {
        &self.descriptor
    }

    /// Returns all stored samples, also those beyond the retention.
    pub fn samples(&self) -> &Samples {
        &self.samples
    }

    /// Returns the earliest time within the retention.
    pub fn retained_from(&self) -> Time {
        match (self.samples.last(), self.options.retention_ms) {
            (Some(last), retention_ms @ 1..) => last.time.saturating_sub(retention_ms),
            _ => 0,
        }
    }

    /// Returns the samples within the retention.
    pub fn retained(&self) -> Selection<'_> {
        Selection::new(&self.samples, self.retained_from())
    }

    pub fn source(&self) -> Option<&[u8]> {
        if self.has_source { self.descriptor.links().next() } else { None }
    }

    /// Returns each rule with its destination, whether or not that links back.
    pub fn rules(&self) -> impl Iterator<Item = (&[u8], &Rule)> {
        self.descriptor.links().skip(self.has_source.into()).zip(&self.rules)
    }

    pub fn rule_to(&self, destination: &[u8]) -> Option<&Rule> {
        self.rules().find(|(name, _)| *name == destination).map(|(_, rule)| rule)
    }

    pub fn set_links(&mut self, source: Option<&[u8]>, rules: &[(Box<[u8]>, Rule)]) {
        let links = source.into_iter().chain(rules.iter().map(|(name, _)| &**name));
        self.descriptor = self.descriptor.with_links(&Vec::from_iter(links));
        self.has_source = source.is_some();
        self.rules = rules.iter().map(|(_, rule)| *rule).collect();
    }

    /// Adds a sample under this `policy`. Changes nothing if it fails.
    #[inline]
    pub fn add(
        &mut self,
        sample: Sample,
        policy: DuplicatePolicy,
        compactions: &mut Compactions,
    ) -> Result<Added, Error> {
        let last = self.samples.last();
        if let Some(last) = last.filter(|last| self.ignores(*last, sample, policy)) {
            return Ok(Added::Ignored(last.time));
        }
        if let Some(last) = last.filter(|last| sample.time <= last.time) {
            self.add_late(sample, policy, last.time, compactions)?;
            return Ok(Added::Stored);
        }
        self.samples.append(sample);
        if !self.rules.is_empty() {
            self.follow(compactions, |rule, samples, _| rule.append(samples, sample));
        }
        if self.samples.len().is_multiple_of(TRIM_LEN) {
            self.trim();
        }
        Ok(Added::Stored)
    }

    /// Removes the samples at these `times`, and returns their number.
    pub fn remove(&mut self, times: RangeInclusive<Time>, compactions: &mut Compactions) -> usize {
        let Some(newest) = self.samples.last().filter(|_| !times.is_empty()) else { return 0 };
        let removed = self.samples.remove(times.clone());
        let newest_now = self.samples.last().map(|last| last.time);
        self.follow(compactions, |rule, _, source| {
            rule.remove(source, &times, newest.time, newest_now)
        });
        removed
    }

    /// Applies a change that the source of this series has caused.
    pub fn apply(&mut self, compaction: Compaction) {
        match compaction {
            // It can fail only for a bucket that is already beyond this series' retention.
            Compaction::Finished(sample) => {
                _ = self.add(sample, DuplicatePolicy::Last, &mut Vec::new())
            }
            Compaction::Corrected(sample) => self.samples.put(sample),
            Compaction::Emptied(times) => _ = self.samples.remove(times),
        }
    }

    #[inline]
    fn ignores(&self, last: Sample, sample: Sample, policy: DuplicatePolicy) -> bool {
        policy == DuplicatePolicy::Last
            && sample.time.checked_sub(last.time).is_some_and(|ms| ms <= self.options.ignored_ms)
            && (sample.value - last.value).abs() <= self.options.ignored_difference
    }

    fn add_late(
        &mut self,
        Sample { time, value }: Sample,
        policy: DuplicatePolicy,
        newest: Time,
        compactions: &mut Compactions,
    ) -> Result<(), Error> {
        if time < self.retained_from() {
            return Err(TOO_OLD);
        }
        let len_before = self.samples.len();
        let merge = |old| policy.merge(old, value).ok_or(DUPLICATE);
        self.samples.update(time, |old| old.map_or(Ok(value), merge))?;
        self.follow(compactions, |rule, _, source| rule.correct(source, time, newest));
        if self.samples.len() > len_before && self.samples.len().is_multiple_of(TRIM_LEN) {
            self.trim();
        }
        Ok(())
    }

    /// Lets each rule follow a write. It gets all samples, and those within the retention.
    fn follow<C: IntoIterator<Item = Compaction>>(
        &mut self,
        compactions: &mut Compactions,
        step: impl Fn(&mut Rule, &Samples, &Selection) -> C,
    ) {
        let retained = Selection::new(&self.samples, self.retained_from());
        for (index, rule) in self.rules.iter_mut().enumerate() {
            for compaction in step(rule, &self.samples, &retained) {
                let name = self.descriptor.links().nth(usize::from(self.has_source) + index);
                compactions.push((name.expect("each rule has a link").into(), compaction));
            }
        }
    }

    #[cold]
    fn trim(&mut self) {
        let Some(expired_until) = self.retained_from().checked_sub(1) else { return };
        let expired = self.samples.count(0..=expired_until, TRIM_LEN_MAX).min(TRIM_LEN_MAX);
        let Some(index) = (expired / TRIM_LEN * TRIM_LEN).checked_sub(1) else { return };
        let time = self.samples.time_at(index).expect("it has been counted");
        self.samples.remove(0..=time);
    }
}

impl ExtensionValue for Series {
    fn extension_type(&self) -> &'static ExtensionType {
        format::type_of(self)
    }

    #[inline]
    fn memory_bytes(&self) -> usize {
        self.samples.memory_bytes() + size_of_val(&*self.rules)
    }

    fn save(&self) -> Vec<Saved> {
        format::save(self)
    }

    fn descriptor(&self) -> Option<&Descriptor> {
        Some(&self.descriptor)
    }

    fn set_descriptor(&mut self, descriptor: Descriptor) {
        if descriptor.links().len() == 0 {
            self.has_source = false;
            self.rules = Box::default();
        }
        self.descriptor = descriptor;
    }
}

impl Defragment for Series {
    fn defragment(&mut self, mover: &mut Mover) {
        mover.boxed_slice(&mut self.rules);
        self.samples.defragment(mover);
    }
}

impl DropSome for Series {
    fn drop_some(&mut self, budget: usize) -> bool {
        self.samples.drop_some(budget)
    }
}
