//! The invariants of a synchronous shard, and counters of the cases that the runs have covered.

use std::collections::BTreeMap;

use ringfort_replication::synchronous::{Machine, MemberId, MemberSet, State, Status, Term};

use super::{Entry, EntryId, NodeIndex, Shard};

#[derive(Default)]
pub(super) struct Rules {
    /// The longest log that replies to clients have depended on.
    revealed: Vec<EntryId>,
    leaders: BTreeMap<Term, NodeIndex>,
    /// The number of writes that were acknowledged or read, and that a later primary lacked.
    pub(super) lost_writes: usize,
    /// Whether losses are only counted: without synchronous replication, and after QUORUM FORCE.
    pub(super) allows_loss: bool,
    /// Whether the shard has had its first members.
    pub(super) is_formed: bool,
    /// When the last acknowledged write was sent, on a node that clients are routed to.
    pub(super) last_write_ms: u64,
}

impl Rules {
    pub(super) fn check_leader(&mut self, node: NodeIndex, term: Term) {
        let earlier = self.leaders.insert(term, node);
        assert_eq!(earlier, None, "node {node} is the second leader of term {term}");
    }

    /// Checks the part of a primary's `log` that a reply depends on. Of any two such logs, one must
    /// be a prefix of the other.
    ///
    /// Each ends with or after its term's first record, which no other term's log has at that
    /// offset unless it inherited it. So this implies the model's `durability`, `order` and
    /// `stable_reads`, even if the older term's reply is the later one.
    pub(super) fn check_revealed(&mut self, node: NodeIndex, log: &[EntryId], entries: &[Entry]) {
        let shorter = log.len().min(self.revealed.len());
        if log[..shorter] != self.revealed[..shorter] {
            let same = log.iter().zip(&self.revealed).take_while(|(one, other)| one == other);
            let fork = same.count();
            let is_write = |id: &&EntryId| matches!(entries[**id as usize], Entry::Write { .. });
            let lost = self.revealed.split_off(fork).iter().filter(is_write).count();
            assert!(
                self.allows_loss,
                "node {node} forks at offset {fork}, and lacks {lost} writes"
            );
            self.lost_writes += lost;
        }
        self.revealed.extend(log.iter().skip(self.revealed.len()));
    }
}

/// How often each thing has happened, by name.
#[derive(Debug, Default)]
pub(super) struct Counts(pub(super) BTreeMap<&'static str, u64>);

impl Counts {
    pub(super) fn add(&mut self, name: &'static str) {
        *self.0.entry(name).or_default() += 1;
    }

    pub(super) fn get(&self, name: &str) -> u64 {
        self.0.get(name).copied().unwrap_or(0)
    }
}

impl Shard {
    fn machines(&self) -> impl Iterator<Item = &Machine> {
        self.nodes.iter().filter_map(|node| node.machine.as_ref())
    }

    /// Returns whether the shard has acknowledged a write sent after `since_ms`, and all nodes
    /// before the `spare` one are complete members that follow its primary.
    pub(super) fn is_healthy(&self, since_ms: u64, spare: Option<NodeIndex>) -> bool {
        let nodes = &self.nodes[..spare.unwrap_or(self.nodes.len())];
        let unlinked = nodes.iter().filter(|node| !node.is_linked()).count();
        if self.rules.last_write_ms <= since_ms || unlinked != 1 {
            return false;
        }
        let Some(leader) = self.machines().find(|machine| machine.status() == Status::Ok) else {
            return self.lowest_k() == 0;
        };
        let membership = leader.state().membership.as_ref().expect("a leader has one");
        let is_member =
            |machine: &Machine| machine.is_complete() && membership.contains(machine.state().id);
        membership.next.is_none()
            && membership.k() == self.lowest_k()
            && nodes
                .iter()
                .all(|node| node.knows_members() && node.machine.as_ref().is_some_and(is_member))
    }

    /// Returns whether the primary still lists the former ID of a wiped node that has a new address.
    /// That member counts as failed until it is removed.
    pub(super) fn has_stale_member(&self) -> bool {
        let mut leaders = self.machines().filter(|machine| machine.status() == Status::Ok);
        leaders.any(|leader| leader.members().len() > self.nodes.len())
    }

    /// Returns whether more was lost than the protocol tolerates, so that only QUORUM FORCE helps.
    /// All nodes must be running.
    ///
    /// The most recent complete log has the membership that counts. In each of its sets, an election
    /// needs all but K members to be complete, and a commit needs K + 1 that were not wiped.
    pub(super) fn has_lost_quorum(&self) -> bool {
        let states = self.nodes.iter().filter_map(|node| {
            let machine = node.machine.as_ref()?;
            machine.is_complete().then(|| (machine.state(), node.offset()))
        });
        let is_real = |(state, _): &(&State, u64)| !self.is_blank_shard(state);
        let best = states.filter(is_real).max_by_key(|(state, offset)| (state.log_term, *offset));
        let Some(membership) = best.and_then(|(state, _)| state.membership.as_ref()) else {
            return true;
        };
        let find = |id: MemberId| self.machines().find(|machine| machine.state().id == id);
        let is_short = |set: &MemberSet| {
            let existing = || set.members().iter().filter_map(|member| find(member.id));
            let complete = existing().filter(|machine| machine.is_complete()).count();
            complete + set.k() < set.members().len() || existing().count() <= set.k()
        };
        is_short(&membership.current) || membership.next.as_ref().is_some_and(is_short)
    }

    /// Returns whether `state` is in a shard that a wiped or new node has founded by itself.
    pub(super) fn is_blank_shard(&self, state: &State) -> bool {
        let members = self.nodes.iter().filter(|node| node.knows_members());
        !members.filter_map(|node| node.state_file.as_ref()).any(|file| file.shard == state.shard)
    }

    /// Describes all nodes, for a failure message.
    pub(super) fn describe(&self) -> String {
        let describe = |(index, node): (NodeIndex, &super::Node)| match &node.machine {
            None => format!("\nnode {index} is down"),
            Some(machine) => format!(
                "\nnode {index}: {:?} ({}), complete: {}, offset {}, linked: {}, {:?}\n    {}",
                machine.status(),
                machine.reason(),
                machine.is_complete(),
                node.offset(),
                node.is_linked(),
                node.orders,
                machine.state().to_file().replace('\n', "; "),
            ),
        };
        self.nodes.iter().enumerate().map(describe).collect()
    }
}
