//! Slot migration (CLUSTER MIGRATESLOTS): whole slots go to another primary, atomically. This is the state machine of both
//! ends. The keys are copied by the data side, `node/src/data/slot_moves`.
//!
//! 1. The source sends the keys, and then what changes. Several migrations from one node take turns.
//! 2. When little is left to send, the source pauses writes. The target confirms that it has everything.
//! 3. The source *grants* the slots, with a new config epoch that it has reserved for that.
//! 4. The target claims the slots with this config epoch, as the winner of an election does. All nodes believe it for the
//!    same reason. The claim then has to be confirmed (see `slot_claims`).
//! 5. The source hears the claim as all nodes do, and redirects clients to the target. It keeps the keys until the claim is
//!    confirmed (see `strays`).
//!
//! After the grant the source does not know who owns the slots. It keeps writes paused for a moment, and then answers
//! TRYAGAIN, until one of these happens:
//!
//! - It hears the claim.
//! - The target answers that it no longer wants the slots. The source keeps them.
//! - The target has failed, and a majority has heard of no claim. The source takes a newer config epoch and keeps the slots.
//!
//! The target accepts a grant only while it waits for one, which is for less time than it takes to be marked as failed. So
//! the slots always have one owner with all their keys, or the migration never happened.
//!
//! Only Ringfort nodes know these messages. Source of the commands, their texts and the names of the stages: Valkey 9.1
//! `src/cluster_migrateslots.c`.

use ringfort_core::error::Error;
use ringfort_core::resp::args::Args;
use ringfort_core::slot::Slot;
use ringfort_core::text::number;

use crate::id::NodeId;
use crate::message::Body;
use crate::slots::SlotSet;
use crate::state::Node;

use super::admin::{Reply, error, parse_slot, text};
use super::doubt::Doubt;
use super::{Action, Level, Machine};

/// What one end knows of a slot migration.
#[derive(Clone, Debug)]
pub struct SlotMove {
    pub name: NodeId,
    pub slots: SlotSet,
    pub source: NodeId,
    pub target: NodeId,
    pub stage: Stage,
    /// Why it has ended, where that was not to be expected.
    pub message: String,
    pub created_ms: u64,
    pub updated_ms: u64,
    /// When the other end last gave a sign.
    pub heard_ms: u64,
    /// What waits to be sent, in bytes.
    pub waiting_bytes: u64,
    /// The config epoch with which the slots were granted.
    epoch: u64,
    /// The target has failed: what the others know of its claim.
    doubt: Option<Doubt>,
    /// The answer to the grant is late: clients get TRYAGAIN.
    is_withheld: bool,
}

/// In the order in which either end goes through them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// At the source: behind another move.
    Waiting,
    Copying,
    /// All was sent once, and changes are.
    Following,
    /// Writes are paused.
    Holding,
    Granted,
    /// The target has claimed the slots. Their keys stay until it says that a majority knows: see `strays`.
    Claimed,
    /// At the target.
    Receiving,
    /// What there was has come, and changes do.
    Keeping,
    /// It has everything.
    Ready,
    Done,
    Cancelled,
    Failed,
}

impl Stage {
    /// As Valkey's tools know it.
    pub fn name(self) -> &'static str {
        match self {
            Stage::Waiting => "waiting-to-snapshot",
            Stage::Copying => "snapshotting",
            Stage::Following => "waiting-to-pause",
            Stage::Holding => "failover-paused",
            Stage::Granted | Stage::Claimed => "failover-granted",
            Stage::Receiving => "receiving-snapshot",
            Stage::Keeping => "waiting-for-paused",
            Stage::Ready => "failover-requested",
            Stage::Done => "success",
            Stage::Cancelled => "cancelled",
            Stage::Failed => "failed",
        }
    }

    /// The slots may be the target's already, or are.
    fn is_given(self) -> bool {
        matches!(self, Stage::Granted | Stage::Claimed)
    }

    pub fn has_ended(self) -> bool {
        matches!(self, Stage::Done | Stage::Cancelled | Stage::Failed)
    }
}

