//! The course of an import: scans, following, and recovery from failures.
//!
//! A scan finds every key only if the source's processes and slots stay the same, and the target
//! keeps the copies only if its processes do. If this *layout* changes, the scan starts again.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use ringfort_client::terminal::{counted, quoted};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;

use super::copier::Copier;
use super::follower::Follower;
use super::fragments::Fragments;
use super::identity::{DataSet, check_distinct};
use super::scan::Scan;
use super::state::State;
use super::verify::Verifier;
use crate::definitions::{Definitions, check_none_missing};
use crate::error::{Error, Result, retry};
use crate::progress::{Progress, Unit, note, report};
use crate::target;

const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// Without `--follow`, an import gives up after this many failures without progress in between.
const FAILURES_MAX: u32 = 5;

/// A server with several threads may send an event shortly after the answer to a later PING.
const STOP_MARGIN: Duration = Duration::from_millis(200);

const FOLLOWING: &str = "Following the source's changes; Ctrl-C copies the last ones and stops";

const RESUME_ADVICE: &str = "Run the same command again to continue";

pub struct Import<'a> {
    pub copier: Copier,
    pub state: State,
    pub state_file: &'a Path,
    pub wait: Duration,
    /// Whether a scan also deletes the target's keys that the source lacks.
    pub prunes: bool,
    pub follows: bool,
    /// Whether the user has agreed to delete any key that the source lacks.
    pub mirrors: bool,
    /// Whether an import that follows also compares both sides.
    pub verifies: bool,
    /// Whether this run has finished a scan.
    pub has_scanned: bool,
    /// How many keys the scans of this run have deleted.
    pub deleted: u64,
    /// How many search definitions the target has refused in the last scan.
    pub refused_definitions: u64,
}

