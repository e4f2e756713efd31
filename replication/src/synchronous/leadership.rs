//! An elected primary's state: its replicas' acknowledgements, the commit offset, and the choice of
//! the next membership (rules 1, 17 and 18).
//!
//! A replica becomes a member once it has caught up. Under constant load it may never do so, so a
//! shard that is short of members also admits one that lags, provided that no write waits for it.
//!
//! An absent member is removed only if another node has taken its address, if the operator says so,
//! or while there are more than 2K + 1. With fewer, it would be needed as soon as it returns.

use std::collections::BTreeMap;

use ringfort_sort::ColdSort;

use super::action::Facts;
use super::lease::Heartbeats;
use super::membership::{Address, Member, MemberSet, Membership};
use super::message::{Record, Report, Slots};
use super::term::{MemberId, Term};

/// How long a surplus member that answers heartbeats is without a link before it is removed.
const ABSENT_MS: u64 = 5000;

/// A replica has caught up if it reaches, within this time, an offset that was the log's end.
const CATCH_UP_MS: u64 = 1000;

/// An idle replica acknowledges every second. After this long it no longer counts as up to date.
const SILENT_MS: u64 = 2500;

#[derive(Debug)]
pub(super) struct Leadership {
    id: MemberId,
    term: Term,
    /// The membership of the last record, or of the first one before that is appended.
    membership: Membership,
    address: Address,
    serial: u64,
    /// The end of the term's first record, once it is appended.
    begun_at: Option<u64>,
    /// The end of the record that set `membership`.
    changed_at: u64,
    /// Whether the record that is being appended changes the membership.
    is_changing: bool,
    commit: u64,
    /// This node's own acknowledgement (rule 15).
    synced: u64,
    peers: BTreeMap<MemberId, Peer>,
}

#[derive(Debug)]
struct Peer {
    address: Address,
    /// The highest offset that the replica has acknowledged in this term, on any link.
    acknowledged: u64,
    link: Option<Link>,
    /// When the replica was last connected, or has asked to join.
    seen_ms: u64,
    has_joined: bool,
    is_forgotten: bool,
    heartbeats: Heartbeats,
}

#[derive(Debug)]
struct Link {
    id: u64,
    offset: u64,
    heard_ms: u64,
    /// When the replica last advanced, or had nothing left to receive.
    current_ms: u64,
    is_responsive: bool,
    /// Whether the replica has acknowledged a record from after its handshake, and so can vote.
    is_complete: bool,
    progress: Progress,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    /// The replica needs a record to become complete (rule 15).
    NeedsRecord,
    /// The replica has yet to reach `goal`, which was the log's end at `since_ms`.
    Chasing {
        goal: u64,
        since_ms: u64,
    },
    CaughtUp,
}

/// A member as its primary sees it, for INFO.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberReport {
    pub member: Member,
    /// `None` unless this node is the primary.
    pub is_connected: Option<bool>,
}

/// Why a member cannot be removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForgetError {
    #[error("this node is not a primary with a quorum")]
    NoQuorum,
    #[error("no such member")]
    Unknown,
    #[error("the member is connected")]
    Connected,
    #[error("too few members would remain for min-sync-replicas")]
    TooFew,
}

impl Peer {
    fn new(address: Address, now_ms: u64) -> Peer {
        Peer {
            address,
            acknowledged: 0,
            link: None,
            seen_ms: now_ms,
            has_joined: false,
            is_forgotten: false,
            heartbeats: Heartbeats::default(),
        }
    }

    fn is_absent(&self, now_ms: u64) -> bool {
        let is_silent = self.link.as_ref().is_none_or(|link| now_ms > link.heard_ms + SILENT_MS);
        is_silent && self.heartbeats.has_failed() || now_ms > self.seen_ms + ABSENT_MS
    }

    fn is_responsive(&self) -> bool {
        self.link.as_ref().is_some_and(|link| link.is_responsive)
    }

    fn is_complete(&self) -> bool {
        self.link.as_ref().is_some_and(|link| link.is_responsive && link.is_complete)
    }

    fn has(&self, progress: Progress) -> bool {
        self.link.as_ref().is_some_and(|link| link.is_responsive && link.progress == progress)
    }
}

