//! Copies the keys that change at the source, and knows up to which time the target is complete.

use std::time::{Duration, Instant};

use super::copier::{Copier, Key, by_database};
use super::events::{self, EventSetting, Events};
use super::silent_writes::{Counters, Detector, SilentWrites};
use crate::error::Result;
use crate::progress::note;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub struct Follower {
    events: Events,
    /// One of each for every primary.
    settings: Vec<EventSetting>,
    detectors: Vec<Detector>,
    /// Whether a client of the source has used a consumer group.
    has_group_calls: bool,
    /// Whether only a scan can find the writes that have no events.
    lacks_counters: bool,
    polled: Instant,
    /// All earlier writes without events have been dealt with, or `scan_reason` is set.
    checked_until: Instant,
    /// Why the target needs another scan.
    pub scan_reason: Option<&'static str>,
    /// The target has all writes from the subscription until this time, unless `scan_reason` is set.
    pub complete_until: Instant,
    pub waiting: usize,
    pub copied: u64,
}

impl Follower {
    pub fn begin(copier: &mut Copier) -> Result<Follower> {
        let settings = events::check_source(&mut copier.source)?;
        let (now, events) = (Instant::now(), Events::subscribe(&mut copier.source)?);
        let detector = |server| Counters::read(server, 0).map(Detector::new);
        let detectors =
            copier.source.primaries().iter_mut().map(detector).collect::<Result<_>>()?;
        copier.streams = Some(Default::default());
        Ok(Follower {
            events,
            settings,
            detectors,
            has_group_calls: false,
            lacks_counters: false,
            polled: now,
            checked_until: now,
            scan_reason: None,
            complete_until: now,
            waiting: 0,
            copied: 0,
        })
    }

    /// Whether the source may have had writes that neither events nor counters have revealed.
    pub fn needs_last_scan(&self) -> bool {
        let events = self.events.classes();
        let misses_class = |(setting, detector): (&EventSetting, &Detector)| {
            *setting == EventSetting::Hidden && detector.misses_class(&events)
        };
        self.lacks_counters || self.settings.iter().zip(&self.detectors).any(misses_class)
    }

    pub fn is_poll_due(&self) -> bool {
        self.polled.elapsed() >= POLL_INTERVAL
    }

    /// Looks for writes without events.
    pub fn poll(&mut self, copier: &mut Copier) -> Result<()> {
        let previous = std::mem::replace(&mut self.polled, Instant::now());
        let mut found = Vec::new();
        let primaries = copier.source.primaries().iter_mut().zip(self.events.counts());
        for ((server, events), detector) in primaries.zip(&mut self.detectors) {
            let counters = Counters::read(server, events)?;
            if counters.is_incomplete && !self.lacks_counters {
                self.lacks_counters = true;
                note(
                    "Warning: the source's INFO lacks the counters that reveal writes without \
                     events, such as FLUSHDB and XACK. A last scan copies those after Ctrl-C",
                );
            }
            self.has_group_calls |= counters.has_group_calls();
            found.push(detector.check(counters));
        }
        for (server, setting) in copier.source.primaries().iter_mut().zip(&self.settings) {
            // Repeating a refused command would fill the source's ACL log.
            if *setting == EventSetting::Sufficient {
                events::check_setting(server)?;
            }
        }
        if found.contains(&SilentWrites::Global) {
            self.scan_reason = Some(
                "the source has flushed or swapped a database, or changed a function, a filter, an \
                 index or its configuration",
            );
        } else if found.contains(&SilentWrites::Unexplained) {
            self.scan_reason = Some(
                "the source has changed without keyspace events; it needs 'notify-keyspace-events EA'",
            );
        }
        if found.contains(&SilentWrites::ToStreams) {
            self.copy_streams(copier)?;
        }
        self.checked_until =
            if found.contains(&SilentWrites::Suspected) { previous } else { self.polled };
        Ok(())
    }

    /// Does the work that is due between two batches of a scan.
    pub fn keep_up(&mut self, copier: &mut Copier) -> Result<()> {
        if self.is_poll_due() {
            self.poll(copier)?;
        }
        self.catch_up(copier, Duration::ZERO)
    }

    /// Copies one batch of changed keys, and waits up to `wait` if there are none.
    pub fn catch_up(&mut self, copier: &mut Copier, wait: Duration) -> Result<()> {
        let changes = self.events.take(copier.throttle.batch_keys(), wait)?;
        self.copy(copier, changes.keys)?;
        (self.complete_until, self.waiting) =
            (changes.complete_until.min(self.checked_until), changes.waiting);
        Ok(())
    }

    /// Copies the delivery counts of pending entries. Reading such an entry again raises its count,
    /// which is neither an event nor a change in INFO.
    pub fn finish(&mut self, copier: &mut Copier) -> Result<()> {
        if self.has_group_calls {
            self.copy_streams(copier)?;
        }
        Ok(())
    }

    fn copy_streams(&mut self, copier: &mut Copier) -> Result<()> {
        let streams: Vec<Key> = copier.streams.iter().flatten().cloned().collect();
        streams
            .chunks(copier.throttle.batch_keys())
            .try_for_each(|keys| self.copy(copier, keys.to_vec()))
    }

    fn copy(&mut self, copier: &mut Copier, keys: Vec<Key>) -> Result<()> {
        self.copied += keys.len() as u64;
        for (database, keys) in by_database(keys) {
            // A correction of a finished bucket changes a rule's destination without an event.
            let linked = copier.copy(database, keys)?;
            if !linked.is_empty() {
                copier.copy(database, linked)?;
            }
            copier.flush()?;
        }
        Ok(())
    }
}