impl Import<'_> {
    pub fn run(mut self) -> Result<()> {
        let stop = Arc::new(AtomicBool::new(false));
        if self.follows {
            for signal in [SIGINT, SIGTERM] {
                // The second signal ends the process at once.
                let registered = flag::register_conditional_default(signal, stop.clone())
                    .and(flag::register(signal, stop.clone()));
                registered.expect("these signals can be handled");
            }
        }
        self.copier.failed = self.state.failed.clone();
        // Following would write the file for each change, and it prunes the target when it resumes.
        let state_file = (!self.follows).then(|| self.state_file.to_owned());
        self.copier.fragments = Fragments::new(self.state.fragments.clone(), state_file);
        let mut failures = 0;
        let mut furthest = 0;
        let summary = loop {
            let outcome = self
                .check_data_sets(failures == 0)
                .and_then(|()| if self.follows { self.follow(&stop) } else { self.copy_once() });
            let error = match outcome {
                Ok(summary) => break summary,
                Err(error) => error,
            };
            let done = self.state.scan.as_ref().map_or(0, |it| it.done);
            (failures, furthest) =
                if done > furthest { (1, done) } else { (failures + 1, furthest) };
            if !error.is_temporary() {
                return Err(error);
            }
            if !self.follows && failures == FAILURES_MAX {
                return Err(error.and(RESUME_ADVICE));
            }
            note(format!("Reconnecting: {error}"));
            self.reconnect(&stop)?;
        };
        std::fs::remove_file(self.state_file)
            .map_err(|error| Error::of_file(self.state_file, &error))?;
        match self.copier.failed.len() as u64 {
            0 => check_none_missing(self.refused_definitions).map(|()| report(summary))?,
            failed => {
                return Err(Error::new(format!(
                    "{} could not be copied; all others were",
                    counted(failed, "key")
                )));
            }
        }
        Ok(())
    }

    fn reconnect(&mut self, stop: &AtomicBool) -> Result<()> {
        let old = &self.copier;
        let wait = if self.follows { Duration::MAX } else { self.wait };
        std::thread::sleep(Duration::from_millis(100));
        let mut copier = retry(wait, || {
            check_not_stopped(stop)?;
            let mut copier = Copier::new(
                old.source.reopen()?,
                old.target.reopen()?,
                old.throttle.clone(),
                old.quirks.conversions.clone(),
            )?;
            check_distinct(&mut copier.source, &mut copier.target)?;
            layout(&mut copier)?;
            Ok(copier)
        })?;
        copier.failed = self.state.failed.clone();
        // Writes that the target had not confirmed are in it too, but the next scan repeats those.
        copier.ledger = std::mem::take(&mut self.copier.ledger);
        copier.fragments = std::mem::take(&mut self.copier.fragments);
        self.copier = copier;
        Ok(())
    }

    /// Fails if either side may have been replaced, and the target has keys that the source lacks.
    /// Those may be the target's own, or the last copies of keys that the source has lost.
    ///
    /// `--mirror` allows deleting them only if `is_start`. The user has not seen a later restart.
    fn check_data_sets(&mut self, is_start: bool) -> Result<()> {
        let source = DataSet::of(&mut self.copier.source)?;
        let target = DataSet::of(&mut self.copier.target)?;
        let is_same_source = self.state.is_from(&source);
        let is_same_target = self.state.is_to(&target);
        if !is_same_target {
            self.copier.fragments.forget();
        }
        let are_same = is_same_source && is_same_target;
        let may_delete = self.mirrors && (is_start || is_same_source);
        if !are_same && !may_delete && !self.state.is_merged {
            let extra = self.copier.count_extra_keys(&mut |_| Ok(()))?;
            if extra > 0 {
                let side = if is_same_source { "target" } else { "source" };
                let error = Error::new(format!(
                    "the {side} may have restarted or been replaced, and the target has {} that \
                     the source lacks",
                    counted(extra, "key")
                ));
                if self.mirrors {
                    return Err(error.and("Run the import again to delete those"));
                }
                return Err(error.and(advice_on_extra_keys(self.follows)));
            }
        }
        self.state.source_data = Some(source);
        self.state.target_data = Some(target);
        Ok(())
    }

    fn copy_once(&mut self) -> Result<String> {
        let began = Instant::now();
        let keys = counted(self.scan(&mut |_| Ok(()))?, "key");
        self.check_ledger()?;
        let summary = format!("Copied {keys} in {:.1} s", began.elapsed().as_secs_f64());
        if self.deleted == 0 {
            return Ok(summary);
        }
        Ok(format!("{summary}, and deleted {}", counted(self.deleted, "key")))
    }

    /// Fails if the target has lost keys that this run has written.
    fn check_ledger(&mut self) -> Result<()> {
        let Copier { ledger, source, quirks, target, .. } = &mut self.copier;
        let Some(loss) = ledger.find_loss(source, quirks, target)? else { return Ok(()) };
        if self.state.is_merged {
            // The target is in use, so its clients may have deleted them.
            note(format!("Warning: {loss}"));
            return Ok(());
        }
        Err(loss.and("Find what has deleted them, and run the same command again"))
    }

    /// Continues the saved scan if it is still valid, or else makes a new one. Calls `between` after
    /// each batch. Returns the number of keys.
    fn scan(&mut self, between: &mut dyn FnMut(&mut Copier) -> Result<()>) -> Result<u64> {
        let layout = layout(&mut self.copier)?;
        let mut is_resumed = false;
        let mut scan = match self.state.scan.clone() {
            Some(scan) if layout == self.state.layout => {
                note(format!("Resuming after {}", counted(scan.done, "key")));
                is_resumed = true;
                scan
            }
            saved => {
                if saved.is_some() {
                    note(
                        "Scanning from the start, because slots have moved, a primary has changed or the target was flushed",
                    );
                }
                (self.state.layout, self.state.evictions) =
                    (layout, target::evictions(&mut self.copier.target)?);
                self.copier.failed.clear();
                Scan::begin(&mut self.copier.source)?
            }
        };
        self.copier.fragments.delete(&mut self.copier.target)?;
        self.save(Some(&scan))?;
        self.copier.copy_libraries(self.prunes, &self.state.own_libraries)?;
        self.copy_definitions()?;
        let progress = Progress::new("Copying", Unit::Count("keys"), scan.total);
        progress.skip(scan.done);
        let mut saved = Instant::now();
        while let Some((database, keys)) =
            scan.next(&mut self.copier.source, self.copier.throttle.batch_keys())?
        {
            let count = keys.len() as u64;
            self.copier.copy(database, keys)?;
            progress.advance(count);
            between(&mut self.copier)?;
            if saved.elapsed() >= SAVE_INTERVAL {
                self.save(Some(&scan))?;
                saved = Instant::now();
            }
        }
        drop(progress);
        self.save(Some(&scan))?;
        // The ledger lacks the keys of an earlier run.
        if is_resumed && let missing @ 1.. = self.copier.copy_missing()? {
            note(format!(
                "Copied {} that the target lacked after the scan",
                counted(missing, "key")
            ));
        }
        if self.prunes {
            self.prune(between)?;
        }
        self.check_layout()?;
        self.save(None)?;
        scan.check_complete(&mut self.copier.source)?;
        target::check_evictions(&mut self.copier.target, self.state.evictions)?;
        Ok(scan.done)
    }

    /// Deletes the target's keys that the source lacks, after saying how many they are.
    fn prune(&mut self, between: &mut dyn FnMut(&mut Copier) -> Result<()>) -> Result<()> {
        let slots = self.copier.target.slot_map()?;
        let extra = self.copier.count_extra_keys(between)?;
        if extra > 0 {
            note(format!("Deleting {} that the source lacks", counted(extra, "key")));
            self.copier.find_extra_keys(|copier, database, keys| {
                self.deleted += keys.len() as u64;
                copier.copy(database, keys)?;
                between(copier)
            })?;
        }
        if self.copier.target.slot_map()? != slots {
            return Err(Error::temporary("slots of the target have moved"));
        }
        Ok(())
    }

    fn copy_definitions(&mut self) -> Result<()> {
        let Copier { source, target, .. } = &mut self.copier;
        let Some(wanted) = Definitions::of_source(source)? else { return Ok(()) };
        if self.prunes {
            wanted.remove_others(target, &self.state.own_definitions)?;
        }
        self.refused_definitions = wanted.recreate(target)?;
        if wanted.commands.is_none() && !wanted.indexes.is_empty() {
            // FT.INFO leaves out options, aliases and more, so a definition cannot be rebuilt from it.
            let present = Definitions::of_target(target)?;
            for name in wanted.indexes.difference(&present.indexes) {
                note(format!(
                    "Warning: the search index {} is not copied, because the source does not give \
                     its definition. Create it on the target with FT.CREATE",
                    quoted(name.as_bytes())
                ));
            }
        }
        Ok(())
    }

    fn save(&mut self, scan: Option<&Scan>) -> Result<()> {
        self.copier.flush()?;
        // Events are lost while an import is interrupted, so one that follows cannot resume a scan.
        self.state.scan = if self.follows { None } else { scan.cloned() };
        self.state.failed = self.copier.failed.clone();
        self.state.fragments = self.copier.fragments.keys().clone();
        self.state.save(self.state_file)
    }

    fn check_layout(&mut self) -> Result<()> {
        match layout(&mut self.copier)? == self.state.layout {
            true => Ok(()),
            false => Err(Error::temporary(
                "slots have moved, a primary has changed or the target was flushed",
            )),
        }
    }

    fn follow(&mut self, stop: &AtomicBool) -> Result<String> {
        self.state.scan = None;
        let mut follower = Follower::begin(&mut self.copier)?;
        let mut stop = Stop { is_requested: stop, noticed: None };
        loop {
            let scan_began = Instant::now();
            self.scan_while_following(&mut follower, &mut stop)?;
            let mut verifier = self.compare_while_following(&mut follower, &mut stop)?;
            self.follow_changes(&mut follower, &mut stop, verifier.as_mut())?;
            if follower.needs_last_scan() && stop.noticed.is_some_and(|at| scan_began < at) {
                follower.scan_reason.get_or_insert("the source may have had writes without events");
            }
            match follower.scan_reason.take() {
                Some(reason) => note(format!("Scanning again, because {reason}")),
                None => return self.finish_following(&mut follower, verifier),
            }
        }
    }

    fn scan_while_following(&mut self, follower: &mut Follower, stop: &mut Stop) -> Result<()> {
        let is_first_scan = !self.has_scanned;
        self.copier.copied = None;
        let scanned = self.scan(&mut |copier| {
            // A later scan must finish, because a switch-over can begin at any time.
            if is_first_scan {
                check_not_stopped(stop.is_requested)?;
            } else {
                stop.postpone("scan");
            }
            follower.keep_up(copier)
        });
        // From now on, the target may have keys whose deletion was missed.
        self.prunes = true;
        let keys = counted(scanned?, "key");
        self.has_scanned = true;
        if self.verifies {
            note(format!("Copied {keys}"));
        } else if stop.noticed.is_none() {
            note(format!("Copied {keys}. {FOLLOWING}"));
        }
        Ok(())
    }

    /// Compares all keys, if the user has asked for that and no further scan is due.
    fn compare_while_following(
        &mut self,
        follower: &mut Follower,
        stop: &mut Stop,
    ) -> Result<Option<Verifier>> {
        if !self.verifies || follower.scan_reason.is_some() {
            return Ok(None);
        }
        let mut verifier = Verifier::new(&mut self.copier)?;
        self.copier.copied = Some(Default::default());
        verifier.compare_all(&mut self.copier, &mut |_, copier| {
            stop.postpone("comparison");
            follower.keep_up(copier)
        })?;
        if stop.noticed.is_none() {
            note(format!("Compared {}. {FOLLOWING}", counted(verifier.scanned, "key")));
        }
        Ok(Some(verifier))
    }

    /// Copies changes until a scan is due, or the target has all writes from before the stop.
    fn follow_changes(
        &mut self,
        follower: &mut Follower,
        stop: &mut Stop,
        mut verifier: Option<&mut Verifier>,
    ) -> Result<()> {
        let progress = Progress::new("Following", Unit::Work, 0);
        while follower.scan_reason.is_none() {
            if stop.time().is_some_and(|at| follower.complete_until >= at + STOP_MARGIN) {
                break;
            }
            if follower.is_poll_due() {
                self.copier.flush()?;
                follower.poll(&mut self.copier)?;
                self.check_layout()?;
                target::check_evictions(&mut self.copier.target, self.state.evictions)?;
            }
            follower.catch_up(&mut self.copier, Duration::from_millis(50))?;
            let lag = follower.complete_until.elapsed().as_secs_f64();
            let mut status = format!(
                "lag {lag:.1} s, {} keys waiting, {} copied",
                follower.waiting, follower.copied
            );
            if let Some(verifier) = &mut verifier {
                verifier.advance(&mut self.copier, follower.complete_until)?;
                status += &format!(", {} to compare", verifier.pending(&self.copier));
            }
            progress.show(&status);
        }
        Ok(())
    }

    fn finish_following(
        &mut self,
        follower: &mut Follower,
        verifier: Option<Verifier>,
    ) -> Result<String> {
        const COMPLETE: &str =
            "The target has every write that the source acknowledged before the stop";
        follower.finish(&mut self.copier)?;
        self.check_layout()?;
        target::check_evictions(&mut self.copier.target, self.state.evictions)?;
        self.check_ledger()?;
        let Some(verifier) = verifier else { return Ok(COMPLETE.to_owned()) };
        verifier.finish(&mut self.copier)?;
        Ok(format!("{COMPLETE}, and the comparison found no differences"))
    }
}

