//! Replication IDs and offsets: which history a node's data belongs to, and whether a replica gets
//! a partial resynchronization (PSYNC2).
//!
//! A replication ID (replid) names a history. An offset is a position in it: the number of stream
//! bytes up to there. A promoted node continues under a new replid. It keeps the old one as
//! replid2, which is valid for replicas that have not read past the offset where the histories
//! diverge.
//!
//! Offsets are counted in two ways:
//!
//! - The log's offsets (`master_repl_offset` in INFO) count the bytes that a node *has*: at offset
//!   10 it has read ten bytes.
//! - PSYNC names the *next byte wanted*, counting from one: that replica sends 11. The second
//!   offset is of this kind too, as in INFO.
//!
//! [`Identity::decide`] takes the latter and returns the former.
//!
//! Only the node's [`History`](crate::history::History) changes this state.
//!
//! Source: replies and INFO of Redis 7.0.15; Valkey `src/replication.c`.

use std::fmt;
use std::ops::RangeInclusive;

use ringfort_resp::args::Args;
use ringfort_resp::error::Error;
use ringfort_resp::log_text;
use ringfort_resp::text::number;

/// A replication ID, which names a history. It has 40 characters, hexadecimal in all known servers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Replid([u8; Replid::LEN]);

impl Replid {
    pub const LEN: usize = 40;

    /// The all-zero replication ID, which INFO shows when there is none.
    pub const NONE: Replid = Replid([b'0'; Replid::LEN]);

    /// Creates a replication ID from random bytes.
    pub fn from_random(random: [u8; Replid::LEN / 2]) -> Replid {
        Replid::parse(number::hex(&random).as_bytes()).expect("40 hexadecimal digits")
    }

    /// Parses a replication ID. Returns `None` unless `text` is exactly 40 ASCII letters and
    /// digits.
    pub fn parse(text: &[u8]) -> Option<Replid> {
        let text: [u8; Replid::LEN] = text.try_into().ok()?;
        text.iter().all(u8::is_ascii_alphanumeric).then_some(Replid(text))
    }

    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).expect("a replid is ASCII")
    }
}

impl fmt::Display for Replid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for Replid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A parsed `PSYNC <replid> <next byte wanted> [FAILOVER]` command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PsyncRequest {
    /// The replication ID as sent, without validation. `?` means none.
    pub replid: String,
    /// The PSYNC offset: the first byte of the replication stream that the replica lacks, counting
    /// from one. It is -1 if the replication ID is `?`.
    pub next: i64,
    /// Whether the PSYNC has the FAILOVER option: the sender was this node's primary, and asks this
    /// node to take over first.
    pub failover: bool,
}

impl PsyncRequest {
    /// Parses a PSYNC command. `args` includes the command name. Fails if the offset is not an
    /// integer or an argument is missing.
    pub fn parse(args: &Args<'_>) -> Result<PsyncRequest, Error> {
        let (Some(replid), Some(next)) = (args.get(1), args.get(2)) else {
            return Err(Error::arity("psync"));
        };
        Ok(PsyncRequest {
            next: number::integer(next)?,
            replid: String::from_utf8_lossy(replid).into_owned(),
            failover: args.is(3, "failover"),
        })
    }

    /// Whether the replica explicitly requests a full sync, with the ID `?`.
    pub fn is_fresh(&self) -> bool {
        self.replid.starts_with('?')
    }

    pub(crate) fn names(&self, replid: &Replid) -> bool {
        self.replid.eq_ignore_ascii_case(replid.as_str())
    }
}

/// The primary's decision on a PSYNC request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PsyncDecision {
    /// Reply `+CONTINUE`, and send the log from offset `from`, the number of bytes that the replica
    /// has.
    Continue { from: u64 },
    /// Reply `+FULLRESYNC`, for this reason.
    Full(FullSyncReason),
}

/// The reason why a replica needs a full sync.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FullSyncReason {
    /// The replica requested a full sync.
    Requested,
    /// The replica's replication ID matches neither of this node's.
    OtherHistory { asked: String, replid: Replid, replid2: Option<Replid> },
    /// The replica follows this node's previous history, but beyond the offset where the two
    /// diverged.
    PastSecondOffset { asked: i64, second_offset: u64 },
    /// This node has no replication backlog.
    NoBacklog { asked: i64 },
    /// The bytes that the replica needs are no longer in the backlog. `asked` is its PSYNC offset,
    /// and `first` the backlog's oldest offset.
    TooOld { asked: i64, first: u64 },
    /// The replica's PSYNC offset `asked` is ahead of this node's replication offset `end`.
    Ahead { asked: i64, end: u64 },
}