/// So often a node looks whether it is another's predecessor.
const HOME_TICKS: u64 = 10;

/// A migration that has sent everything normally ends within milliseconds. If it has waited for so long, the next one starts
/// beside it.
const LINGER_MS: u64 = 100;

/// Writes stay paused for so long after a grant. Then clients get TRYAGAIN.
const WITHHOLD_MS: u64 = 200;

impl Machine {
    /// The newest first.
    pub fn slot_moves(&self) -> &[SlotMove] {
        &self.slot_moves
    }

    /// Slots of this node that another one may have claimed already.
    pub fn withheld(&self) -> SlotSet {
        let mut slots = SlotSet::default();
        let withheld = self.slot_moves.iter().filter(|each| each.is_withheld);
        withheld.flat_map(|each| each.slots.iter()).for_each(|slot| slots.insert(slot));
        slots
    }

    /// Until that is settled this node must take no newer epoch: with that it would claim the slots again.
    pub(super) fn has_granted(&self) -> bool {
        self.slot_moves.iter().any(|each| each.stage == Stage::Granted)
    }

    /// It has claimed slots of this node, or may have.
    pub(super) fn has_given_to(&self, target: NodeId) -> bool {
        let mut given = self.slot_moves.iter().filter(|each| each.stage.is_given());
        given.any(|each| self.is_source(each) && each.target == target)
    }

    pub(super) fn has_granted_to(&self, target: NodeId) -> bool {
        self.slot_moves.iter().any(|each| each.stage == Stage::Granted && each.target == target)
    }

    fn is_source(&self, each: &SlotMove) -> bool {
        each.source == self.my_id()
    }

    /// CLUSTER MIGRATESLOTS SLOTSRANGE start end [start end ...] NODE node-id [SLOTSRANGE ... NODE ...]
    pub(super) fn move_slots(&mut self, args: &Args<'_>) -> Result<Reply, Error> {
        self.check_slots_can_move()?;
        let mut moves: Vec<(SlotSet, NodeId)> = Vec::new();
        let mut at = 2;
        while at < args.len() {
            if !args.is(at, "slotsrange") {
                return Err(Error::SYNTAX);
            }
            let (slots, next) = self.ranges_of_one_owner(args, at + 1)?;
            if self.state.owner(slots.iter().next().expect("not empty")).map(|node| node.id)
                != Some(self.my_id())
            {
                return error("Slots are not served by this node.");
            }
            let under_way = self.slot_moves.iter().filter(|each| !each.stage.has_ended());
            if let Some(slot) =
                slots.iter().find(|slot| under_way.clone().any(|each| each.slots.contains(*slot)))
            {
                return error(format!("I am already migrating slot {}.", slot.number()));
            }
            if moves.iter().any(|(others, _)| others.without(&slots) != *others) {
                return error("Slot ranges in migrations overlap");
            }
            let name = args.get(next + 1).filter(|_| args.is(next, "node")).ok_or(Error::SYNTAX)?;
            if name.len() != NodeId::LENGTH {
                return error(format!("Invalid node name: {}", text(name)));
            }
            let target = NodeId::parse(name).and_then(|id| self.state.node(&id));
            let Some(target) = target else {
                return error(format!("Unknown node name: {}", text(name)));
            };
            if target.id == self.my_id() {
                return error("Target node can not be this node.");
            }
            if target.is_replica() {
                return error("Target node is not a master");
            }
            if !self.peers[&target.id].is_ringfort {
                return error(
                    "The target is no Ringfort node: its slots go key by key, as redis-cli --cluster reshard moves them",
                );
            }
            moves.push((slots, target.id));
            at = next + 2;
        }
        for (slots, target) in moves {
            let name = self.random.id();
            self.log(Level::Notice, format!("Move {name}: {} slots to {target}", slots.len()));
            self.remember(name, slots, self.my_id(), target, Stage::Waiting);
        }
        self.start_next_move();
        Ok(Reply::Ok)
    }

