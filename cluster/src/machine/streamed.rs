//! Cluster commands that a replica receives through its primary's replication stream instead of the
//! cluster bus.
//!
//! Valkey primaries write two commands into the stream:
//!
//! - CLUSTER SETSLOT, since 8.0, before they run it themselves. A replica that takes over then
//!   knows which slots are open for resharding, and who owns them.
//! - CLUSTER FAILOVER FORCE REPLICAID, since 9.0, when they shut down. It names the replica that
//!   should take over.
//!
//! Source: Valkey `src/cluster_legacy.c`, `clusterCommandSetSlot`.

use ringfort_resp::args::Args;
use ringfort_resp::error::Error;

use super::Machine;
use super::admin::{error, text};
use crate::id::NodeId;
use crate::slots::parse_slot;

impl Machine {
    /// Applies a CLUSTER SETSLOT or CLUSTER FAILOVER received in the primary's replication stream.
    /// `args` starts with CLUSTER. A node that has just become a primary still applies SETSLOT,
    /// because it also applies the keys that follow.
    pub fn handle_replicated_command(&mut self, now_ms: u64, args: &Args<'_>) -> Result<(), Error> {
        self.advance_to(now_ms);
        let heard = match args.is(1, "failover") {
            true => {
                self.handle_replicated_failover(args);
                Ok(())
            }
            false => self.apply_replicated_setslot(args),
        };
        self.settle();
        heard
    }

    /// Applies a replicated CLUSTER SETSLOT without repeating the checks that the primary has made.
    fn apply_replicated_setslot(&mut self, args: &Args<'_>) -> Result<(), Error> {
        let slot = parse_slot(args.at(2))?;
        if args.is(3, "stable") {
            self.state.migrating.remove(&slot);
            self.state.importing.remove(&slot);
        } else {
            let name = args.get(4).unwrap_or_default();
            let known = NodeId::parse(name).filter(|id| self.state.member(id).is_some());
            let Some(other) = known else {
                return error(format!("I don't know about node {}", text(name)));
            };
            if args.is(3, "migrating") {
                self.state.migrating.insert(slot, other);
            } else if args.is(3, "importing") {
                self.begin_key_import(slot, other);
            } else {
                // A slot that goes to another shard stays open until it is drained.
                let primary = self.myself().primary.unwrap_or(self.my_id());
                let is_ours = other == primary || self.is_in_own_shard(other);
                if is_ours {
                    self.state.migrating.remove(&slot);
                    self.state.importing.remove(&slot);
                }
                // A replica that replays a former primary's log, possibly its own, learns from
                // gossip where the slot is now.
                if !is_ours || other == primary || self.myself().is_primary() {
                    self.give_slot(slot, Some(if is_ours { primary } else { other }));
                }
            }
        }
        self.todo.write = true;
        self.todo.slots_changed = true;
        Ok(())
    }

    /// Starts a forced failover if the primary, which is shutting down, has named this node as its
    /// successor.
    fn handle_replicated_failover(&mut self, args: &Args<'_>) {
        let named = (2..args.len()).find(|at| args.is(*at, "replicaid"));
        let named = named.and_then(|at| NodeId::parse(args.get(at + 1)?));
        if named != Some(self.my_id()) || self.myself().is_primary() {
            return;
        }
        // Like any requested failover, this ignores `cluster-replica-no-failover`.
        let text = "Taking over at the request of the primary, which is shutting down";
        self.notice(text.to_owned());
        self.start_taking_over(true);
    }
}

#[cfg(test)]
mod tests {
    use ringfort_resp::args::OwnedArgs;
    use ringfort_resp::slot::Slot;

    use super::*;
    use crate::machine::{Config, DataFacts};
    use crate::message::NodeFlags;
    use crate::state::{ClusterState, Node};

    fn id(number: u8) -> NodeId {
        NodeId::from_random([number; 20])
    }

    /// Returns node 1, a replica of node 2. Node 2 owns slots 0 and 1, and node 3 owns slot 2.
    fn replica(config: Config) -> Machine {
        let mut myself = Node::new(id(1), NodeFlags::REPLICA);
        myself.primary = Some(id(2));
        let mut state = ClusterState::new(myself);
        for (number, slots) in [(2, 0..2), (3, 2..3)] {
            state.insert(Node::new(id(number), NodeFlags::PRIMARY));
            for slot in slots {
                state.assign(Slot::new(slot).unwrap(), Some(id(number)));
            }
        }
        let facts = DataFacts { is_whole: true, ..DataFacts::default() };
        let mut machine = Machine::new(state, config, facts, 1, 0);
        machine.tick(0);
        machine
    }

