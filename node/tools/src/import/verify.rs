//! `ringfort import --verify`: compares the keys of both sides, and lists the differences.
//!
//! With `--follow`, all keys are compared while the source is in use, and each again after it has
//! been copied. So only the keys that changed last remain to be compared after the stop.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use ringfort_client::terminal::{counted, quoted};

use super::copier::{Copier, Key, by_database, libraries};
use super::digest::DigestReader;
use super::quirks::Quirks;
use super::scan::Scan;
use super::throttle::Throttle;
use crate::definitions::Definitions;
use crate::error::{Error, Result};
use crate::progress::{Progress, Unit, note, report};
use crate::replies::Words;

/// Keys that differ are compared again after this time, because an import may be following.
const SECOND_LOOK: Duration = Duration::from_millis(200);

/// A key that changes constantly is compared at most this often.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);

pub struct Verifier {
    source: DigestReader,
    target: DigestReader,
    /// The keys that differed when they were last compared, with that time. It is `None` once the
    /// user has been warned.
    suspects: BTreeMap<Key, Option<Instant>>,
    /// The copied keys that have yet to be compared in this round.
    round: Vec<Key>,
    round_began: Instant,
    /// The number of keys that the scan of the source has returned.
    pub scanned: u64,
}

struct Difference {
    key: Key,
    description: String,
}

/// Compares both sides once, and copies nothing.
pub fn run(mut copier: Copier) -> Result<()> {
    let layout = |it: &mut Copier| -> Result<_> {
        Ok([
            it.source.processes()?,
            it.source.slot_map()?,
            it.target.processes()?,
            it.target.slot_map()?,
        ])
    };
    let before = layout(&mut copier)?;
    let mut verifier = Verifier::new(&mut copier)?;
    let mut listed = BTreeSet::new();
    // Listing the differences as they are found shows a wrong target at once.
    verifier
        .compare_all(&mut copier, &mut |verifier, copier| verifier.list(copier, &mut listed))?;
    let differences = listed.len() as u64 + list_other_differences(&mut copier)?;
    if layout(&mut copier)? != before {
        return Err(Error::new(
            "slots moved or a primary changed, so some keys may not have been compared",
        ));
    }
    check_no_differences(differences)?;
    report(format!("Compared {}, and found no differences", counted(verifier.scanned, "key")));
    Ok(())
}

impl Verifier {
    pub fn new(copier: &mut Copier) -> Result<Verifier> {
        copier.flush()?;
        Ok(Verifier {
            source: DigestReader::new(copier.quirks.clone()),
            target: DigestReader::new(Quirks::of_target(&mut copier.target)?),
            suspects: BTreeMap::new(),
            round: Vec::new(),
            round_began: Instant::now(),
            scanned: 0,
        })
    }

    /// Compares all keys of both sides, and calls `between` after each batch.
    pub fn compare_all(
        &mut self,
        copier: &mut Copier,
        between: &mut dyn FnMut(&mut Verifier, &mut Copier) -> Result<()>,
    ) -> Result<()> {
        let mut scan = Scan::begin(&mut copier.source)?;
        let progress = Progress::new("Comparing", Unit::Count("keys"), scan.total);
        let mut differing = 0;
        while let Some((database, keys)) =
            scan.next(&mut copier.source, copier.throttle.batch_keys())?
        {
            progress.advance(keys.len() as u64);
            differing += self.compare(copier, database, keys)?.len();
            between(self, copier)?;
        }
        drop(progress);
        self.scanned = scan.done;
        scan.check_complete(&mut copier.source)?;
        // A target that has all keys of the source, and equally many, has no others.
        let target_keys: u64 = copier.target.keys_by_database()?.values().sum();
        if differing == 0 && scan.done == scan.total && target_keys == scan.total {
            return Ok(());
        }
        copier.find_extra_keys(|copier, database, keys| {
            self.compare(copier, database, keys)?;
            between(self, copier)
        })
    }

    /// Compares one batch of the keys that have been copied since their last comparison. The target
    /// has all writes with events until `complete_until`.
    pub fn advance(&mut self, copier: &mut Copier, complete_until: Instant) -> Result<()> {
        if self.round.is_empty() && self.round_began.elapsed() >= ROUND_INTERVAL {
            self.begin_round(copier);
            self.warn_of_lasting_differences(copier, complete_until)?;
        }
        let start = self.round.len().saturating_sub(copier.throttle.batch_keys());
        let keys = self.round.split_off(start);
        self.compare_each(copier, keys).map(drop)
    }

    /// Returns the number of keys that a stop at this time would have to compare.
    pub fn pending(&self, copier: &Copier) -> usize {
        self.suspects.len() + self.round.len() + copier.copied.as_ref().map_or(0, BTreeSet::len)
    }

