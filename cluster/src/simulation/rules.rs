//! Invariants that are checked after every step, and the state on which all nodes must converge
//! once the faults have ended.

use std::collections::{BTreeMap, BTreeSet};

use ringfort_resp::slot::Slot;

use super::network::Wire;
use super::{Host, World};
use crate::id::NodeId;
use crate::machine::Machine;
use crate::message::{Body, Message};
use crate::slots::SlotSet;
use crate::state::{ClusterState, Health};

#[derive(Default)]
pub(super) struct Rules {
    /// For each simulated host, the highest current epoch that it has sent to others or started
    /// with.
    epochs: BTreeMap<Host, u64>,
    votes: BTreeMap<(NodeId, u64), Host>,
    /// The simulated connection ends from which a MEET has been sent, to check that none sends two.
    /// Valkey 8.0 crashes on a second one.
    pub(super) met: BTreeSet<(Wire, usize)>,
    pub(super) elected: BTreeMap<u64, NodeId>,
    /// The epoch of each failover election won in the simulation, with the slots that its winner
    /// took.
    won: Vec<(u64, SlotSet)>,
    /// For each simulated host, the config epoch that it last knew for each node, to check that
    /// these never decrease.
    config_epochs: BTreeMap<Host, BTreeMap<NodeId, u64>>,
    /// The simulated hosts with a slot claim that a majority has not confirmed.
    unconfirmed: BTreeSet<Host>,
    /// For each simulated host, the owner that it last saw for each shard's first slot, to check
    /// that ownership moves only to higher epochs.
    owners: BTreeMap<Host, Vec<Option<Owner>>>,
}

/// A slot's owner, its config epoch, and whether it no longer claims the slot.
type Owner = (NodeId, u64, bool);

/// The number of consecutive slots that each simulated shard starts with.
pub(super) const GROUP_SLOTS: u16 = 4;
/// The number of shards whose slot ownership the simulation checks at each step.
const GROUPS_MAX: u16 = 5;

impl Rules {
    pub(super) fn started(&mut self, host: Host, machine: &Machine) {
        let (shown, epoch) =
            (self.epochs.get(&host).copied().unwrap_or(0), machine.state().current_epoch);
        assert!(epoch >= shown, "{host} was in epoch {shown} and has restarted in {epoch}");
        self.reset(host);
        self.epochs.insert(host, epoch);
    }

    /// Forgets what the simulation's invariant checker has recorded about a host, after a restart
    /// or CLUSTER RESET.
    pub(super) fn reset(&mut self, host: Host) {
        self.epochs.remove(&host);
        self.config_epochs.remove(&host);
        self.owners.remove(&host);
    }

    pub(super) fn check(&mut self, host: Host, machine: &Machine) {
        let epoch = machine.state().current_epoch;
        let before = self.epochs.get(&host).copied().unwrap_or(0);
        assert!(epoch >= before, "{host} went back from epoch {before} to {epoch}");
        let known = self.config_epochs.entry(host).or_default();
        if known.len() > machine.state().nodes_len() {
            known.retain(|id, _| machine.state().node(id).is_some());
        }
        for node in machine.state().nodes() {
            let before = known.insert(node.id, node.config_epoch).unwrap_or(0);
            let now = node.config_epoch;
            assert!(
                now >= before,
                "{host} went back from config epoch {before} of {:?} to {now}",
                node.id
            );
        }
        self.check_owners(host, machine);
    }

    fn check_owners(&mut self, host: Host, machine: &Machine) {
        let is_unconfirmed = machine.is_unconfirmed();
        let was_unconfirmed = match is_unconfirmed {
            true => !self.unconfirmed.insert(host),
            false => self.unconfirmed.remove(&host),
        };
        let owners = self.owners.entry(host).or_default();
        for group in 0..GROUPS_MAX {
            let slot = Slot::new(group * GROUP_SLOTS).expect("few");
            let owner = machine.state().owner(slot);
            let now = owner.map(|node| (node.id, node.config_epoch, machine.is_disclaimed(slot)));
            if owners.len() == usize::from(group) {
                owners.push(now);
            }
            let before = std::mem::replace(&mut owners[usize::from(group)], now);
            if let (Some((before, old, false)), Some((now, new, _))) = (before, now) {
                // A node may reclaim unclaimed slots under an older epoch while it waits for
                // objections. It may also return slots that no majority has confirmed.
                assert!(
                    before == now || new > old || is_unconfirmed || was_unconfirmed,
                    "{host} gave {before:?}'s slots of epoch {old} to {now:?} of {new}"
                );
            }
        }
    }