    pub(super) fn cancel_moves(&mut self) -> Result<Reply, Error> {
        let myself = self.my_id();
        // One that was granted may be over already.
        let can_end = |each: &SlotMove| {
            each.source == myself && !each.stage.has_ended() && !each.stage.is_given()
        };
        if !self.slot_moves.iter().any(can_end) {
            return error("No migrations ongoing");
        }
        let names: Vec<NodeId> =
            self.slot_moves.iter().filter(|each| can_end(each)).map(|each| each.name).collect();
        names.into_iter().for_each(|name| self.end_move(name, Stage::Cancelled, ""));
        Ok(Reply::Ok)
    }

    fn check_slots_can_move(&self) -> Result<(), Error> {
        if !self.myself().is_primary() {
            return error("Slot migration can only be used on primary nodes.");
        }
        if !self.state.importing.is_empty() {
            return error("Slots are being manually imported");
        }
        if !self.state.migrating.is_empty() {
            return error("Slots are being manually migrated");
        }
        Ok(())
    }

    /// Pairs of slots from argument `at` on, and where they end. All belong to one node.
    fn ranges_of_one_owner(
        &self,
        args: &Args<'_>,
        mut at: usize,
    ) -> Result<(SlotSet, usize), Error> {
        let mut slots = SlotSet::default();
        let mut ranges: Vec<(u16, u16)> = Vec::new();
        let mut owner = None;
        while args.get(at).is_some_and(|word| number::parse_integer(word).is_some()) {
            let first = parse_slot(args.at(at))?.number();
            let Some(last) = args.get(at + 1) else {
                return error("No end slot for final slot range");
            };
            let last = parse_slot(last)?.number();
            if first > last {
                return error(format!(
                    "Start slot number {first} is greater than end slot number {last}."
                ));
            }
            for slot in (first..=last).filter_map(Slot::new) {
                let Some(node) = self.state.owner(slot) else {
                    return error(format!("Slot {} has no node served.", slot.number()));
                };
                if *owner.get_or_insert(node.id) != node.id {
                    return error("Requested slots span multiple shards");
                }
                slots.insert(slot);
            }
            if let Some((start, end)) =
                ranges.iter().find(|(start, end)| *start <= last && first <= *end)
            {
                return error(format!(
                    "Slot range {first}-{last} overlaps with previous range {start}-{end}."
                ));
            }
            ranges.push((first, last));
            at += 2;
        }
        if ranges.is_empty() { error("No slot ranges specified") } else { Ok((slots, at)) }
    }

    fn remember(
        &mut self,
        name: NodeId,
        slots: SlotSet,
        source: NodeId,
        target: NodeId,
        stage: Stage,
    ) {
        let now_ms = self.now_ms;
        let new = SlotMove {
            name,
            slots,
            source,
            target,
            stage,
            message: String::new(),
            created_ms: now_ms,
            updated_ms: now_ms,
            heard_ms: now_ms,
            waiting_bytes: 0,
            epoch: 0,
            doubt: None,
            is_withheld: false,
        };
        self.slot_moves.insert(0, new);
        self.forget_old_moves();
    }

    pub(super) fn forget_old_moves(&mut self) {
        let mut newer = 0;
        self.slot_moves.retain(|each| {
            newer += 1;
            !each.stage.has_ended() || newer <= self.config.moves_remembered
        });
    }

    pub(super) fn move_mut(&mut self, name: NodeId) -> Option<&mut SlotMove> {
        self.slot_moves.iter_mut().find(|each| each.name == name)
    }