    fn hear(machine: &mut Machine, line: &str) -> Result<(), Error> {
        let words = OwnedArgs::new(line.split(' ').map(str::as_bytes));
        machine.handle_replicated_command(1, &words.args())
    }

    /// Sends a test replica the replicated CLUSTER SETSLOT commands in `lines`. Asserts that its
    /// migrating and importing slots are `open`, as (slot, is migrating, other node's number), and
    /// that slots 0 to 2 belong to the nodes numbered `owners`.
    fn check(lines: &[String], open: &[(u16, bool, u8)], owners: [u8; 3]) {
        let mut machine = replica(Config::default());
        for line in lines {
            assert_eq!(hear(&mut machine, line), Ok(()), "{line}");
        }
        machine.slots_drained(1, &Slot::all().collect());
        let state = machine.state();
        let leaving = state.migrating.iter().map(|(slot, to)| (slot.number(), true, *to));
        let coming = state.importing.iter().map(|(slot, from)| (slot.number(), false, *from));
        let expected: Vec<_> =
            open.iter().map(|(slot, leaves, end)| (*slot, *leaves, id(*end))).collect();
        assert_eq!(leaving.chain(coming).collect::<Vec<_>>(), expected, "{lines:?}");
        for (slot, owner) in (0..).zip(owners) {
            let found = state.owner(Slot::new(slot).unwrap()).map(|node| node.id);
            assert_eq!(found, Some(id(owner)), "slot {slot} after {lines:?}");
        }
    }

    #[test]
    fn replica_applies_replicated_setslot() {
        let migrating = format!("CLUSTER SETSLOT 0 MIGRATING {} TIMEOUT 100", id(3));
        let importing = format!("CLUSTER SETSLOT 2 IMPORTING {}", id(3));
        let given = format!("CLUSTER SETSLOT 0 NODE {}", id(3));
        let taken = format!("cluster setslot 2 node {}", id(2));
        let both = [migrating, importing];
        check(&both, &[(0, true, 3), (2, false, 3)], [2, 2, 3]);
        let with = |more: &[&str]| {
            both.iter()
                .cloned()
                .chain(more.iter().map(|line| (*line).to_owned()))
                .collect::<Vec<_>>()
        };
        check(&with(&["CLUSTER SETSLOT 0 STABLE TIMEOUT 5"]), &[(2, false, 3)], [2, 2, 3]);
        check(&with(&[&given]), &[(2, false, 3)], [3, 2, 3]);
        check(&with(&[&given, &taken]), &[], [3, 2, 2]);
        // Regression: a former primary that replayed its own command served the slot as a replica.
        let own = format!("CLUSTER SETSLOT 2 NODE {}", id(1));
        check(&with(&[&given, &own]), &[], [3, 2, 3]);
    }

    #[test]
    fn setslot_with_an_unknown_node_changes_nothing() {
        let mut machine = replica(Config::default());
        for line in ["MIGRATING", "IMPORTING", "NODE"] {
            let line = format!("CLUSTER SETSLOT 0 {line} {}", id(9));
            assert!(hear(&mut machine, &line).is_err(), "{line}");
        }
        assert!(hear(&mut machine, "CLUSTER SETSLOT 0 NODE").is_err());
        assert!(machine.state().migrating.is_empty() && machine.state().importing.is_empty());
    }

    #[test]
    fn only_the_replica_that_is_named_takes_over() {
        for (named, no_failover, is_candidate) in
            [(1, false, true), (3, false, false), (1, true, true)]
        {
            let config = Config { replica_no_failover: no_failover, ..Config::default() };
            let mut machine = replica(config);
            let line = format!("CLUSTER FAILOVER FORCE REPLICAID {}", id(named));
            assert_eq!(hear(&mut machine, &line), Ok(()));
            assert_eq!(machine.is_candidate(), is_candidate, "{named} {no_failover}");
        }
    }
}
