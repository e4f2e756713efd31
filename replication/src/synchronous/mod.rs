//! Synchronous replication: a write is committed once K replicas have it, and every later primary
//! has all committed writes.
//!
//! The cluster, sentinels or an operator still choose the primary, but their choice is only a
//! *nomination*. The nominee must collect promises from enough members, and fetch the best of their
//! logs, before it serves. `replication/model/README.md` states the rules, which the comments here
//! cite by number.
//!
//! A member confirms a write only after applying it. It may be unable to apply one that it has
//! merely received.
//!
//! | module | purpose |
//! | --- | --- |
//! | `machine` | a node's role, and the inputs and actions of all roles |
//! | `election`, `leadership` | the state of a candidate and of an elected primary |
//! | `lease` | heartbeats, and the read lease that they renew |
//! | `membership` | the member sets and their quorums |
//! | `term`, `state` | IDs and terms; a node's stored state |
//! | `message`, `words` | requests, replies and log records; their encoding |
//! | `pending` | which slots have uncommitted writes |

mod action;
mod election;
mod leadership;
mod lease;
mod machine;
mod membership;
mod message;
mod pending;
mod state;
mod term;
#[cfg(test)]
mod testing;
mod words;

pub use action::{Action, Facts, Join, Service, Status};
pub use leadership::{ForgetError, MemberReport};
pub use machine::Machine;
pub use membership::{Address, Member, MemberSet, Membership};
pub use message::{
    Activity, Ask, Contact, Heartbeat, JoinRequest, LogSummary, Record, Reply, Report, Request,
    Slots, Ticket,
};
pub use pending::{INDEXED_BYTES_MAX, PendingWrites};
pub use state::{State, StateError};
pub use term::{MemberId, ShardId, Term};
pub use words::Words;
