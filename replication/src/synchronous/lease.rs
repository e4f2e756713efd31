//! Heartbeats, and the read lease that they renew (rules 19 and 20).
//!
//! A member grants a lease with each heartbeat that it answers in the primary's term. It still
//! promises a later term at once, but reports the lease, and the candidate waits for its end. So a
//! failover after a crash is not delayed, and neither is a handover, in which the holder promises
//! too.

use super::message::{Contact, Report};
use super::term::MemberId;

/// How long a lease lasts by the clock of the member that grants it.
const GRANTED_MS: u64 = 500;

/// How long the primary relies on it, by its own clock and from before it asked. The difference
/// allows for clocks whose rates differ by up to 10 %.
const USED_MS: u64 = 450;

/// The pause after a heartbeat that was answered, which is just below one periodic tick, and after
/// one that was not.
const PERIOD_MS: u64 = 80;
const RETRY_MS: u64 = 300;

/// A member that has heard from no available primary for this long has none.
const SILENCE_MS: u64 = 1000;

/// A primary's heartbeats to one member.
#[derive(Debug, Default)]
pub(super) struct Heartbeats {
    /// The round of the unanswered heartbeat.
    round: Option<u64>,
    sent_ms: u64,
    has_failed: bool,
    is_syncing: bool,
    lease_until_ms: u64,
}

impl Heartbeats {
    /// Returns whether a heartbeat is due, and if so records it as `round`.
    pub fn poll(&mut self, round: u64, now_ms: u64) -> bool {
        let pause_ms = if self.has_failed { RETRY_MS } else { PERIOD_MS };
        let is_due = self.round.is_none() && now_ms >= self.sent_ms + pause_ms;
        if is_due {
            self.round = Some(round);
            self.sent_ms = now_ms;
        }
        is_due
    }

    /// `granted` is the member's report, if it has granted the lease.
    pub fn handle_reply(&mut self, round: u64, granted: Option<&Report>) {
        if self.round.take_if(|awaited| *awaited == round).is_some() {
            self.has_failed = granted.is_none();
            self.is_syncing = granted
                .is_some_and(|report| report.contact.is_none_or(|contact| contact.is_syncing));
            if granted.is_some() {
                self.lease_until_ms = self.sent_ms + USED_MS;
            }
        }
    }

    pub fn is_syncing(&self) -> bool {
        self.is_syncing
    }

    pub fn has_failed(&self) -> bool {
        self.has_failed
    }

    pub fn lease_until_ms(&self) -> u64 {
        self.lease_until_ms
    }
}

/// The heartbeats that a member has received.
#[derive(Debug, Default)]
pub(super) struct Received {
    holder: Option<MemberId>,
    lease_until_ms: u64,
    /// The end of the last lease of another node than `holder`. A former primary's heartbeat may
    /// arrive late.
    other_lease_until_ms: u64,
    has_primary_until_ms: u64,
}

impl Received {
    /// `holder` is `None` at startup, because an earlier process may have granted a lease.
    pub fn grant(&mut self, holder: Option<MemberId>, is_available: bool, now_ms: u64) {
        if holder != self.holder {
            self.other_lease_until_ms = self.lease_until_ms;
        }
        self.holder = holder;
        self.lease_until_ms = now_ms + GRANTED_MS;
        if is_available {
            self.has_primary_until_ms = now_ms + SILENCE_MS;
        }
    }

    pub fn contact(&self, now_ms: u64) -> Contact {
        Contact {
            has_primary: now_ms < self.has_primary_until_ms,
            lease_ms: self.lease_until_ms.saturating_sub(now_ms),
            holder: if now_ms >= self.other_lease_until_ms { self.holder } else { None },
            is_syncing: false,
        }
    }
}

/// A read lease that a member has reported.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lease {
    /// `None` if it is unknown.
    pub holder: Option<MemberId>,
    pub end_ms: u64,
}

/// Returns the lease in a `report` that has arrived at `now_ms`. A release without leases answers
/// heartbeats too, so it may have granted one just now.
pub(super) fn lease_in(report: &Report, now_ms: u64) -> Lease {
    match report.contact {
        Some(Contact { holder, lease_ms, .. }) => {
            Lease { holder, end_ms: now_ms + lease_ms.min(GRANTED_MS) }
        }
        None => Lease { holder: None, end_ms: now_ms + GRANTED_MS },
    }
}

#[test]
fn the_holder_is_unknown_while_an_earlier_lease_lasts() {
    for earlier in [None, Some(MemberId(1))] {
        let mut received = Received::default();
        received.grant(earlier, true, 100);
        received.grant(Some(MemberId(2)), true, 200);
        assert_eq!(received.contact(599).holder, None);
        assert_eq!(received.contact(600).holder, Some(MemberId(2)));
    }
}