    /// Compares the remaining keys, once the source has stopped changing and the target is complete.
    pub fn finish(mut self, copier: &mut Copier) -> Result<()> {
        self.begin_round(copier);
        let keys = std::mem::take(&mut self.round);
        self.compare_each(copier, keys)?;
        let mut listed = BTreeSet::new();
        self.list(copier, &mut listed)?;
        check_no_differences(listed.len() as u64 + list_other_differences(copier)?)
    }

    fn begin_round(&mut self, copier: &mut Copier) {
        self.round_began = Instant::now();
        for key in copier.copied.replace(BTreeSet::new()).unwrap_or_default() {
            self.suspects.remove(&key);
            self.round.push(key);
        }
    }

    /// Warns of the keys that still differ although no event has named them. Otherwise the user
    /// would learn of them only during the outage.
    fn warn_of_lasting_differences(&mut self, copier: &mut Copier, until: Instant) -> Result<()> {
        let is_due = |found: &Option<Instant>| found.is_some_and(|it| it + SECOND_LOOK < until);
        let due = self.suspects.iter().filter(|(_, found)| is_due(found));
        let keys = due.map(|(key, _)| key.clone()).take(copier.throttle.batch_keys()).collect();
        for difference in self.compare_each(copier, keys)? {
            note(format!("Warning: {difference}"));
            self.suspects.insert(difference.key, None);
        }
        Ok(())
    }

    /// Compares the suspects again, and lists those that differ and are not `listed` yet.
    fn list(&mut self, copier: &mut Copier, listed: &mut BTreeSet<Key>) -> Result<()> {
        if self.suspects.is_empty() {
            return Ok(());
        }
        std::thread::sleep(SECOND_LOOK);
        let keys = self.suspects.keys().cloned().collect();
        for difference in self.compare_each(copier, keys)? {
            let line = difference.to_string();
            if listed.insert(difference.key) {
                report(line);
            }
        }
        self.suspects.clear();
        Ok(())
    }

    fn compare_each(&mut self, copier: &mut Copier, keys: Vec<Key>) -> Result<Vec<Difference>> {
        let mut differences = Vec::new();
        for (database, keys) in by_database(keys) {
            for keys in keys.chunks(copier.throttle.batch_keys()) {
                differences.extend(self.compare(copier, database, keys.to_vec())?);
            }
        }
        Ok(differences)
    }

    /// Reads `keys` from both sides at the same time, and updates the suspects.
    fn compare(
        &mut self,
        copier: &mut Copier,
        database: u32,
        keys: Words,
    ) -> Result<Vec<Difference>> {
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        copier.flush()?;
        copier.throttle.spend(keys.len(), 0);
        let target_database = copier.target_database(database);
        let (source, target) = std::thread::scope(|scope| {
            let target = scope.spawn(|| {
                let mut unlimited = Throttle::new(None, None);
                self.target.read(&mut copier.target, target_database, &keys, &mut unlimited)
            });
            let source =
                self.source.read(&mut copier.source, database, &keys, &mut copier.throttle);
            (source, target.join().expect("a panic aborts the process"))
        });
        let mut differences = Vec::new();
        for (key, (source, target)) in keys.into_iter().zip(source?.iter().zip(&target?)) {
            let key = (database, key);
            let Some(description) = source.difference(target) else {
                self.suspects.remove(&key);
                continue;
            };
            self.suspects.insert(key.clone(), Some(Instant::now()));
            differences.push(Difference { key, description });
        }
        Ok(differences)
    }
}

impl std::fmt::Display for Difference {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (database, key) = &self.key;
        write!(out, "{} in database {database}: {}", quoted(key), self.description)
    }
}

/// Lists the function libraries and search definitions that differ, and returns their number.
fn list_other_differences(copier: &mut Copier) -> Result<u64> {
    let mut differences = 0;
    if let Some(source) = libraries(&mut copier.source)? {
        let target = libraries(&mut copier.target)?.unwrap_or_default();
        let extra = copier.extra_libraries(&source)?;
        let differing = source.keys().filter(|name| source.get(*name) != target.get(*name));
        for name in differing.chain(&extra) {
            report(format!("The function library {name} differs"));
            differences += 1;
        }
    }
    if let Some(source) = Definitions::of_source(&mut copier.source)? {
        for name in source.differences(&Definitions::of_target(&mut copier.target)?) {
            report(format!("The search definition {} differs", quoted(name.as_bytes())));
            differences += 1;
        }
    }
    Ok(differences)
}

fn check_no_differences(count: u64) -> Result<()> {
    match count {
        0 => Ok(()),
        _ => Err(Error::new(format!("found {}", counted(count, "difference")))),
    }
}