impl FullSyncReason {
    /// Returns the log message for this reason for a full sync, with `replica` as the replica's
    /// name.
    pub fn in_words(&self, replica: &str) -> String {
        let refusal = format!("Replica {replica} needs a full sync:");
        let lack = format!("{} {replica} for lack of backlog", log_text::PARTIAL_RESYNC_REFUSED);
        match self {
            FullSyncReason::Requested => format!("Replica {replica} asks for a full sync"),
            FullSyncReason::OtherHistory { asked, replid, replid2 } => format!(
                "{refusal} its replication ID '{}' is neither '{replid}' nor '{}'",
                asked.escape_debug(),
                replid2.unwrap_or(Replid::NONE)
            ),
            FullSyncReason::PastSecondOffset { asked, second_offset } => format!(
                "{refusal} it asks for offset {asked} of the previous replication ID, which \
                 ends at {second_offset}"
            ),
            FullSyncReason::NoBacklog { asked } => {
                format!("{lack} (Replica request was: {asked}).")
            }
            FullSyncReason::TooOld { asked, first } => format!(
                "{lack} (Replica request was: {asked}, and the backlog begins at {}).",
                first + 1
            ),
            FullSyncReason::Ahead { asked, end } => {
                format!("{refusal} it asks for offset {asked}, but this node is only at {end}")
            }
        }
    }
}

/// A node's current and previous replication ID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    replid: Replid,
    /// The previous replication ID, and the first byte (counting from one) that the current history
    /// does not share with it.
    replid2: Option<(Replid, u64)>,
}

impl Identity {
    pub fn new(replid: Replid) -> Identity {
        Identity { replid, replid2: None }
    }

    pub fn replid(&self) -> Replid {
        self.replid
    }

    /// Returns the previous replication ID and the second offset, counted as in INFO: the highest
    /// byte that a replica of that history may request.
    pub fn replid2(&self) -> Option<(Replid, u64)> {
        self.replid2
    }

    /// Decides between a partial and a full resync for the PSYNC request `asked`. `log` is the
    /// range of offsets that the replication backlog can serve, or `None` if there is no backlog.
    pub fn decide(&self, asked: &PsyncRequest, log: Option<RangeInclusive<u64>>) -> PsyncDecision {
        match self.place(asked, log) {
            Ok(from) => PsyncDecision::Continue { from },
            Err(reason) => PsyncDecision::Full(reason),
        }
    }

    fn place(
        &self,
        asked: &PsyncRequest,
        log: Option<RangeInclusive<u64>>,
    ) -> Result<u64, FullSyncReason> {
        let next = asked.next;
        if asked.is_fresh() {
            return Err(FullSyncReason::Requested);
        }
        if !asked.names(&self.replid) {
            match self.replid2 {
                Some((replid2, second_offset)) if asked.names(&replid2) => {
                    if u64::try_from(next).is_ok_and(|next| next > second_offset) {
                        return Err(FullSyncReason::PastSecondOffset {
                            asked: next,
                            second_offset,
                        });
                    }
                }
                replid2 => {
                    return Err(FullSyncReason::OtherHistory {
                        asked: asked.replid.clone(),
                        replid: self.replid,
                        replid2: replid2.map(|(replid2, _)| replid2),
                    });
                }
            }
        }
        let log = log.ok_or(FullSyncReason::NoBacklog { asked: next })?;
        let (first, end) = log.into_inner();
        // The replica has all bytes before the one it requests.
        match u64::try_from(next).ok().and_then(|next| next.checked_sub(1)) {
            Some(from) if from > end => Err(FullSyncReason::Ahead { asked: next, end }),
            Some(from) if from >= first => Ok(from),
            _ => Err(FullSyncReason::TooOld { asked: next, first }),
        }
    }

    /// Switches to the replication ID `new` at offset `end`, on promotion, and keeps the old one as
    /// the previous ID. Replicas of the old primary can still resync partially if they are not
    /// beyond `end`.
    pub fn shift(&mut self, new: Replid, end: u64) {
        self.replid2 = Some((self.replid, end + 1));
        self.replid = new;
    }

    /// Adopts the replication ID `new` from the primary's `+CONTINUE`, received at `offset`. If it
    /// differs, because the primary was promoted, keeps the old one as the previous ID and returns
    /// `true`. This node's own replicas must then be disconnected, so that they learn the new ID.
    pub fn adopt(&mut self, new: Replid, offset: u64) -> bool {
        let changed = new != self.replid;
        if changed {
            self.shift(new, offset);
        }
        changed
    }

    /// Starts a new history with the ID `new` and no previous one. Call it after a full sync, or
    /// when this node's data diverges from all other nodes'.
    pub fn replace(&mut self, new: Replid) {
        *self = Identity::new(new);
    }
}

#[cfg(test)]
mod simulation;

#[cfg(test)]
mod tests {
    use super::*;

    fn replid(letter: u8) -> Replid {
        Replid([letter; Replid::LEN])
    }

    fn request(letter: u8, next: i64) -> PsyncRequest {
        let replid = replid(letter).to_string();
        PsyncRequest { replid, next, failover: false }
    }

