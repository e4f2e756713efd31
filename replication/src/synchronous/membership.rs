//! The members of a shard, and its commit and promise quorums (rules 1 and 2).

use std::fmt;

use ringfort_resp::text::plain::is_plain;
use ringfort_sort::ColdSort;

use super::term::MemberId;
use super::words::{Input, Words, fields_in_order, write_word};

/// A node's client address. It only says where to look for a member, whose ID identifies it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    host: String,
    port: u16,
}

const UNKNOWN_HOST: &str = "?";

impl Address {
    /// The host counts as unknown if it is empty or could not be shown in INFO.
    pub fn new(host: &str, port: u16) -> Address {
        let is_usable = !host.is_empty() && is_plain(host);
        Address { host: if is_usable { host } else { UNKNOWN_HOST }.to_owned(), port }
    }

    /// The address of a primary that no replica has reached yet.
    pub fn unknown() -> Address {
        Address::new("", 0)
    }

    pub fn is_known(&self) -> bool {
        self.host != UNKNOWN_HOST
    }

    pub fn host(&self) -> &str {
        &self.host
    }

    pub fn port(&self) -> u16 {
        self.port
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

impl Words for Address {
    fn write(&self, text: &mut String) {
        write_word(self, text);
    }

    fn read(input: &mut Input) -> Option<Self> {
        let (host, port) = input.next()?.rsplit_once(':')?;
        Some(Address::new(host, port.parse().ok()?))
    }
}

/// A node of a synchronous shard, and its last known address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub id: MemberId,
    pub address: Address,
}

fields_in_order!(Member: id, address);

/// More than `k` distinct members, in the order of their IDs, of which `k + 1` must have a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberSet {
    k: usize,
    members: Vec<Member>,
}

impl MemberSet {
    /// Returns `None` if there are too few distinct members for `k`.
    pub fn new(k: usize, mut members: Vec<Member>) -> Option<MemberSet> {
        members.cold_sort_by_key(|member| member.id);
        members.dedup_by_key(|member| member.id);
        (members.len() > k).then_some(MemberSet { k, members })
    }

    /// The set of a primary that commits alone: in a new shard, after an operator's override, and
    /// before synchronous replication ends.
    pub fn solitary(member: Member) -> MemberSet {
        MemberSet { k: 0, members: vec![member] }
    }

    pub fn k(&self) -> usize {
        self.k
    }

    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// Returns whether the sets differ at most in their addresses.
    pub(super) fn has_quorums_of(&self, other: &MemberSet) -> bool {
        let id = |member: &Member| member.id;
        self.k == other.k && self.members.iter().map(id).eq(other.members.iter().map(id))
    }

    fn count(&self, is_counted: impl Fn(MemberId) -> bool) -> usize {
        self.members.iter().filter(|member| is_counted(member.id)).count()
    }

    fn committed(&self, acknowledged: impl Fn(MemberId) -> u64) -> u64 {
        let mut offsets: Vec<_> =
            self.members.iter().map(|member| acknowledged(member.id)).collect();
        offsets.sort_unstable();
        offsets[offsets.len() - 1 - self.k]
    }
}

impl Words for MemberSet {
    fn write(&self, text: &mut String) {
        self.k.write(text);
        self.members.write(text);
    }

    fn read(input: &mut Input) -> Option<Self> {
        MemberSet::new(Words::read(input)?, Words::read(input)?)
    }
}

/// One member set, or two during a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Membership {
    pub current: MemberSet,
    /// The new set of a joint membership.
    pub next: Option<MemberSet>,
}

fields_in_order!(Membership: current, next);

impl Membership {
    pub fn of(current: MemberSet) -> Membership {
        Membership { current, next: None }
    }

    fn sets(&self) -> impl Iterator<Item = &MemberSet> {
        std::iter::once(&self.current).chain(&self.next)
    }