    /// Records the epoch of a bus message that a simulated `host` sends to `receiver`. If it is a
    /// failover vote, asserts that it is the only one in its epoch and is in the sender's saved
    /// state, `disk`.
    pub(super) fn sent(
        &mut self,
        host: Host,
        disk: &ClusterState,
        message: &Message,
        receiver: Host,
    ) {
        let epoch = message.header.current_epoch;
        let shown = self.epochs.entry(host).or_default();
        *shown = epoch.max(*shown);
        if message.body == Body::AuthAck {
            let first = *self.votes.entry((message.header.sender, epoch)).or_insert(receiver);
            assert_eq!(first, receiver, "{host} has voted twice in epoch {epoch}");
            assert!(
                disk.last_vote_epoch >= epoch,
                "{host} sends a vote that a crash would make it forget"
            );
        }
    }

    pub(super) fn promoted(&mut self, host: Host, machine: &Machine) {
        let myself = machine.state().myself();
        let is_elected = self
            .votes
            .iter()
            .any(|((_, epoch), winner)| (*epoch, *winner) == (myself.config_epoch, host));
        if is_elected && myself.slots_len() > 0 {
            let first = *self.elected.entry(myself.config_epoch).or_insert(myself.id);
            assert_eq!(
                first, myself.id,
                "{host} is the second winner of epoch {}",
                myself.config_epoch
            );
            self.won.push((myself.config_epoch, myself.slots().clone()));
        }
    }

    /// Asserts that in the simulation's final, agreed `state`, every slot won in a failover
    /// election has an owner whose config epoch is at least that election's.
    pub(super) fn check_outcome(&self, state: &ClusterState) {
        for (epoch, slots) in &self.won {
            for slot in slots.iter() {
                let owner = state.owner(slot).expect("it had one");
                assert!(
                    owner.config_epoch >= *epoch,
                    "slot {} was won in epoch {epoch}, then lost",
                    slot.number()
                );
            }
        }
    }
}

pub(super) fn disagreement(world: &World, alone: Option<Host>) -> Option<String> {
    let machines = || world.machines().filter(|(host, _)| Some(*host) != alone);
    let (first, reference) = machines().next()?;
    let owners = |machine: &Machine| -> Vec<Option<(NodeId, u64)>> {
        let slots = (0..GROUP_SLOTS * world.hosts.len() as u16).filter_map(Slot::new);
        slots
            .map(|slot| machine.state().owner(slot).map(|node| (node.id, node.config_epoch)))
            .collect()
    };
    let followed = |machine: &Machine| -> BTreeMap<NodeId, Option<NodeId>> {
        machine.state().nodes().map(|node| (node.id, node.primary)).collect()
    };
    let (expected_owners, expected_roles) = (owners(reference), followed(reference));
    for (host, machine) in machines() {
        let state = machine.state();
        if state.health != Health::Ok {
            return Some(format!("{host} is not healthy: {:?}", state.health));
        }
        if let Some(suspect) =
            state.nodes().find(|node| node.is_suspect() || node.is_in_handshake())
        {
            return Some(format!("{host} sees {:?} as {:?}", suspect.id, suspect.flags));
        }
        if owners(machine) != expected_owners {
            return Some(format!(
                "{first} and {host} see different owners: {expected_owners:?} {:?}",
                owners(machine)
            ));
        }
        if followed(machine) != expected_roles {
            return Some(format!(
                "{first} and {host} see different roles: {expected_roles:?} {:?}",
                followed(machine)
            ));
        }
    }
    let mut epochs = BTreeMap::new();
    for node in reference.state().nodes().filter(|node| node.may_vote()) {
        if let Some(other) = epochs.insert(node.config_epoch, node.id) {
            return Some(format!(
                "{other:?} and {:?} share config epoch {}",
                node.id, node.config_epoch
            ));
        }
    }
    None
}
