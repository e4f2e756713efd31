//! Invariants that are checked after every step, and the state on which all nodes must converge
//! once the faults have ended.

use ringfort_simulation::ensure;

use super::*;
use crate::state::Health;

#[derive(Default)]
pub(super) struct Rules {
    /// For each simulated host, the highest current epoch that it has sent to others or started
    /// with.
    epochs: BTreeMap<Host, u64>,
    votes: BTreeMap<(NodeId, u64), Host>,
    /// The simulated connection ends from which a MEET has been sent, to check that none sends two.
    /// Valkey 8.0 crashes on a second one.
    pub(super) met: BTreeSet<(SocketId, usize)>,
    pub(super) elected: BTreeMap<u64, NodeId>,
    /// Each slot that the winner of a failover election took, with the epoch of that election.
    won: Vec<(u64, Slot)>,
    /// For each simulated host, the config epoch that it last knew for each node, to check that
    /// these never decrease.
    config_epochs: BTreeMap<Host, BTreeMap<NodeId, u64>>,
    /// Whether each simulated host has a slot claim that a majority has not confirmed.
    unconfirmed: BTreeMap<Host, bool>,
    /// For each simulated host, the owner that it last saw for each shard's first slot, to check
    /// that ownership moves only to higher epochs.
    owners: BTreeMap<Host, [Option<Owner>; GROUPS_MAX]>,
}

/// A slot's owner, its config epoch, and whether it no longer claims the slot.
type Owner = (NodeId, u64, bool);

/// The number of consecutive slots that each simulated shard starts with.
pub(super) const GROUP_SLOTS: u16 = 4;
/// The number of shards whose slot ownership the simulation checks at each step.
const GROUPS_MAX: usize = 5;

impl Rules {
    pub(super) fn started(&mut self, host: Host, machine: &Machine) {
        let shown = self.epochs.get(&host).copied().unwrap_or(0);
        let epoch = machine.state().current_epoch;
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
        for (id, now) in machine.state().nodes().map(|node| (node.id, node.config_epoch)) {
            let before = known.insert(id, now).unwrap_or(0);
            assert!(now >= before, "{host} went back from config epoch {before} of {id} to {now}");
        }
        let myself = machine.state().myself();
        assert!(myself.is_primary() || myself.slots_len() == 0, "{host} is a replica with slots");
        self.check_owners(host, machine);
    }

    fn check_owners(&mut self, host: Host, machine: &Machine) {
        let state = machine.state();
        let lacks_keys = state.myself().is_primary() && !state.awaited_keys.is_empty();
        let is_unconfirmed = machine.is_unconfirmed() || lacks_keys;
        let was_unconfirmed = self.unconfirmed.insert(host, is_unconfirmed) == Some(true);
        for (group, seen) in (0..).zip(self.owners.entry(host).or_default()) {
            let slot = Slot::new(group * GROUP_SLOTS).expect("few");
            let owner = machine.state().owner(slot);
            let now = owner.map(|node| (node.id, node.config_epoch, machine.is_disclaimed(slot)));
            let before = std::mem::replace(seen, now);
            if let (Some((before, old, false)), Some((now, new, _))) = (before, now) {
                // A node may reclaim unclaimed slots under an older epoch while it waits for
                // objections. It may also return slots that no majority has confirmed, or whose
                // keys it lacks.
                assert!(
                    before == now || new > old || is_unconfirmed || was_unconfirmed,
                    "{host} reassigned {before:?}'s slots of epoch {old} to {now:?} of {new}"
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
        let epoch = myself.config_epoch;
        let is_elected = self.votes.iter().any(|((_, of), winner)| (*of, *winner) == (epoch, host));
        if is_elected && myself.slots_len() > 0 {
            let first = *self.elected.entry(epoch).or_insert(myself.id);
            assert_eq!(first, myself.id, "{host} is the second winner of epoch {epoch}");
            self.won.extend(myself.slots().iter().map(|slot| (epoch, slot)));
        }
    }

    /// Asserts that in the simulation's final, agreed `state`, every slot won in a failover
    /// election has an owner whose config epoch is at least that election's.
    pub(super) fn check_outcome(&self, state: &ClusterState) {
        for (epoch, slot) in &self.won {
            let owner = state.owner(*slot).expect("it had one");
            assert!(owner.config_epoch >= *epoch, "{slot:?} was won in epoch {epoch}, then lost");
        }
    }
}

impl World {
    /// Fails with the first way in which the running simulated nodes are unhealthy or disagree
    /// about slot owners or roles. Ignores the host `alone`, which is not in the cluster.
    pub(super) fn convergence_without(&self, alone: Option<Host>) -> Result<(), String> {
        let machines = self.machines().filter(|(host, _)| Some(*host) != alone);
        let states: Vec<_> = machines.map(|(host, machine)| (host, machine.state())).collect();
        let Some(&(first, reference)) = states.first() else { return Ok(()) };
        let view = |state: &ClusterState| -> (Vec<_>, BTreeMap<_, _>) {
            let slots = (0..GROUP_SLOTS * self.hosts.len() as u16).filter_map(Slot::new);
            let owners =
                slots.map(|slot| state.owner(slot).map(|owner| (owner.id, owner.config_epoch)));
            (owners.collect(), state.nodes().map(|node| (node.id, node.primary)).collect())
        };
        let expected = view(reference);
        for (host, state) in states {
            ensure!(state.health == Health::Ok, "{host} is not healthy: {:?}", state.health);
            for node in state.nodes() {
                let is_trusted = !node.is_suspect() && !node.is_in_handshake();
                ensure!(is_trusted, "{host} sees {:?} as {:?}", node.id, node.flags);
            }
            let seen = view(state);
            ensure!(seen == expected, "{first} sees {expected:?}, but {host} sees {seen:?}");
        }
        let mut epochs = BTreeSet::new();
        for epoch in reference.nodes().filter(|node| node.may_vote()).map(|node| node.config_epoch)
        {
            ensure!(epochs.insert(epoch), "two primaries share config epoch {epoch}");
        }
        Ok(())
    }
}
