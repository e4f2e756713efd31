//! What members tell each other: requests and replies, the ticket in a replica's handshake, records
//! in the replication log, and their summary in a snapshot.
//!
//! The members are the primary and the replicas of a shard with synchronous replication. Rule
//! numbers refer to `replication/model/README.md`.
//!
//! A message is encoded as words separated by spaces. In `fields_in_order!`, the fields after the
//! semicolon are those that earlier releases do not write.

use std::sync::Arc;

use ringfort_resp::encode::write_command;

use super::membership::{Address, Membership};
use super::term::{MemberId, ShardId, Term};
use super::words::{Input, Words, fields_in_order, read_added, write_word};
use crate::identity::Replid;

/// A request from one node to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    pub from: MemberId,
    /// `None` only if a node without a shard asks to join one.
    pub shard: Option<ShardId>,
    pub ask: Ask,
}

fields_in_order!(Request: from, shard, ask);

/// What a [`Request`] asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ask {
    /// Asks for a [`Report`], without any effect.
    Status,
    /// An elected primary asks for a read lease, and then for the [`Report`] (rule 19). Leases from
    /// a quorum assure it that no successor has been elected, so that it can answer reads. Earlier
    /// releases take it for [`Ask::Status`].
    Heartbeat(Heartbeat),
    /// Asks the member to reject all older terms, and then for its [`Report`] (rule 8).
    Promise(Term),
    /// Asks a primary for its term, before a replica's handshake (rule 11).
    Join(JoinRequest),
}

/// An elected primary's periodic message to each member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    pub term: Term,
    /// The primary's own address. If the sender does not know its host, the receiver takes it from
    /// the connection.
    pub address: Address,
    /// False if another member should replace the primary.
    pub is_available: bool,
}

fields_in_order!(Heartbeat: term, address, is_available);

/// A replica's request to follow the receiver's term.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinRequest {
    pub term: Term,
    /// The replica's own address. If the sender does not know its host, the receiver takes it from
    /// the connection.
    pub address: Address,
    /// The address at which the replica has reached the receiver.
    pub primary: Address,
    /// The sender was the primary, and asks the receiver to take over (FAILOVER).
    pub asks_takeover: bool,
    /// The replica's membership, from which a primary that has lost its stored state learns whom to
    /// ask for the data.
    pub membership: Option<Membership>,
}

fields_in_order!(JoinRequest: term, address, primary, asks_takeover, membership);

impl Words for Ask {
    fn write(&self, text: &mut String) {
        match self {
            Ask::Status => write_word("status", text),
            Ask::Heartbeat(heartbeat) => write_tagged("status", heartbeat, text),
            Ask::Promise(term) => write_tagged("promise", term, text),
            Ask::Join(join) => write_tagged("join", join, text),
        }
    }

    fn read(input: &mut Input) -> Option<Self> {
        match input.next()? {
            "status" => Some(read_added(input).map_or(Ask::Status, Ask::Heartbeat)),
            "promise" => Words::read(input).map(Ask::Promise),
            "join" => Words::read(input).map(Ask::Join),
            _ => None,
        }
    }
}

/// The answer to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The member's state. In answer to `Ask::Promise`, it is a promise if its term is the
    /// requested one.
    Report(Report),
    /// The replica may follow this primary. `serial` is that of the primary's latest record.
    Joined { shard: ShardId, term: Term, serial: u64 },
    /// The node is likely to be the primary in a moment.
    Electing,
    /// The node cannot answer now, or is neither a primary nor connected to one.
    Waiting,
    /// The node is a replica of this primary.
    Redirect(Address),
    /// The node belongs to another shard.
    Stranger,
    /// Synchronous replication was turned off in the sender's shard.
    Dissolved,
    /// The node belongs to no shard, or does not know this protocol.
    Asynchronous,
}

impl Words for Reply {
    fn write(&self, text: &mut String) {
        match self {
            Reply::Report(report) => write_tagged("report", report, text),
            Reply::Joined { shard, term, serial } => {
                write_tagged("joined", &(*shard, (*term, *serial)), text)
            }
            Reply::Electing => write_word("electing", text),
            Reply::Waiting => write_word("waiting", text),
            Reply::Redirect(primary) => write_tagged("redirect", primary, text),
            Reply::Stranger => write_word("stranger", text),
            Reply::Dissolved => write_word("dissolved", text),
            Reply::Asynchronous => write_word("asynchronous", text),
        }
    }