    fn start_next_move(&mut self) {
        let lingers = |each: &SlotMove| {
            each.stage == Stage::Following && self.now_ms - each.updated_ms >= LINGER_MS
        };
        if self.moves_given().any(|each| !lingers(each)) {
            return;
        }
        // The one that was asked for first.
        let next = self.slot_moves.iter_mut().rev().find(|each| each.stage == Stage::Waiting);
        let Some(next) = next else {
            if !self.is_giving() {
                self.todo.save |= std::mem::take(&mut self.state.gives_slots);
            }
            return;
        };
        // Reserved now, so that it is on disk before writes are paused for the grant.
        self.state.current_epoch += 1;
        self.state.gives_slots = true;
        self.todo.persist = true;
        (next.stage, next.updated_ms, next.epoch) =
            (Stage::Copying, self.now_ms, self.state.current_epoch);
        let (name, slots, target) = (next.name, next.slots.clone(), next.target);
        let address = self.state.node(&target).and_then(|node| Some((node.ip?, node.ports)));
        match address {
            Some((ip, ports)) => self.push(Action::CopySlots { name, slots, ip, ports }),
            None => self.end_move(name, Stage::Failed, "The target's address is not known"),
        }
    }

    fn is_giving(&self) -> bool {
        self.moves_given().next().is_some()
    }

    /// Those under way from this node.
    fn moves_given(&self) -> impl Iterator<Item = &SlotMove> {
        let is_under_way = |stage: Stage| !stage.has_ended() && stage != Stage::Waiting;
        self.slot_moves.iter().filter(move |each| self.is_source(each) && is_under_way(each.stage))
    }

    /// At the source: whether writes may be paused for a migration. Only one migration at a time may have reached this stage,
    /// since nobody has worked out what two grants at a time would mean.
    pub fn may_hold_writes(&mut self, now_ms: u64, name: NodeId) -> bool {
        self.advance_to(now_ms);
        let is_free = self.moves_given().all(|each| {
            each.name == name || matches!(each.stage, Stage::Copying | Stage::Following)
        });
        if is_free {
            self.copy_goes_on(now_ms, name, Stage::Holding, 0);
        }
        is_free
    }

    /// A majority has confirmed this node's slots since its restart. It may have granted some of them before that, and has
    /// heard of no claim: with a newer config epoch such a claim comes too late.
    pub(super) fn take_back_granted(&mut self) {
        if self.state.gives_slots && !self.is_giving() {
            self.state.gives_slots = false;
            self.take_new_epoch();
        }
    }

    /// At the source: how far the copy is, how much waits to be sent, and that the target has answered since the last time. At
    /// the target: that something has come.
    pub fn copy_goes_on(&mut self, now_ms: u64, name: NodeId, stage: Stage, waiting_bytes: u64) {
        self.advance_to(now_ms);
        let Some(each) = self.move_mut(name).filter(|each| !each.stage.has_ended()) else { return };
        // Cores tell it each for itself, and one may be late.
        if each.stage < stage {
            (each.stage, each.updated_ms) = (stage, now_ms);
        }
        (each.heard_ms, each.waiting_bytes) = (now_ms, waiting_bytes);
    }

    /// At either end: nothing will come of it.
    pub fn copy_failed(&mut self, now_ms: u64, name: NodeId, why: &str) {
        self.advance_to(now_ms);
        if self.move_mut(name).is_some_and(|each| !each.stage.is_given()) {
            self.end_move(name, Stage::Failed, why);
        }
        self.settle();
    }

    /// At the source: the target has everything, and writes are paused.
    pub fn slots_copied(&mut self, now_ms: u64, name: NodeId) {
        self.advance_to(now_ms);
        if let Some(each) = self.move_mut(name).filter(|each| !each.stage.has_ended()) {
            (each.stage, each.updated_ms) = (Stage::Granted, now_ms);
            let target = each.target;
            // A failure from now on must be noticed.
            if self.state.node(&target).is_none_or(|node| node.has_failed()) {
                self.end_move(name, Stage::Failed, "The target counts as failed");
            } else {
                self.grant(name);
            }
            self.settle();
        }
    }

