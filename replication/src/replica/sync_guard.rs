//! Keeps a replica from replacing its data with that of a primary that has restarted with less.
//!
//! When its primary offers a full sync of another history, the replica declines, and asks for the
//! primary's INFO. It accepts the next offer of that history unless the primary lacks data. A
//! refusal is permanent, because offsets cannot be compared once the primary has new writes. A
//! REPLICAOF counts as consent to the next sync, whatever it discards.

use crate::identity::Replid;

/// For how long a replica refuses such a sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protection {
    Off,
    /// For this many milliseconds, during which the sentinels can promote a replica.
    Bounded(u64),
    UntilConsent,
}

/// A full sync that a primary has offered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SyncOffer {
    pub replid: Replid,
    pub offset: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum SyncGuard {
    /// The data is not known to have come from this primary.
    #[default]
    Open,
    Armed,
    Declined {
        offer: SyncOffer,
        since_ms: u64,
        has_lacked_data: bool,
    },
    Accepted(Replid),
}

impl SyncGuard {
    /// Returns whether the replica accepts `offer`, which is not of its own history.
    pub(super) fn handle_offer(
        &mut self,
        offer: SyncOffer,
        protection: Protection,
        now_ms: u64,
    ) -> bool {
        match self {
            _ if protection == Protection::Off => return true,
            SyncGuard::Open => return true,
            SyncGuard::Accepted(replid) if *replid == offer.replid => return true,
            // A primary that keeps restarting does not extend the bound.
            SyncGuard::Declined { offer: declined, .. } => *declined = offer,
            SyncGuard::Armed | SyncGuard::Accepted(_) => {
                *self = SyncGuard::Declined { offer, since_ms: now_ms, has_lacked_data: false };
            }
        }
        false
    }

    /// Handles the result of a comparison with the primary. Returns whether the declined offer has
    /// become acceptable.
    pub(super) fn handle_comparison(
        &mut self,
        lacks_data: bool,
        protection: Protection,
        now_ms: u64,
    ) -> bool {
        let SyncGuard::Declined { offer, since_ms, has_lacked_data } = self else { return false };
        *has_lacked_data |= lacks_data;
        let is_protected = match protection {
            Protection::Off => false,
            Protection::Bounded(ms) => now_ms < *since_ms + ms,
            Protection::UntilConsent => true,
        };
        if *has_lacked_data && is_protected {
            return false;
        }
        *self = SyncGuard::Accepted(offer.replid);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::Protection::*;
    use super::*;

    fn offer(history: u8) -> SyncOffer {
        SyncOffer { replid: Replid::from_random([history; 20]), offset: 0 }
    }

    #[test]
    fn the_first_sync_and_an_unprotected_one_are_accepted() {
        assert!(SyncGuard::Open.handle_offer(offer(1), UntilConsent, 0));
        assert!(SyncGuard::Armed.handle_offer(offer(1), Off, 0));
    }

    #[test]
    fn only_the_compared_history_is_accepted() {
        let mut guard = SyncGuard::Armed;
        assert!(!guard.handle_offer(offer(1), UntilConsent, 0));
        assert!(guard.handle_comparison(false, UntilConsent, 0));
        assert!(guard.handle_offer(offer(1), UntilConsent, 0));
        assert!(!guard.handle_offer(offer(2), UntilConsent, 0));
    }

    /// Regression: after enough new writes and a second restart, the primary seemed to be ahead.
    #[test]
    fn a_refusal_outlasts_further_restarts() {
        let mut guard = SyncGuard::Armed;
        assert!(!guard.handle_offer(offer(1), UntilConsent, 0));
        assert!(!guard.handle_comparison(true, UntilConsent, 0));
        assert!(!guard.handle_offer(offer(2), UntilConsent, 0));
        assert!(!guard.handle_comparison(false, UntilConsent, u64::MAX));
    }

    #[test]
    fn the_bound_counts_from_the_first_refusal() {
        let mut guard = SyncGuard::Armed;
        assert!(!guard.handle_offer(offer(1), Bounded(100), 1000));
        assert!(!guard.handle_offer(offer(2), Bounded(100), 1090));
        assert!(!guard.handle_comparison(true, Bounded(100), 1099));
        assert!(guard.handle_comparison(true, Bounded(100), 1100));
        assert!(guard.handle_offer(offer(2), Bounded(100), 1100));
    }
}