    fn read(input: &mut Input) -> Option<Self> {
        Some(match input.next()? {
            "report" => Reply::Report(Words::read(input)?),
            "joined" => {
                let (shard, (term, serial)) = Words::read(input)?;
                Reply::Joined { shard, term, serial }
            }
            "electing" => Reply::Electing,
            "waiting" => Reply::Waiting,
            "redirect" => Reply::Redirect(Words::read(input)?),
            "stranger" => Reply::Stranger,
            "dissolved" => Reply::Dissolved,
            "asynchronous" => Reply::Asynchronous,
            _ => return None,
        })
    }
}

fn write_tagged(tag: &str, value: &impl Words, text: &mut String) {
    write_word(tag, text);
    value.write(text);
}

/// A member's state, for a candidate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    pub id: MemberId,
    pub term: Term,
    pub activity: Activity,
    /// Whether the member has everything that it ever acknowledged (rule 15).
    pub is_complete: bool,
    /// The term of the last primary whose log the member has taken over. `term` may be later.
    pub log_term: Term,
    pub replid: Replid,
    pub offset: u64,
    pub membership: Option<Membership>,
    pub slots: Option<Slots>,
    /// `None` from a release without heartbeats.
    pub contact: Option<Contact>,
}

fields_in_order!(
    Report: id, term, activity, is_complete, log_term, replid, offset, membership; slots, contact
);

/// What a member knows of the primary from its heartbeats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Contact {
    /// Whether the member is an available primary, or has just heard from one.
    pub has_primary: bool,
    /// How much longer the last read lease that the member has granted lasts.
    pub lease_ms: u64,
    /// The holder of that lease. It is unknown after a restart, and if there may be several.
    pub holder: Option<MemberId>,
    /// Whether the member cannot acknowledge yet, because it is receiving or storing a full sync.
    pub is_syncing: bool,
}

fields_in_order!(Contact: has_primary, lease_ms, holder, is_syncing);

/// The cluster slots of a shard and their migrations, as one word that only the cluster interprets.
/// They are part of the log, so the winner of an election has those that match its data (rule 21).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Slots(pub Arc<str>);

impl Words for Slots {
    fn write(&self, text: &mut String) {
        write_word(&self.0, text);
    }

    fn read(input: &mut Input) -> Option<Self> {
        input.next().filter(|word| word.starts_with("slots")).map(|word| Slots(word.into()))
    }
}

impl Report {
    pub(super) fn position(&self) -> (Term, u64) {
        (self.log_term, self.offset)
    }

    pub(super) fn has_primary(&self) -> bool {
        self.contact.map_or(self.activity != Activity::Idle, |contact| contact.has_primary)
    }
}

/// A member's part in the current term. It lets a former primary see that it has a successor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity {
    /// The member is the primary, or is about to be elected.
    Leading,
    /// The member is connected to its term's primary.
    Following,
    Idle,
}

impl Words for Activity {
    fn write(&self, text: &mut String) {
        let word = match self {
            Activity::Leading => "leading",
            Activity::Following => "following",
            Activity::Idle => "idle",
        };
        write_word(word, text);
    }

    fn read(input: &mut Input) -> Option<Self> {
        match input.next()? {
            "leading" => Some(Activity::Leading),
            "following" => Some(Activity::Following),
            "idle" => Some(Activity::Idle),
            _ => None,
        }
    }
}

/// Sent before PSYNC, so that the replica gets data only from the node and term that it expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    pub id: MemberId,
    pub term: Term,
    /// The sender is a candidate that fetches the best log: the one with the highest log term, and
    /// then the highest offset (rules 9 and 10).
    pub is_fetch: bool,
}

fields_in_order!(Ticket: id, term, is_fetch);

/// A log entry that sets the log term and the membership of each node that applies it.
///
/// A primary appends one at the start of its term, for each change of the membership or the slots,
/// and for each replica that connects. It is the argument of a `REPLCONF GETACK`, and other servers
/// ignore that argument.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub term: Term,
    /// Counts the term's records from 1.
    pub serial: u64,
    pub membership: Membership,
    pub slots: Option<Slots>,
}