    /// With a config epoch that no node has heard of, as far as we know.
    fn grant(&mut self, name: NodeId) {
        let (current_epoch, own_epoch) = (self.state.current_epoch, self.myself().config_epoch);
        let vote_epoch = self.state.last_vote_epoch;
        let each = self.move_mut(name).expect("the caller has seen it");
        let is_out_of_date =
            each.epoch < current_epoch || each.epoch == own_epoch || each.epoch <= vote_epoch;
        if is_out_of_date {
            each.epoch = current_epoch + 1;
        }
        let (target, epoch) = (each.target, each.epoch);
        self.state.current_epoch = epoch;
        self.todo.persist |= is_out_of_date;
        self.send_grant(target, name, epoch);
    }

    /// Not while a replica of this node may have won an election: then it owns the slots.
    fn send_grant(&mut self, target: NodeId, name: NodeId, epoch: u64) {
        if !self.may_have_successor() {
            self.send_to(target, Body::GrantSlots { name, epoch });
        }
    }

    /// At the target: a source wants to send slots.
    pub fn receive_slots(
        &mut self,
        now_ms: u64,
        name: NodeId,
        source: NodeId,
        slots: SlotSet,
    ) -> Result<(), Error> {
        self.advance_to(now_ms);
        self.check_slots_can_move()?;
        if self.state.node(&source).is_none() {
            return error("Target node does not know the source node");
        }
        if source == self.my_id() {
            return error("Source node is target node itself");
        }
        if !self.peers[&source].is_ringfort {
            return error("The source is no Ringfort node: its slots come key by key");
        }
        // The source would take it for one that has lost what it had received.
        if !self.feeds_replicas() {
            return error("The target has just started, and is not confirmed yet");
        }
        let is_owned = |slot: Slot| self.state.owner(slot).is_some_and(|node| node.id == source);
        if slots.is_empty() || !slots.iter().all(is_owned) {
            return error("Target node does not agree about current slot ownership");
        }
        let under_way = self.slot_moves.iter().filter(|each| !each.stage.has_ended());
        let in_the_way: Vec<(NodeId, NodeId)> = under_way
            .filter(|each| each.name == name || each.slots.without(&slots) != each.slots)
            .map(|each| (each.name, each.source))
            .collect();
        if in_the_way.iter().any(|(earlier, from)| *earlier == name || *from != source) {
            return error("Slot is already being imported on the target by a different migration");
        }
        // A source moves each slot once at a time: its word that it has given the earlier move up is still to come.
        for (earlier, _) in in_the_way {
            self.end_move(earlier, Stage::Failed, "The source has given up");
        }
        self.log(Level::Notice, format!("Move {name}: {} slots from {source}", slots.len()));
        self.remember(name, slots, source, self.my_id(), Stage::Receiving);
        Ok(())
    }

    /// At the target: all keys are here, and with the replicas.
    pub fn slots_received(&mut self, now_ms: u64, name: NodeId) {
        self.advance_to(now_ms);
        if let Some(each) = self
            .move_mut(name)
            .filter(|each| matches!(each.stage, Stage::Receiving | Stage::Keeping))
        {
            (each.stage, each.updated_ms, each.heard_ms) = (Stage::Ready, now_ms, now_ms);
        }
    }

    /// The other end knows nothing of the move any more, or refuses a grant.
    pub(super) fn handle_end_of_move(&mut self, sender: NodeId, name: NodeId, epoch: u64) {
        if self.move_mut(name).is_some_and(|each| each.source == sender) {
            return self.end_move(name, Stage::Failed, "The source has given up");
        }
        let current_epoch = self.state.current_epoch;
        let granted = self
            .move_mut(name)
            .filter(|each| each.stage == Stage::Granted && each.target == sender);
        // An answer to an earlier grant says nothing of the last one.
        let Some(each) = granted.filter(|each| each.epoch == epoch) else { return };
        if each.epoch < current_epoch {
            self.grant(name);
        } else {
            self.end_move(name, Stage::Failed, "The target no longer wants the slots");
        }
    }