/// The user's request to end an import that follows.
struct Stop<'a> {
    is_requested: &'a AtomicBool,
    noticed: Option<Instant>,
}

impl Stop<'_> {
    fn time(&mut self) -> Option<Instant> {
        if self.noticed.is_none() && self.is_requested.load(Relaxed) {
            self.noticed = Some(Instant::now());
        }
        self.noticed
    }

    /// Tells the user of a new request that `work` must finish first.
    fn postpone(&mut self, work: &str) {
        if self.noticed.is_none() && self.time().is_some() {
            note(format!("Finishing the {work} first; a second Ctrl-C abandons it"));
        }
    }
}

fn layout(copier: &mut Copier) -> Result<String> {
    let Copier { source, target, .. } = copier;
    let flushes = target::flushes(target)?.to_string();
    Ok([source.processes()?, source.slot_map()?, target.processes()?, flushes].join("\n"))
}

fn check_not_stopped(stop: &AtomicBool) -> Result<()> {
    if stop.load(Relaxed) {
        Err(Error::new("stopped before the target was complete").and(RESUME_ADVICE))
    } else {
        Ok(())
    }
}

/// Returns the options that allow a target with keys. `--merge` cannot be combined with `--follow`.
pub fn advice_on_extra_keys(follows: bool) -> &'static str {
    if follows {
        "Add --mirror to delete those that the source lacks"
    } else {
        "Use --merge to keep them, or --mirror to delete those that the source lacks"
    }
}