fields_in_order!(Record: term, serial, membership; slots);

impl Record {
    /// Returns the record as a command of the replication stream.
    pub fn command(&self) -> Vec<u8> {
        let mut command = Vec::new();
        let text = self.encode();
        write_command(&mut command, [&b"REPLCONF"[..], b"GETACK", text.as_bytes()].into_iter());
        command
    }
}

/// The summary of the records up to the offset of a snapshot or an AOF.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSummary {
    pub shard: ShardId,
    pub log_term: Term,
    pub membership: Membership,
    pub slots: Option<Slots>,
}

fields_in_order!(LogSummary: shard, log_term, membership; slots);

impl LogSummary {
    /// The name of the RDB auxiliary field. Other servers ignore it.
    pub const AUX_FIELD: &str = "ringfort-quorum";
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::synchronous::testing::{address, membership, report, term};

    /// Members of different releases must understand each other, so the text is fixed too.
    #[track_caller]
    fn check<T: Words + PartialEq + std::fmt::Debug>(value: T, text: &str) {
        check_with_added(value, text, "");
    }

    /// Like [`check`], for a value with `added` fields that the first release did not have.
    #[track_caller]
    fn check_with_added<T: Words + PartialEq + std::fmt::Debug>(value: T, text: &str, added: &str) {
        assert_eq!(value.encode().replace("000000000000000", ""), format!("{text}{added}"));
        assert!(T::decode(text.as_bytes()).is_some());
        let with_new_field = format!("{} later", value.encode());
        assert_eq!(T::decode(with_new_field.as_bytes()), Some(value));
        let (shortened, _) = text.rsplit_once(' ').unwrap_or_default();
        assert_eq!(T::decode(shortened.as_bytes()), None);
    }

    #[test]
    fn requests_keep_their_encoding() {
        let request = |shard, ask| Request { from: MemberId(1), shard, ask };
        check(request(Some(ShardId(5)), Ask::Status), "1 5 status");
        check(request(Some(ShardId(5)), Ask::Promise(term(7))), "1 5 promise 7-0");
        let heartbeat = Heartbeat { term: term(7), address: address(1), is_available: true };
        let heartbeat = request(Some(ShardId(5)), Ask::Heartbeat(heartbeat));
        check_with_added(heartbeat, "1 5 status", " 7-0 host:1 true");
        let term = term(7);
        let primary = address(2);
        let address = address(1);
        let join = JoinRequest { term, address, primary, asks_takeover: true, membership: None };
        check(request(None, Ask::Join(join)), "1 none join 7-0 host:1 host:2 true none");
    }

    #[test]
    fn replies_keep_their_encoding() {
        let report = Report { replid: Replid::parse(&[b'a'; 40]).unwrap(), ..report(2, 8, 100) };
        let members = "1 3 1 host:1 2 host:2 3 host:3 none";
        let text = format!("report 2 9-0 idle true 8-0 {} 100 {members}", report.replid);
        check_with_added(Reply::Report(report), &text, " none false 0 none false");
        check(Reply::Joined { shard: ShardId(5), term: term(7), serial: 3 }, "joined 5 7-0 3");
        check(Reply::Redirect(address(2)), "redirect host:2");
        check(Reply::Electing, "electing");
        check(Reply::Waiting, "waiting");
        check(Reply::Stranger, "stranger");
        check(Reply::Dissolved, "dissolved");
        check(Reply::Asynchronous, "asynchronous");
    }

    #[test]
    fn tickets_and_records_keep_their_encoding() {
        check(Ticket { id: MemberId(1), term: term(7), is_fetch: false }, "1 7-0 false");
        let membership = membership(1, &[1, 2]);
        let slots = Some(Slots("slots,0-5".into()));
        let record = Record { term: term(7), serial: 2, membership, slots };
        check_with_added(record, "7-0 2 1 2 1 host:1 2 host:2 none", " slots,0-5");
        assert_eq!(Record::decode(b"*"), None, "an ordinary GETACK is not a record");
    }

    #[test]
    fn summaries_keep_their_encoding() {
        let shard = ShardId(5);
        let membership = membership(1, &[1, 2]);
        let summary = LogSummary { shard, log_term: term(7), membership, slots: None };
        check_with_added(summary, "5 7-0 1 2 1 host:1 2 host:2 none", " none");
    }
}