    /// Returns the members of both sets, each once.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        let is_new = |member: &&Member| self.current.count(|id| id == member.id) == 0;
        let next = self.next.iter().flat_map(|next| &next.members);
        self.current.members.iter().chain(next.filter(is_new))
    }

    pub fn contains(&self, id: MemberId) -> bool {
        self.members().any(|member| member.id == id)
    }

    /// Returns whether `id` is in the current set and, during a change, in the next one too.
    pub fn is_in_each_set(&self, id: MemberId) -> bool {
        self.sets().all(|set| set.count(|other| other == id) > 0)
    }

    /// Returns the number of replicas that must have a write.
    pub fn k(&self) -> usize {
        self.sets().map(MemberSet::k).max().unwrap_or(0)
    }

    /// Returns whether writes wait for replicas. Otherwise the shard has no guarantee to protect.
    pub fn needs_replicas(&self) -> bool {
        self.k() > 0
    }

    /// Returns whether `id` is the only member.
    pub fn is_only(&self, id: MemberId) -> bool {
        self.next.is_none() && self.members().all(|member| member.id == id)
    }

    /// Returns the highest offset that a commit quorum has acknowledged.
    pub fn committed(&self, acknowledged: impl Fn(MemberId) -> u64) -> u64 {
        self.sets().map(|set| set.committed(&acknowledged)).min().unwrap_or(0)
    }

    /// Returns whether each set has more than its `k` members for which `is_present` holds.
    pub fn is_commit_quorum(&self, is_present: impl Fn(MemberId) -> bool) -> bool {
        self.sets().all(|set| set.count(&is_present) > set.k)
    }

    /// Returns how many more members a promise quorum needs.
    pub fn missing_promises(&self, has_promised: impl Fn(MemberId) -> bool) -> usize {
        let missing = |set: &MemberSet| set.count(|id| !has_promised(id)).saturating_sub(set.k);
        self.sets().map(missing).max().unwrap_or(0)
    }
}

impl fmt::Display for Membership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, set) in self.sets().enumerate() {
            let names =
                set.members.iter().map(|member| format!("{} at {}", member.id, member.address));
            let names = names.collect::<Vec<_>>().join(", ");
            write!(f, "{}{names} (K = {})", if at > 0 { ", changing to " } else { "" }, set.k)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::synchronous::testing::{member, set};

    const IDS: u64 = 6;

    fn any_set() -> impl Strategy<Value = MemberSet> {
        (prop::collection::vec(0..IDS, 1..6), 0..3usize).prop_filter_map("too few", |(ids, k)| {
            MemberSet::new(k, ids.into_iter().map(member).collect())
        })
    }

    fn any_membership() -> impl Strategy<Value = Membership> {
        (any_set(), prop::option::of(any_set()))
            .prop_map(|(current, next)| Membership { current, next })
    }

    fn among(bits: u64) -> impl Fn(MemberId) -> bool {
        move |id| bits >> id.0 & 1 == 1
    }

    proptest! {
        #[test]
        fn promise_quorums_meet_the_commit_quorums_of_each_set(membership in any_membership()) {
            let is_quorum = |subset: &_| membership.missing_promises(among(*subset)) == 0;
            for promised in (0..1 << IDS).filter(is_quorum) {
                for set in membership.sets() {
                    let others = among(!promised);
                    prop_assert!(!Membership::of(set.clone()).is_commit_quorum(others));
                }
            }
        }

        #[test]
        fn the_commit_offset_is_the_highest_that_a_quorum_has(
            membership in any_membership(),
            offsets in prop::array::uniform6(0..5u64),
        ) {
            let offset_of = |id: MemberId| offsets[id.0 as usize];
            let has_quorum = |at: &u64| membership.is_commit_quorum(|id| offset_of(id) >= *at);
            prop_assert_eq!(Some(membership.committed(offset_of)), (0..5).rfind(has_quorum));
        }

        #[test]
        fn memberships_round_trip(membership in any_membership()) {
            prop_assert_eq!(Membership::decode(membership.encode().as_bytes()), Some(membership));
        }
    }

    #[test]
    fn a_set_needs_more_than_k_distinct_members() {
        assert_eq!(MemberSet::new(1, vec![member(1), member(1)]), None);
        assert_eq!(MemberSet::decode(b"2 2 1 host:1 2 host:2"), None);
        assert_eq!(MemberSet::decode(b"1 2 2 host:2 1 host:1"), Some(set(1, &[1, 2])));
    }

    #[test]
    fn a_joint_membership_lists_each_member_once() {
        let joint = Membership { current: set(1, &[1, 2]), next: Some(set(2, &[1, 2, 3])) };
        assert_eq!(joint.members().map(|member| member.id.0).collect::<Vec<_>>(), [1, 2, 3]);
        assert_eq!(joint.k(), 2);
    }

    #[test]
    fn a_host_that_would_break_the_encoding_is_unknown() {
        for host in ["", "two words", "line\r\nbreak"] {
            assert!(!Address::new(host, 1).is_known(), "{host:?}");
        }
    }
}