impl Leadership {
    pub fn new(id: MemberId, term: Term, membership: Membership, now_ms: u64) -> Leadership {
        let own = membership.members().find(|member| member.id == id);
        let others = membership.members().filter(|member| member.id != id);
        Leadership {
            id,
            term,
            address: own.map_or_else(Address::unknown, |own| own.address.clone()),
            peers: others
                .map(|member| (member.id, Peer::new(member.address.clone(), now_ms)))
                .collect(),
            membership,
            serial: 0,
            begun_at: None,
            changed_at: 0,
            is_changing: false,
            commit: 0,
            synced: u64::MAX,
        }
    }

    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    pub fn serial(&self) -> u64 {
        self.serial
    }

    pub fn commit_offset(&self) -> u64 {
        self.commit
    }

    /// Returns whether the term's first record has been appended.
    pub fn has_begun(&self) -> bool {
        self.begun_at.is_some()
    }

    /// Returns whether the inherited log is committed (rule 5).
    pub fn is_established(&self) -> bool {
        self.begun_at.is_some_and(|begun_at| self.commit >= begun_at)
    }

    pub fn is_connected(&self, id: MemberId) -> bool {
        id == self.id || self.peers.get(&id).is_some_and(Peer::is_responsive)
    }

    /// Returns whether a write would be committed with at least `k` replicas.
    pub fn has_quorum(&self, k: usize) -> bool {
        self.membership.k() >= k && self.membership.is_commit_quorum(|id| self.is_connected(id))
    }

    /// Says why [`Leadership::has_quorum`] is false.
    pub fn describe_shortage(&self, k: usize) -> String {
        let absent = self.membership.members().filter(|member| !self.is_connected(member.id));
        let absent: Vec<_> = absent.map(|member| member.address.to_string()).collect();
        if self.membership.is_commit_quorum(|id| self.is_connected(id)) {
            let ready = self.peers.values().filter(|peer| peer.has(Progress::CaughtUp)).count();
            format!("min-sync-replicas is {k} but {ready} Ringfort replicas have caught up")
        } else {
            format!("too few members are connected; no answer from {}", absent.join(" and "))
        }
    }

    pub fn address(&self) -> &Address {
        &self.address
    }

    /// Returns the member set that consists of this primary alone.
    pub fn solitary(&self) -> MemberSet {
        MemberSet::solitary(Member { id: self.id, address: self.address.clone() })
    }

    pub fn handle_join(&mut self, replica: Member, own_address: Address, now_ms: u64) {
        self.address = own_address;
        let new = || Peer::new(replica.address.clone(), now_ms);
        let peer = self.peers.entry(replica.id).or_insert_with(new);
        peer.address = replica.address;
        peer.seen_ms = now_ms;
        peer.is_forgotten = false;
        peer.has_joined = true;
    }

    pub fn has_joined(&self, id: MemberId) -> bool {
        self.peers.get(&id).is_some_and(|peer| peer.has_joined)
    }

    /// Handles an acknowledgement on the link with ID `link`. Later links have higher IDs. Returns
    /// whether [`Leadership::tick`] may have new work.
    pub fn handle_ack(&mut self, id: MemberId, link: u64, offset: u64, now_ms: u64) -> bool {
        let Some(peer) = self.peers.get_mut(&id) else { return false };
        peer.acknowledged = peer.acknowledged.max(offset);
        let has_news = match &mut peer.link {
            Some(current) if current.id > link => false,
            Some(current) if current.id == link => {
                if offset > current.offset {
                    current.current_ms = now_ms;
                }
                current.offset = offset;
                current.heard_ms = now_ms;
                !current.is_responsive
                    || matches!(current.progress, Progress::Chasing { goal, .. } if offset >= goal)
            }
            other => {
                let heard_ms = now_ms;
                let current_ms = now_ms;
                let progress = Progress::NeedsRecord;
                *other = Some(Link {
                    id: link,
                    offset,
                    heard_ms,
                    current_ms,
                    is_responsive: true,
                    is_complete: false,
                    progress,
                });
                true
            }
        };
        self.advance_commit() || has_news
    }

