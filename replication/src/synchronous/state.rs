//! A node's stored state for synchronous replication, and the format of that file.
//!
//! The file has one line per field, in a fixed order. The last line is `end`, so that a truncated
//! file is not mistaken for a shorter one.

use super::membership::Membership;
use super::message::Slots;
use super::term::{MemberId, ShardId, Term};
use super::words::{Words, fields_in_order};
use crate::identity::Replid;

const HEADER: &str = "ringfort-quorum 1";

/// The number of dissolved shards that a node remembers.
const DISSOLVED_MAX: usize = 16;

/// What a node must remember across restarts, so that it keeps its promises.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    pub id: MemberId,
    /// `None` while the node replicates asynchronously.
    pub shard: Option<ShardId>,
    /// The highest term that the node has promised or followed.
    pub term: Term,
    /// The term and the membership of the last record in the node's log.
    pub log_term: Term,
    pub membership: Option<Membership>,
    /// The replication ID and offset at which a complete node shut down. The node is still complete
    /// if it loads exactly that data (rule 15).
    pub seal: Option<(Replid, u64)>,
    /// The slots at that shutdown.
    pub sealed_slots: Option<Slots>,
    /// Since this position, the node has acknowledged only what its AOF had synced. It is complete
    /// after a crash if the AOF has reached the position.
    pub synced_from: Option<(Term, u64)>,
    /// The shards in which synchronous replication was turned off, so that members which were
    /// absent then can be told.
    pub dissolved: Vec<ShardId>,
}

/// The line with the proofs of a complete log. An earlier release would acknowledge unsynced
/// writes, and so make `synced_from` false. The field is therefore on this line: a release that
/// knows only the first field clears the whole line when it starts, unless that field is `none`.
struct SealLine {
    seal: (Replid, u64),
    synced_from: Option<(Term, u64)>,
    slots: Option<Slots>,
}

fields_in_order!(SealLine: seal; synced_from, slots);

/// Stands in for a missing seal, and matches no data.
const NO_SEAL: (Replid, u64) = (Replid::NONE, u64::MAX);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StateError {
    #[error("the first line is not '{HEADER}'")]
    Header,
    #[error("the '{0}' line is missing or invalid")]
    Line(&'static str),
}

impl State {
    /// Returns the state of a node that belongs to no shard.
    pub fn new(id: MemberId) -> State {
        State { id, ..State::default() }
    }

    /// Returns whether `text` is meant to be a state file, valid or not.
    pub fn is_file(text: &[u8]) -> bool {
        text.starts_with(b"ringfort-quorum ")
    }

    /// Forgets the shard. The node gets the new `id`, because it forgets its promises too.
    pub(super) fn leave(&mut self, id: MemberId) {
        *self = State { dissolved: std::mem::take(&mut self.dissolved), ..State::new(id) };
    }

    /// Leaves the shard, and remembers that it has ended.
    pub(super) fn dissolve(&mut self, id: MemberId) {
        self.dissolved.extend(self.shard);
        self.dissolved.drain(..self.dissolved.len().saturating_sub(DISSOLVED_MAX));
        self.leave(id);
    }

    /// Returns whether this node is its shard's only member.
    pub(super) fn is_solitary(&self) -> bool {
        self.membership.as_ref().is_some_and(|membership| membership.is_only(self.id))
    }

    pub fn to_file(&self) -> String {
        let synced_from = self.synced_from;
        let slots = self.sealed_slots.clone();
        let seal = match synced_from.is_some() || slots.is_some() {
            true => SealLine { seal: self.seal.unwrap_or(NO_SEAL), synced_from, slots }.encode(),
            false => self.seal.encode(),
        };
        format!(
            "{HEADER}\nid {}\nshard {}\nterm {}\nlog-term {}\nmembership {}\nseal {}\ndissolved {}\nend\n",
            self.id,
            self.shard.encode(),
            self.term,
            self.log_term,
            self.membership.encode(),
            seal,
            self.dissolved.encode()
        )
    }

    /// Parses the text that [`State::to_file`] has produced.
    pub fn from_file(text: &str) -> Result<State, StateError> {
        fn field<T: Words>(line: Option<&str>, name: &'static str) -> Result<T, StateError> {
            let value = line.and_then(|line| line.strip_prefix(name)?.strip_prefix(' '));
            value.and_then(|value| T::decode(value.as_bytes())).ok_or(StateError::Line(name))
        }
        let mut lines = text.lines();
        if lines.next() != Some(HEADER) {
            return Err(StateError::Header);
        }
        let mut state = State {
            id: field(lines.next(), "id")?,
            shard: field(lines.next(), "shard")?,
            term: field(lines.next(), "term")?,
            log_term: field(lines.next(), "log-term")?,
            membership: field(lines.next(), "membership")?,
            ..State::default()
        };
        if let Some(SealLine { seal, synced_from, slots }) = field(lines.next(), "seal")? {
            state.seal = Some(seal).filter(|seal| *seal != NO_SEAL);
            state.synced_from = synced_from;
            state.sealed_slots = slots;
        }
        state.dissolved = field(lines.next(), "dissolved")?;
        if lines.next() != Some("end") {
            return Err(StateError::Line("end"));
        }
        Ok(state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file of the first release with this format. It must open in every later release.
    const VERSION_1: &str = include_str!("fixtures/version1.conf");

    #[test]
    fn the_first_released_format_opens() {
        let state = State::from_file(VERSION_1).unwrap();
        assert_eq!(state.id, MemberId(0x1f0c5a9e7b3d2c41));
        assert_eq!((state.term.counter, state.log_term.counter), (7, 6));
        assert_eq!(state.seal.map(|(_, offset)| offset), Some(40961));
        let members = state.membership.iter().flat_map(Membership::members);
        let hosts: Vec<_> = members.map(|member| member.address.host()).collect();
        assert_eq!(hosts, ["10.0.0.1", "fd00::2", "node3.example"]);
        assert_eq!(state.to_file(), VERSION_1);
    }

    #[test]
    fn the_first_release_finds_a_seal_to_clear_in_a_file_with_a_synced_position() {
        let mut state = State::from_file(VERSION_1).unwrap();
        state.seal = None;
        state.synced_from = Some((state.log_term, 9));
        let file = state.to_file();
        let seal = file.lines().find_map(|line| line.strip_prefix("seal ")).unwrap();
        assert_eq!(Option::decode(seal.as_bytes()), Some(Some(NO_SEAL)));
        assert_eq!(State::from_file(&file), Ok(state));
    }

    #[test]
    fn every_truncation_is_detected() {
        for length in 0..VERSION_1.trim_end().len() {
            assert!(State::from_file(&VERSION_1[..length]).is_err(), "{length} bytes");
        }
    }

    #[test]
    fn only_the_latest_dissolved_shards_are_remembered() {
        let mut state = State::new(MemberId(0));
        for number in 1..=20 {
            state.shard = Some(ShardId(number));
            state.dissolve(MemberId(number));
        }
        assert_eq!(state.dissolved, (5..=20).map(ShardId).collect::<Vec<_>>());
        assert_eq!((state.id, state.shard), (MemberId(20), None));
        assert_eq!(State::from_file(&state.to_file()), Ok(state));
    }
}