    /// Asserts how a node whose history `b` diverged from `a` after 100 bytes, and whose log covers
    /// offsets 50 to 200, answers `request`. `expected` is the offset at which a partial resync
    /// starts, or the log message for a full sync.
    fn check(request: PsyncRequest, expected: Result<u64, &str>) {
        let mut identity = Identity::new(replid(b'a'));
        identity.shift(replid(b'b'), 100);
        let decided = match identity.decide(&request, Some(50..=200)) {
            PsyncDecision::Continue { from } => Ok(from),
            PsyncDecision::Full(reason) => Err(reason.in_words("R")),
        };
        assert_eq!(
            decided.as_ref().map_err(String::as_str),
            expected.as_ref().map_err(|text| *text)
        );
    }

    #[test]
    fn partial_resync_continues_at_the_replicas_offset() {
        check(request(b'b', 51), Ok(50));
        check(request(b'b', 52), Ok(51));
        check(request(b'b', 200), Ok(199));
        check(request(b'b', 201), Ok(200));
    }

    #[test]
    fn replica_outside_the_backlog_needs_a_full_sync() {
        for next in [50, 0, -1, i64::MIN] {
            let text = format!(
                "Unable to partial resync with replica R for lack of backlog (Replica request was: {next}, and the \
                 backlog begins at 51)."
            );
            check(request(b'b', next), Err(&text));
        }
        for next in [202, i64::MAX] {
            let text = format!(
                "Replica R needs a full sync: it asks for offset {next}, but this node is only \
                 at 200"
            );
            check(request(b'b', next), Err(&text));
        }
    }

    #[test]
    fn previous_replid_is_accepted_up_to_the_second_offset() {
        check(request(b'a', 51), Ok(50));
        check(request(b'a', 101), Ok(100));
        let past = "Replica R needs a full sync: it asks for offset 102 of the previous \
                    replication ID, which ends at 101";
        check(request(b'a', 102), Err(past));
    }

    #[test]
    fn replica_of_another_history_needs_a_full_sync() {
        let a = replid(b'a');
        let b = replid(b'b');
        let c = replid(b'c');
        let text = format!(
            "Replica R needs a full sync: its replication ID '{c}' is neither '{b}' nor '{a}'"
        );
        check(request(b'c', 101), Err(&text));
        check(request(b'B', 101), Ok(100));
    }

    #[test]
    fn replica_may_ask_for_a_full_sync() {
        let fresh = PsyncRequest { replid: "?".into(), next: -1, failover: false };
        check(fresh, Err("Replica R asks for a full sync"));
    }

    #[test]
    fn partial_resync_needs_a_backlog() {
        let identity = Identity::new(replid(b'a'));
        let decided = identity.decide(&request(b'a', 1), None);
        assert_eq!(decided, PsyncDecision::Full(FullSyncReason::NoBacklog { asked: 1 }));
        let decided = identity.decide(&request(b'a', 1), Some(0..=0));
        assert_eq!(decided, PsyncDecision::Continue { from: 0 });
    }

    #[test]
    fn adopting_a_new_replid_keeps_the_old_one_as_second() {
        let mut identity = Identity::new(replid(b'a'));
        assert!(!identity.adopt(replid(b'a'), 10));
        assert_eq!(identity.replid2(), None);
        assert!(identity.adopt(replid(b'b'), 10));
        assert_eq!(
            (identity.replid(), identity.replid2()),
            (replid(b'b'), Some((replid(b'a'), 11)))
        );
    }

    #[test]
    fn full_sync_leaves_one_history() {
        let mut identity = Identity::new(replid(b'a'));
        identity.shift(replid(b'b'), 10);
        identity.replace(replid(b'c'));
        assert_eq!(identity, Identity::new(replid(b'c')));
    }

    #[test]
    fn replids_are_forty_letters_and_digits() {
        let random = Replid::from_random(std::array::from_fn(|at| at as u8 * 13));
        assert_eq!(random.as_str(), "000d1a2734414e5b6875828f9ca9b6c3d0ddeaf7");
        assert_eq!(Replid::parse(random.as_str().as_bytes()), Some(random));
        for wrong in [&b""[..], &[b'a'; 39], &[b'a'; 41], &[b' '; 40], &[0xff; 40]] {
            assert_eq!(Replid::parse(wrong), None);
        }
    }

    #[test]
    fn psync_is_parsed_without_validating_the_replid() {
        use ringfort_resp::args::OwnedArgs;
        let parse = |parts: &[&str]| {
            let args = OwnedArgs::new(parts.iter().map(|part| part.as_bytes()));
            PsyncRequest::parse(&args.args())
        };
        let fresh = PsyncRequest { replid: "?".into(), next: -1, failover: false };
        assert_eq!(parse(&["PSYNC", "?", "-1"]), Ok(fresh.clone()));
        let failover = PsyncRequest { replid: "abc".into(), next: 7, failover: true };
        assert_eq!(parse(&["psync", "abc", "7", "failover"]), Ok(failover));
        assert_eq!(parse(&["psync", "abc", "x"]), Err(Error::NOT_AN_INTEGER));
        assert_eq!(parse(&["psync", "abc"]), Err(Error::arity("psync")));
    }
}