    /// The slots were granted, and are not the target's after all.
    fn keep_granted(&mut self, name: NodeId, why: &str) {
        // Whatever the target has claimed, this is newer.
        self.take_new_epoch();
        self.end_move(name, Stage::Failed, why);
    }

    pub(super) fn look_after_slot_moves(&mut self) {
        if self.ticks.is_multiple_of(HOME_TICKS) {
            self.move_home();
        }
        let now_ms = self.now_ms;
        let has_gone_quiet = |each: &&SlotMove| {
            matches!(each.stage, Stage::Receiving | Stage::Keeping | Stage::Ready)
                && now_ms - each.heard_ms > self.config.node_timeout_ms
        };
        if let Some(name) = self.slot_moves.iter().find(has_gone_quiet).map(|each| each.name) {
            self.end_move(name, Stage::Failed, "Timed out after too long with no interaction");
        }
        // Not without one: a node that has restarted is to remember that it was giving slots.
        if self.slot_moves.iter().any(|each| each.stage == Stage::Waiting) {
            self.start_next_move();
        }
        let granted = self.slot_moves.iter().filter(|each| each.stage == Stage::Granted);
        let granted: Vec<SlotMove> = granted.cloned().collect();
        for each in granted {
            let SlotMove { name, target, epoch, .. } = each;
            #[cfg(test)]
            if self.has_fault(super::Fault::GrantForgotten) && now_ms > each.updated_ms + 300 {
                self.end_move(name, Stage::Failed, "");
                continue;
            }
            // It may have been lost on its way.
            self.send_grant(target, name, epoch);
            if !each.is_withheld && now_ms - each.updated_ms >= WITHHOLD_MS {
                self.move_mut(name).expect("just seen").is_withheld = true;
                self.push(Action::SlotsChanged);
                self.push(Action::EndCopy { name });
            }
            // One that is only cut off notices that a node timeout later at most, and serves until then.
            let patience_ms = self.config.node_timeout_ms;
            let is_gone = self.state.node(&target).is_none_or(|node| {
                node.has_failed() && node.failed_ms.is_some_and(|ms| now_ms > ms + patience_ms)
            });
            match each.doubt {
                Some(doubt) if is_gone && self.is_confirmed(doubt) => {
                    self.keep_granted(name, "The target has failed");
                }
                doubt => {
                    let doubt = doubt.or_else(|| Some(Doubt::begin(now_ms)));
                    self.move_mut(name).expect("just seen").doubt = doubt.filter(|_| is_gone);
                }
            }
        }
    }

    /// A replica has taken over from this node while slots were arriving here, and does not know of these. They follow it by
    /// another migration, with their keys, and then this node becomes its replica.
    fn move_home(&mut self) {
        let myself = self.myself();
        let is_successor = |node: &&Node| {
            node.shard_id == myself.shard_id
                && node.config_epoch > myself.config_epoch
                && node.may_vote()
                && !node.is_suspect()
                && self.peers[&node.id].is_ringfort
        };
        let is_busy = || self.slot_moves.iter().any(|each| !each.stage.has_ended());
        if !myself.may_vote() || self.is_unconfirmed() || self.doubt.is_some() {
            return;
        }
        let Some(successor) = self.state.nodes().find(is_successor).map(|node| node.id) else {
            return;
        };
        if is_busy() || self.check_slots_can_move().is_err() {
            return;
        }
        let (name, slots) = (self.random.id(), self.myself().slots().clone());
        self.log(
            Level::Notice,
            format!(
                "{successor} has taken our place: {} slots follow, as move {name}",
                slots.len()
            ),
        );
        self.remember(name, slots, self.my_id(), successor, Stage::Waiting);
        self.start_next_move();
    }

    /// What others are to be asked about because of a move.
    pub(super) fn doubt_of_moves(&self) -> Option<Doubt> {
        self.slot_moves.iter().find_map(|each| each.doubt)
    }

