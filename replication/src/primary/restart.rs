//! Keeps a primary that sentinels monitor from serving, if it has restarted with less data than a
//! replica.
//!
//! Its clients reconnect at once, and their writes would be lost when that replica takes over. So
//! writes wait until the replicas have had time to ask for a sync. If one of them is ahead, the node
//! looks failed until the sentinels have replaced it. That works with any replicas and sentinels.

use crate::identity::{PsyncRequest, Replid};

/// How long replicas and sentinels get to reconnect. They all try once per second.
const RECONNECT_MS: u64 = 3000;

/// How long a node that may have lost its directory waits for a hello. It is short, because it also
/// delays the first start of a node without sentinels. Ringfort's sentinels try every 100 ms.
const FIRST_HELLO_MS: u64 = 250;

/// The most replicas that a primary remembers as being ahead.
const REPLICAS_MAX: usize = 64;

/// What a primary knows at startup about sentinels that monitor it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expectation {
    NoSentinels,
    /// It has no files that could tell.
    Unknown,
    /// Its configuration asks for the comparison, with or without sentinels.
    Replicas,
    /// Sentinels monitor it, although they may be down now.
    Sentinels,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestartStatus {
    Serving,
    /// Writes wait.
    Waiting {
        until_ms: u64,
    },
    /// A replica has more data, and is to take over.
    Outranked,
}

impl RestartStatus {
    /// Returns the value of `restart_status` in INFO.
    pub fn word(self) -> &'static str {
        match self {
            RestartStatus::Serving => "ok",
            RestartStatus::Waiting { .. } => "waiting",
            RestartStatus::Outranked => "outranked",
        }
    }
}

/// The state of a node that has started as an asynchronous primary, and has kept that role.
#[derive(Clone, Debug)]
pub struct Restart {
    loaded_ms: u64,
    /// How long the node may stay outranked.
    patience_ms: u64,
    /// The replication offset of the loaded data. `None` for an AOF that does not record it.
    offset: Option<u64>,
    expectation: Expectation,
    /// The hosts and ports of the replicas that have more data.
    replicas_ahead: Vec<(String, u16)>,
}

impl Restart {
    pub fn new(
        offset: Option<u64>,
        expectation: Expectation,
        patience_ms: u64,
        now_ms: u64,
    ) -> Restart {
        Restart { loaded_ms: now_ms, patience_ms, offset, expectation, replicas_ahead: Vec::new() }
    }

    pub fn offset(&self) -> Option<u64> {
        self.offset
    }

    pub fn replicas_ahead(&self) -> &[(String, u16)] {
        &self.replicas_ahead
    }

    /// Handles a sentinel's hello. `has_synced_replica` says whether one follows this node already.
    pub fn handle_hello(&mut self, has_synced_replica: bool, now_ms: u64) {
        if !self.is_comparing(now_ms) {
            return;
        }
        // The replica that was ahead may have been served, and there would be nothing left to save.
        if !self.holds_syncs() && has_synced_replica {
            self.replicas_ahead.clear();
        }
        self.expectation = Expectation::Sentinels;
    }

    /// Handles the request of the replica at `address`, and returns whether it may be served.
    /// `replid` is this node's.
    pub fn handle_psync(
        &mut self,
        asked: &PsyncRequest,
        address: (String, u16),
        replid: Replid,
        now_ms: u64,
    ) -> bool {
        // The request names the next byte, counting from one.
        let replica_offset = u64::try_from(asked.next.saturating_sub(1)).unwrap_or(0);
        let is_ahead = !asked.is_fresh()
            && !asked.names(&replid)
            && self.offset.is_some_and(|offset| replica_offset > offset);
        if !is_ahead || !self.is_comparing(now_ms) {
            return true;
        }
        if self.replicas_ahead.len() < REPLICAS_MAX && !self.replicas_ahead.contains(&address) {
            self.replicas_ahead.push(address);
        }
        !self.holds_syncs()
    }