    pub fn handle_link_closed(&mut self, id: MemberId, link: u64) {
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.link.take_if(|current| current.id == link);
        }
    }

    /// Sets the offset that this node acknowledges itself. Returns whether [`Leadership::tick`] may
    /// have new work.
    pub fn handle_synced(&mut self, offset: u64) -> bool {
        std::mem::replace(&mut self.synced, offset) != offset && self.advance_commit()
    }

    /// Returns the members that are due for a heartbeat, each with a new number from `rounds`.
    pub fn poll_heartbeats(&mut self, rounds: &mut u64, now_ms: u64) -> Vec<(Address, u64)> {
        let members = self.peers.iter_mut().filter(|(id, _)| self.membership.contains(**id));
        let due = members.filter_map(|(_, peer)| {
            *rounds += 1;
            let is_due = peer.address.is_known() && peer.heartbeats.poll(*rounds, now_ms);
            is_due.then(|| (peer.address.clone(), *rounds))
        });
        due.collect()
    }

    pub fn handle_heartbeat_reply(&mut self, round: u64, report: Option<&Report>) {
        for (id, peer) in &mut self.peers {
            let granted = report.filter(|report| report.id == *id && report.term <= self.term);
            peer.heartbeats.handle_reply(round, granted);
        }
    }

    /// Returns whether a quorum answers heartbeats, and a member confirms that it is in a full
    /// sync. This node cannot tell by itself, because the member's link may be cut.
    pub fn awaits_full_sync(&self, now_ms: u64) -> bool {
        now_ms < self.answered_until_ms()
            && self.peers.values().any(|peer| peer.heartbeats.is_syncing())
    }

    /// Returns the time until which no other primary can be elected (rule 19).
    pub fn lease_until_ms(&self) -> u64 {
        // A candidate does not wait for a lease of an unknown holder once all members have
        // promised. A primary that is not a member would miss that election, so it must not rely on
        // its lease.
        if self.membership.is_in_each_set(self.id) { self.answered_until_ms() } else { 0 }
    }

    /// Returns the time until which the answers of a commit quorum to heartbeats count as recent.
    fn answered_until_ms(&self) -> u64 {
        self.membership.committed(|id| match id == self.id {
            true => u64::MAX,
            false => self.peers.get(&id).map_or(0, |peer| peer.heartbeats.lease_until_ms()),
        })
    }

    /// Raises the commit offset to what a quorum has acknowledged. Returns whether this commits the
    /// latest change of the membership.
    fn advance_commit(&mut self) -> bool {
        let before = self.commit;
        let acknowledged = |id| match id == self.id {
            true if self.membership.is_only(id) => u64::MAX,
            true => self.synced,
            false => self.peers.get(&id).map_or(0, |peer| peer.acknowledged),
        };
        let committed = self.membership.committed(acknowledged);
        // A replica without the term's first record has an older log term, so its log could lose an
        // election to one that lacks these writes. Nothing is committed before that record (rule
        // 13).
        if self.begun_at.is_some_and(|begun_at| committed >= begun_at) {
            self.commit = self.commit.max(committed);
        }
        before < self.changed_at && self.commit >= self.changed_at
    }

    pub fn record(&self, membership: Membership, slots: Option<Slots>) -> Record {
        Record { term: self.term, serial: self.serial + 1, membership, slots }
    }

    /// Adopts the membership of a record that is about to be appended at `offset`.
    pub fn handle_appending(&mut self, record: &Record, offset: u64) {
        self.is_changing = self.begun_at.is_none() || record.membership != self.membership;
        self.serial = record.serial;
        self.membership = record.membership.clone();
        // The commit offset of a primary that is the only member is `u64::MAX`. With more members,
        // later writes must wait for them, so it is lowered.
        if !self.membership.is_only(self.id) {
            self.commit = self.commit.min(offset);
        }
    }

    pub fn handle_appended(&mut self, end: u64, now_ms: u64) {
        self.begun_at.get_or_insert(end);
        if self.is_changing {
            self.changed_at = end;
        }
        for link in self.peers.values_mut().filter_map(|peer| peer.link.as_mut()) {
            if link.progress == Progress::NeedsRecord {
                link.progress = Progress::Chasing { goal: end, since_ms: now_ms };
            }
        }
        self.advance_commit();
    }

    /// Marks a disconnected member for removal. Fails unless more than `k` members would remain.
    pub fn forget(&mut self, id: MemberId, k: usize) -> Result<(), ForgetError> {
        if !self.is_established() || !self.has_quorum(0) {
            return Err(ForgetError::NoQuorum);
        } else if !self.membership.contains(id) {
            return Err(ForgetError::Unknown);
        } else if self.is_connected(id) {
            return Err(ForgetError::Connected);
        } else if self.membership.members().count() <= k + 1 {
            return Err(ForgetError::TooFew);
        }
        self.peers.entry(id).and_modify(|peer| peer.is_forgotten = true);
        Ok(())
    }

    /// Updates the replicas' states. Returns the membership of a record to append, if one is due.
    pub fn tick(&mut self, facts: &Facts) -> Option<Membership> {
        self.review_links(facts);
        if facts.is_stream_held {
            return None;
        }
        let mut links = self.peers.values().filter_map(|peer| peer.link.as_ref());
        let needs_record = links.any(|link| link.progress == Progress::NeedsRecord);
        self.next_membership(facts).or_else(|| needs_record.then(|| self.membership.clone()))
    }

    fn review_links(&mut self, facts: &Facts) {
        let now_ms = facts.now_ms;
        for peer in self.peers.values_mut() {
            let Some(link) = &mut peer.link else { continue };
            if link.offset >= facts.offset && now_ms <= link.heard_ms + SILENT_MS {
                link.current_ms = now_ms;
            }
            link.is_responsive = now_ms <= link.current_ms + facts.timeout_ms;
            if link.is_responsive {
                peer.seen_ms = now_ms;
                peer.is_forgotten = false;
            }
            if let Progress::Chasing { goal, since_ms } = link.progress
                && link.offset >= goal
            {
                link.is_complete = true;
                link.progress = match now_ms <= since_ms + CATCH_UP_MS {
                    true => Progress::CaughtUp,
                    false => Progress::Chasing { goal: facts.offset, since_ms: now_ms },
                };
            }
        }
    }

    fn next_membership(&self, facts: &Facts) -> Option<Membership> {
        if !self.is_established() || self.commit < self.changed_at {
            return None;
        }
        let current = &self.membership.current;
        if let Some(next) = &self.membership.next {
            return Some(Membership::of(next.clone()));
        }
        let wanted = if facts.k == 0 { self.solitary() } else { self.wanted_members(facts)? };
        // No election can succeed without a solitary primary, so it needs no joint membership.
        if wanted.has_quorums_of(current) || self.membership.is_only(self.id) {
            return (wanted != *current).then(|| Membership::of(wanted));
        }
        let joint = Membership { current: current.clone(), next: Some(wanted) };
        joint.is_commit_quorum(|id| self.is_connected(id)).then_some(joint)
    }

    /// Returns whether the connected members form a commit quorum, but are fewer than 2K + 1.
    fn admits_lagging(&self, k: usize) -> bool {
        let connected = self.membership.members().filter(|member| self.is_connected(member.id));
        (k + 1..=2 * k).contains(&connected.count())
    }

    /// Returns the set that the membership should have, or `None` if there are too few nodes.
    fn wanted_members(&self, facts: &Facts) -> Option<MemberSet> {
        let admits_lagging = self.admits_lagging(facts.k);
        let is_ready =
            |peer: &Peer| peer.has(Progress::CaughtUp) || admits_lagging && peer.is_complete();
        let is_replaced = |peer: &Peer| {
            let is_heir = |other: &Peer| is_ready(other) && other.address == peer.address;
            !peer.is_responsive() && self.peers.values().any(is_heir)
        };
        let is_wanted = |(id, peer): &(&MemberId, &Peer)| match self.membership.contains(**id) {
            // A primary that has lost its files has a new ID. The member at its own address is its
            // former self, which will never return.
            true if !peer.is_responsive() && peer.address == self.address => false,
            true => !peer.is_forgotten && !is_replaced(peer),
            false => is_ready(peer),
        };
        let mut peers: Vec<_> = self.peers.iter().filter(is_wanted).collect();
        let is_absent = |peer: &Peer| peer.is_absent(facts.now_ms);
        peers.cold_sort_by_key(|(_, peer)| (is_absent(peer), std::cmp::Reverse(peer.seen_ms)));
        while peers.len() > 2 * facts.k && peers.last().is_some_and(|(_, peer)| is_absent(peer)) {
            peers.pop();
        }
        let members = peers.iter().map(|(id, peer)| (**id, &peer.address));
        let members = members.chain([(self.id, &self.address)]);
        let members = members.map(|(id, address)| Member { id, address: address.clone() });
        MemberSet::new(facts.k, members.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::synchronous::testing::{address, facts, member, membership, report, set, term};

    const RECORD_BYTES: u64 = 10;

    /// Member 1 as the leader, and the end of its log. It has inherited 100 bytes.
    struct Leader {
        leadership: Leadership,
        end: u64,
    }

    impl Leader {
        fn new(members: Membership) -> Leader {
            let leadership = Leadership::new(MemberId(1), term(2), members.clone(), 0);
            let mut leader = Leader { leadership, end: 100 };
            leader.append(members, 0);
            leader
        }

        fn append(&mut self, members: Membership, now_ms: u64) {
            self.leadership.handle_appending(&self.leadership.record(members, None), self.end);
            self.end += RECORD_BYTES;
            self.leadership.handle_appended(self.end, now_ms);
        }

        fn ack(&mut self, id: u64, offset: u64) -> u64 {
            self.leadership.handle_ack(MemberId(id), id, offset, 0);
            self.leadership.commit_offset()
        }

        /// Has `replicas` acknowledge everything until no record is due. Returns the changes of
        /// the membership.
        fn settle(&mut self, replicas: &[u64], now_ms: u64) -> Vec<Membership> {
            let mut changes = Vec::new();
            loop {
                for id in replicas {
                    self.leadership.handle_ack(MemberId(*id), *id, self.end, now_ms);
                }
                let Some(next) = self.leadership.tick(&facts(now_ms, self.end)) else {
                    return changes;
                };
                changes.extend((next != self.leadership.membership).then(|| next.clone()));
                self.append(next, now_ms);
            }
        }
    }

    fn change(from: &[u64], to: &[u64]) -> [Membership; 2] {
        [Membership { current: set(1, from), next: Some(set(1, to)) }, membership(1, to)]
    }

    #[test]
    fn nothing_is_committed_before_the_first_record_of_the_term() {
        let mut leader = Leader::new(membership(1, &[1, 2, 3]));
        assert_eq!(leader.ack(2, 109), 0);
        assert!(!leader.leadership.is_established());
        assert_eq!(leader.ack(3, 110), 110);
        assert!(leader.leadership.is_established());
    }

    #[test]
    fn only_members_commit() {
        let mut leader = Leader::new(membership(2, &[1, 2, 3]));
        leader.leadership.handle_join(member(4), address(1), 0);
        assert_eq!([leader.ack(2, 130), leader.ack(4, 130), leader.ack(3, 120)], [0, 0, 120]);
    }

    #[test]
    fn the_only_member_stops_committing_alone_at_the_record_that_adds_another() {
        let mut leader = Leader::new(membership(0, &[1]));
        assert_eq!(leader.leadership.commit_offset(), u64::MAX);
        leader.leadership.handle_join(member(2), address(1), 0);
        leader.append(membership(1, &[1, 2]), 0);
        assert_eq!(leader.leadership.commit_offset(), 110);
    }

    #[test]
    fn a_replica_that_has_caught_up_is_added_through_a_joint_membership() {
        let mut leader = Leader::new(membership(1, &[1, 2]));
        leader.leadership.handle_join(member(3), address(1), 0);
        assert_eq!(leader.settle(&[2], 0), []);
        assert_eq!(leader.settle(&[2, 3], 0), change(&[1, 2], &[1, 2, 3]));
    }

    /// Regression: a replica that stays seconds behind is admitted if the shard is short of
    /// members, but not if writes would wait for it, or if there are enough.
    #[test]
    fn a_lagging_replica_is_admitted_only_as_a_missing_spare() {
        let cases: [(usize, &[u64], bool); 3] =
            [(0, &[1], false), (1, &[1, 2], true), (1, &[1, 2, 3], false)];
        for (k, members, is_admitted) in cases {
            let mut leader = Leader::new(membership(k, members));
            leader.leadership.handle_join(member(4), address(1), 0);
            leader.ack(4, 0);
            assert_eq!(leader.settle(&members[1..], 0), []);

            let now_ms = 2 * CATCH_UP_MS;
            leader.leadership.handle_ack(MemberId(4), 4, leader.end, now_ms);
            leader.end += 1000;
            leader.settle(&members[1..], now_ms);
            assert_eq!(leader.leadership.membership().contains(MemberId(4)), is_admitted);
            assert!(leader.leadership.commit_offset() >= leader.end);
        }
    }

    #[test]
    fn an_absent_member_is_removed_only_while_there_are_more_than_2k_plus_1() {
        let mut leader = Leader::new(membership(1, &[1, 2, 3, 4]));
        assert_eq!(leader.settle(&[2, 3], ABSENT_MS), []);
        assert_eq!(leader.settle(&[2, 3], ABSENT_MS + 1), change(&[1, 2, 3, 4], &[1, 2, 3]));
        leader.leadership.handle_link_closed(MemberId(3), 3);
        assert_eq!(leader.settle(&[2], 100 * ABSENT_MS), []);
    }

    /// Regression: the former ID stayed for five seconds, in which an election needed three of
    /// four.
    #[test]
    fn a_new_member_replaces_an_unreachable_one_in_a_single_change() {
        let mut leader = Leader::new(membership(1, &[1, 2, 3]));
        leader.settle(&[2], 0);
        for (to, round) in leader.leadership.poll_heartbeats(&mut 0, 100) {
            let reply = (to == address(2)).then(|| Report { term: term(2), ..report(2, 2, 0) });
            leader.leadership.handle_heartbeat_reply(round, reply.as_ref());
        }
        leader.leadership.handle_join(member(4), address(1), 100);
        assert_eq!(leader.settle(&[2, 4], 100), change(&[1, 2, 3], &[1, 2, 4]));
    }

    #[test]
    fn a_lease_counts_from_the_heartbeat_and_needs_a_member_in_this_term() {
        for (id, promised, until_ms) in [(2, 2, 550), (2, 3, 0), (4, 2, 0)] {
            let mut leader = Leader::new(membership(1, &[1, 2]));
            let [(_, round)] = leader.leadership.poll_heartbeats(&mut 0, 100)[..] else { panic!() };
            let reply = Report { term: term(promised), ..report(id, 2, 0) };
            leader.leadership.handle_heartbeat_reply(round, Some(&reply));
            assert_eq!(leader.leadership.lease_until_ms(), until_ms);
        }
    }

    #[test]
    fn a_primary_that_acknowledges_only_synced_data_counts_like_a_replica() {
        let mut leader = Leader::new(membership(1, &[1, 2, 3]));
        leader.leadership.handle_synced(115);
        assert_eq!([leader.ack(2, 130), leader.ack(3, 120)], [115, 120]);
        leader.leadership.handle_synced(130);
        assert_eq!(leader.leadership.commit_offset(), 130);
    }

    #[test]
    fn only_an_absent_member_that_is_not_needed_can_be_forgotten() {
        let mut leader = Leader::new(membership(1, &[1, 2, 3]));
        assert_eq!(leader.leadership.forget(MemberId(3), 1), Err(ForgetError::NoQuorum));
        leader.settle(&[2], 0);
        assert_eq!(leader.leadership.forget(MemberId(2), 1), Err(ForgetError::Connected));
        assert_eq!(leader.leadership.forget(MemberId(4), 1), Err(ForgetError::Unknown));
        assert_eq!(leader.leadership.forget(MemberId(3), 2), Err(ForgetError::TooFew));
        assert_eq!(leader.leadership.forget(MemberId(3), 1), Ok(()));
        assert_eq!(leader.settle(&[2], 0), change(&[1, 2, 3], &[1, 2]));
    }

    #[test]
    fn a_forgotten_member_stays_if_it_answers_before_it_is_removed() {
        let mut leader = Leader::new(membership(1, &[1, 2, 3]));
        leader.settle(&[2], 0);
        assert_eq!(leader.leadership.forget(MemberId(3), 1), Ok(()));
        leader.ack(3, leader.end);
        assert_eq!(leader.leadership.tick(&facts(0, leader.end)), Some(membership(1, &[1, 2, 3])));
        assert_eq!(leader.settle(&[2, 3], 0), []);
    }

    #[test]
    fn a_replica_that_stops_advancing_no_longer_counts() {
        let mut leader = Leader::new(membership(1, &[1, 2]));
        leader.settle(&[2], 0);
        let timeout_ms = facts(0, 0).timeout_ms;
        for (now_ms, has_quorum) in [(timeout_ms, true), (timeout_ms + 1, false)] {
            leader.leadership.handle_ack(MemberId(2), 2, leader.end, now_ms);
            leader.leadership.tick(&facts(now_ms, leader.end + 1));
            assert_eq!(leader.leadership.has_quorum(1), has_quorum);
        }
    }
}