    /// After a change of owners or roles: moves that go on by that, have come to their end, or can no longer.
    pub(super) fn review_slot_moves(&mut self) {
        let under_way = self.slot_moves.iter().filter(|each| !each.stage.has_ended());
        let next = under_way.filter_map(|each| {
            let owns = |id: NodeId| {
                let mut owners = each.slots.iter().map(|slot| self.state.owner(slot));
                owners.all(|owner| owner.is_some_and(|owner| owner.id == id))
            };
            let (stage, message) = match self.is_source(each) {
                // One that has given all of its slots follows who has them.
                true if each.stage.is_given()
                    && owns(each.target)
                    && self.myself().is_replica() =>
                {
                    (Stage::Done, "")
                }
                _ if !self.myself().is_primary() => {
                    (Stage::Failed, "This node is no primary any more")
                }
                true if each.stage == Stage::Claimed && owns(each.source) => {
                    (Stage::Failed, "The target has failed before others had heard of its claim")
                }
                _ if owns(each.source) => return None,
                true if each.stage == Stage::Granted => (Stage::Claimed, ""),
                true if each.stage == Stage::Claimed => {
                    let keeps_keys = self.strays.has_any_of(&each.slots);
                    return (!keeps_keys).then_some((each.name, Stage::Done, ""));
                }
                true => (Stage::Failed, "Slots are no longer owned by myself"),
                false => (Stage::Failed, "Slots are no longer owned by source node"),
            };
            Some((each.name, stage, message))
        });
        for (name, stage, message) in next.collect::<Vec<_>>() {
            match stage {
                Stage::Claimed => self.hear_of_claim(name),
                _ => self.end_move(name, stage, message),
            }
        }
    }

    /// Clients are sent to the target from now on.
    fn hear_of_claim(&mut self, name: NodeId) {
        let now_ms = self.now_ms;
        let each = self.move_mut(name).expect("the caller has seen it");
        (each.stage, each.updated_ms, each.doubt) = (Stage::Claimed, now_ms, None);
        if std::mem::take(&mut each.is_withheld) {
            self.push(Action::SlotsChanged);
        }
        self.push(Action::EndCopy { name });
        self.todo.moves = true;
    }

    /// This node leaves the cluster that it knows: nothing comes of them, and no majority has to hear of a claim.
    pub(super) fn abandon_slot_moves(&mut self) {
        // The newest first, so that none that waits begins in the place of one that ends.
        let under_way = self.slot_moves.iter().filter(|each| !each.stage.has_ended());
        let names: Vec<NodeId> = under_way.map(|each| each.name).collect();
        names
            .into_iter()
            .for_each(|name| self.end_move(name, Stage::Failed, "This node was reset"));
        self.claimed_ms = None;
    }

    pub(super) fn end_move(&mut self, name: NodeId, stage: Stage, message: &str) {
        let (now_ms, myself) = (self.now_ms, self.my_id());
        let Some(each) = self.move_mut(name).filter(|each| !each.stage.has_ended()) else { return };
        (each.stage, each.updated_ms, each.message) = (stage, now_ms, message.to_owned());
        (each.doubt, each.waiting_bytes) = (None, 0);
        let was_withheld = std::mem::take(&mut each.is_withheld);
        let (target, is_source) = (each.target, each.source == myself);
        let level = if stage == Stage::Failed { Level::Warning } else { Level::Notice };
        let colon = if message.is_empty() { "" } else { ": " };
        self.log(level, format!("Move {name}: {}{colon}{message}", stage.name()));
        if was_withheld {
            self.push(Action::SlotsChanged);
        }
        if is_source {
            if stage != Stage::Done {
                self.send_to(target, Body::EndMove { name, epoch: 0 });
            }
            self.push(Action::EndCopy { name });
            self.start_next_move();
        } else if stage != Stage::Done {
            self.push(Action::DropReceived { name });
        }
    }
}