    pub fn status(&self, now_ms: u64) -> RestartStatus {
        // Without a sentinel, nothing would replace this node.
        if !self.replicas_ahead.is_empty()
            && self.expectation == Expectation::Sentinels
            && now_ms < self.loaded_ms + self.patience_ms
        {
            return RestartStatus::Outranked;
        }
        let until_ms = match self.expectation {
            Expectation::NoSentinels => 0,
            Expectation::Unknown => self.loaded_ms + FIRST_HELLO_MS,
            Expectation::Replicas | Expectation::Sentinels => self.loaded_ms + RECONNECT_MS,
        };
        if now_ms < until_ms { RestartStatus::Waiting { until_ms } } else { RestartStatus::Serving }
    }

    fn holds_syncs(&self) -> bool {
        matches!(self.expectation, Expectation::Replicas | Expectation::Sentinels)
    }

    /// Later requests do not count, because they may come from a new replica with unrelated data.
    fn is_comparing(&self, now_ms: u64) -> bool {
        now_ms < self.loaded_ms + RECONNECT_MS
    }
}

#[cfg(test)]
mod tests {
    use super::RestartStatus::*;
    use super::*;

    const OWN: [u8; 20] = [1; 20];

    fn restart(expectation: Expectation) -> Restart {
        Restart::new(Some(100), expectation, 60_000, 1000)
    }

    /// Returns whether a replica of another history, at `offset`, is served.
    fn asks(restart: &mut Restart, offset: i64, now_ms: u64) -> bool {
        let replid = Replid::from_random([2; 20]).to_string();
        let asked = PsyncRequest { replid, next: offset + 1, failover: false };
        restart.handle_psync(&asked, Default::default(), Replid::from_random(OWN), now_ms)
    }

    #[test]
    fn a_primary_with_all_data_serves_once_the_replicas_have_had_their_time() {
        let mut restart = restart(Expectation::Sentinels);
        restart.handle_hello(false, 1100);
        assert!(asks(&mut restart, 100, 1200));
        assert_eq!(restart.status(3999), Waiting { until_ms: 4000 });
        assert!(asks(&mut restart, 101, 4000));
        assert_eq!(restart.status(4000), Serving);
    }

    #[test]
    fn a_replica_with_more_data_outranks_the_primary_for_a_bounded_time() {
        let mut restart = restart(Expectation::Sentinels);
        assert!(!asks(&mut restart, 101, 1100));
        assert_eq!(restart.status(1100), Outranked);
        restart.handle_hello(true, 1200);
        assert_eq!(restart.status(60_999), Outranked);
        assert_eq!(restart.status(61_000), Serving);
    }

    #[test]
    fn a_protected_primary_without_sentinels_only_waits() {
        let mut restart = restart(Expectation::Replicas);
        assert!(!asks(&mut restart, 101, 1100));
        restart.handle_hello(false, 4000);
        assert_eq!(restart.status(4000), Serving);
    }

    #[test]
    fn a_primary_without_files_learns_of_its_sentinels_from_a_hello() {
        let mut restart = restart(Expectation::Unknown);
        assert_eq!(restart.status(1000), Waiting { until_ms: 1250 });
        assert!(asks(&mut restart, 101, 1100));
        assert_eq!(restart.status(1250), Serving);
        let mut too_late = restart.clone();
        restart.handle_hello(false, 1300);
        assert_eq!(restart.status(1300), Outranked);
        too_late.handle_hello(true, 1300);
        assert_eq!(too_late.status(4000), Serving);
    }

    #[test]
    fn a_primary_without_sentinels_serves_at_once() {
        let mut restart = restart(Expectation::NoSentinels);
        assert!(asks(&mut restart, 101, 1000));
        assert_eq!(restart.status(1000), Serving);
    }

    #[test]
    fn a_replica_of_the_new_history_is_not_ahead() {
        let mut restart = restart(Expectation::Sentinels);
        let replid = Replid::from_random(OWN);
        let asked = PsyncRequest { replid: replid.to_string(), next: 500, failover: false };
        assert!(restart.handle_psync(&asked, Default::default(), replid, 1100));
    }
}
