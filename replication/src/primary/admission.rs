//! Whether a node serves a PSYNC or SYNC, and which RDB versions it may send.

use ringfort_resp::args::Args;
use ringfort_resp::error::Error;
use ringfort_store::rdb::NewerVersions;

use crate::failover::{PSYNC_REFUSED, may_take_over};
use crate::handshake::ReplicaCapabilities;
use crate::identity::{PsyncRequest, Replid};

/// Replicas that announce at least this version can read the RDB format of Valkey 9.
const READS_FIELD_TIMES: [u8; 3] = [9, 0, 0];

/// The role of a PSYNC's sender in [synchronous replication](crate::synchronous).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requester {
    /// It needs no ticket, or cannot obtain one.
    Asynchronous,
    /// It must join the shard first.
    Invited,
    /// Its ticket is for a term that has ended.
    Outdated,
    Member,
    /// A member that fetches this node's log for an election.
    Candidate,
}

/// How a node handles a PSYNC or SYNC that it does not refuse.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    Serve,
    /// Promote this node, then handle the request again without FAILOVER.
    TakeOver,
}

/// The state of a node that receives a PSYNC or SYNC.
#[derive(Clone, Copy, Debug)]
pub struct PsyncFacts {
    pub replid: Replid,
    pub is_replica: bool,
    pub is_linked: bool,
    pub is_failing_over: bool,
    /// False for a restarted primary that its cluster may have replaced.
    pub is_confirmed: bool,
    /// The requester is a cluster node, but this node's cluster knows no other node of its shard.
    /// This node may then have taken the address of the requester's primary.
    pub is_stranger: bool,
    /// The connection has earlier replies that cannot be sent ahead of the stream.
    pub has_pending_output: bool,
}

impl PsyncFacts {
    /// Decides on the command `args`. Replicas retry later after the error code NOMASTERLINK.
    pub fn admit(&self, requester: Requester, args: &Args<'_>) -> Result<Admission, Error> {
        let refusal = match requester {
            Requester::Outdated => "NOMASTERLINK Can't SYNC in a term that has ended",
            Requester::Invited => "JOINQUORUM This primary replicates synchronously",
            Requester::Asynchronous | Requester::Member if self.is_failing_over => {
                return Err(PSYNC_REFUSED);
            }
            _ if args.len() == 4 && args.is(3, "failover") => {
                may_take_over(&PsyncRequest::parse(args)?, self.is_replica, &self.replid)?;
                return Ok(Admission::TakeOver);
            }
            // A member's ticket proves that this node has the data which it needs.
            Requester::Asynchronous if self.is_replica && !self.is_linked => {
                "NOMASTERLINK Can't SYNC while not connected with my master"
            }
            Requester::Asynchronous if !self.is_confirmed => {
                "NOMASTERLINK Can't SYNC while the cluster has not confirmed that this is still a primary"
            }
            Requester::Asynchronous if self.is_stranger => {
                "NOMASTERLINK Can't SYNC with a cluster node that is not known to be in this shard"
            }
            _ if self.has_pending_output => "ERR SYNC and PSYNC are invalid with pending output",
            _ => return Ok(Admission::Serve),
        };
        Err(Error::new(refusal))
    }
}

/// Returns the RDB versions after 10 that a replica is known to read. Redis announces no `version`,
/// so `rdb-compat` can supply them as `configured`. An empty set there applies to every replica.
pub fn readable_versions(
    version: [u8; 3],
    offers: ReplicaCapabilities,
    configured: Option<NewerVersions>,
) -> NewerVersions {
    match configured {
        Some(versions) if versions.is_empty() => versions,
        _ if offers.rdb_14 => NewerVersions::all(),
        _ if version >= READS_FIELD_TIMES => NewerVersions::VALKEY_80,
        // Only Valkey announces a version, and it reads none of Redis's newer formats.
        _ if version != [0; 3] => NewerVersions::empty(),
        Some(versions) => versions,
        None if offers.rdb_channel_repl => NewerVersions::REDIS_12,
        None => NewerVersions::empty(),
    }
}

#[cfg(test)]
mod tests {
    use ringfort_resp::args::OwnedArgs;

    use super::Requester::{Asynchronous, Candidate, Invited, Member, Outdated};
    use super::*;

    const PRIMARY: PsyncFacts = PsyncFacts {
        replid: Replid::NONE,
        is_replica: false,
        is_linked: false,
        is_failing_over: false,
        is_confirmed: true,
        is_stranger: false,
        has_pending_output: false,
    };
    const UNLINKED: PsyncFacts = PsyncFacts { is_replica: true, ..PRIMARY };

    fn admit(facts: PsyncFacts, requester: Requester, command: &str) -> Result<Admission, Error> {
        let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        facts.admit(requester, &OwnedArgs::new(words).args())
    }

    fn check(facts: PsyncFacts, served: &[Requester]) {
        for requester in [Asynchronous, Invited, Outdated, Member, Candidate] {
            let expected = served.contains(&requester).then_some(Admission::Serve);
            assert_eq!(admit(facts, requester, "PSYNC ? -1").ok(), expected, "{requester:?}");
        }
    }

    #[test]
    fn a_ticket_admits_a_member_where_other_replicas_must_retry() {
        check(PRIMARY, &[Asynchronous, Member, Candidate]);
        check(PsyncFacts { is_linked: true, ..UNLINKED }, &[Asynchronous, Member, Candidate]);
        check(UNLINKED, &[Member, Candidate]);
        check(PsyncFacts { is_confirmed: false, ..PRIMARY }, &[Member, Candidate]);
        check(PsyncFacts { is_failing_over: true, ..PRIMARY }, &[Candidate]);
        check(PsyncFacts { has_pending_output: true, ..PRIMARY }, &[]);
    }

    #[test]
    fn a_replica_takes_over_its_own_history_even_without_a_link() {
        let command = format!("PSYNC {} 1 FAILOVER", Replid::NONE);
        assert_eq!(admit(UNLINKED, Asynchronous, &command), Ok(Admission::TakeOver));
        assert!(admit(UNLINKED, Asynchronous, "PSYNC other 1 FAILOVER").is_err());
        assert!(admit(PRIMARY, Asynchronous, &command).is_err());
    }

    #[test]
    fn an_announced_version_overrides_every_setting_but_the_oldest() {
        let none = NewerVersions::empty();
        let twelve = NewerVersions::REDIS_12;
        let all = NewerVersions::all();
        let valkey = NewerVersions::VALKEY_80;
        let read = |version, offers| {
            [None, Some(none), Some(twelve)]
                .map(|configured| readable_versions(version, offers, configured))
        };
        let plain = ReplicaCapabilities::default();
        let redis_8 = ReplicaCapabilities { rdb_channel_repl: true, ..plain };
        assert_eq!(read([0; 3], plain), [none, none, twelve]);
        assert_eq!(read([0; 3], redis_8), [twelve, none, twelve]);
        assert_eq!(read([8, 1, 0], plain), [none; 3]);
        assert_eq!(read([9, 0, 0], plain), [valkey, none, valkey]);
        assert_eq!(
            read([9, 2, 0], ReplicaCapabilities { rdb_14: true, ..plain }),
            [all, none, all]
        );
    }
}
