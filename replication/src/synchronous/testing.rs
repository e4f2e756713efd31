//! Short constructors for the unit tests. Member `n` has the ID `n`, and listens on port `n`.

use super::{
    Activity, Address, Contact, Facts, Member, MemberId, MemberSet, Membership, Report, Term,
};
use crate::identity::Replid;

pub fn address(n: u64) -> Address {
    Address::new("host", n as u16)
}

pub fn member(n: u64) -> Member {
    Member { id: MemberId(n), address: address(n) }
}

pub fn set(k: usize, members: &[u64]) -> MemberSet {
    MemberSet::new(k, members.iter().copied().map(member).collect()).unwrap()
}

pub fn membership(k: usize, members: &[u64]) -> Membership {
    Membership::of(set(k, members))
}

pub fn term(counter: u64) -> Term {
    Term { counter, nonce: 0 }
}

/// Returns the report of a complete member of the shard 1, 2, 3, which has promised term 9.
pub fn report(n: u64, log_term: u64, offset: u64) -> Report {
    Report {
        id: MemberId(n),
        term: term(9),
        activity: Activity::Idle,
        is_complete: true,
        log_term: term(log_term),
        replid: Replid::NONE,
        offset,
        membership: Some(membership(1, &[1, 2, 3])),
        slots: None,
        contact: Some(Contact::default()),
    }
}

/// Returns the state of a node with data and `min-sync-replicas 1`.
pub fn facts(now_ms: u64, offset: u64) -> Facts {
    Facts { now_ms, offset, ..Facts::default() }
}
