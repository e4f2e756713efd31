//! Slot migration (CLUSTER MIGRATESLOTS): whole slots move atomically to another primary. This is
//! the list of migrations at both ends. The data side, `node/migration`, copies the keys.
//!
//! 1. The source sends the keys, and then the changes to them. Several migrations from one node run
//!    in sequence.
//! 2. When little is left to send, the source pauses writes. The target confirms that it has
//!    everything.
//! 3. The source *grants* the slots, with a new config epoch that it has reserved for this. From
//!    then on only the target can end the migration (see `slot_grants`).
//! 4. The target claims the slots under this config epoch, like the winner of an election. It
//!    *accepts* them once a majority has seen the claim, or it *refuses* them (see `slot_claims`).
//! 5. The source deletes its keys when it learns of the confirmed claim (see `strays`), and serves
//!    them again after a refusal.
//!
//! Steps 3 to 5 are a commit between two shards. In synchronous ones, the grant and the decision are
//! committed before the other shard hears of them, so any successor continues from there.
//! `cluster/model` checks that.
//!
//! Only Ringfort nodes understand these messages. Source of the commands, their messages and the
//! stage names: Valkey 9.1 `src/cluster_migrateslots.c`.

use ringfort_resp::args::Args;
use ringfort_resp::error::Error;
use ringfort_resp::slot::Slot;
use ringfort_resp::text::number;

use super::admin::{Reply, error, text};
use super::confirmation::PendingConfirmation;
use super::{Action, Level, Machine};
use crate::id::NodeId;
use crate::message::{Body, Header};
use crate::slots::{SlotSet, parse_slot};
use crate::state::Node;

/// The state of a slot migration, as seen by its source or its target.
#[derive(Clone, Debug)]
pub struct SlotMove {
    /// The migration's ID, which the source chooses at random.
    pub name: NodeId,
    pub slots: SlotSet,
    pub source: NodeId,
    pub target: NodeId,
    /// The target's shard, which outlasts the target.
    pub(super) target_shard: NodeId,
    pub stage: MigrationStage,
    /// Why the slot migration failed. Empty unless it has failed.
    pub message: String,
    pub created_ms: u64,
    pub updated_ms: u64,
    /// When the other node in a slot migration last showed activity. The target gives up after a
    /// node timeout of silence.
    pub heard_ms: u64,
    /// The number of bytes of a slot migration that are waiting to be sent to the target.
    pub waiting_bytes: u64,
    /// The config epoch under which the source of a slot migration has allowed the target to claim
    /// the slots.
    pub(super) epoch: u64,
    /// Set once the target has refused the slots, while the source asks a majority whether it is
    /// still a primary.
    pub(super) pending_confirmation: Option<PendingConfirmation>,
    /// Whether the target's answer is overdue, so that clients get TRYAGAIN.
    pub(super) is_withheld: bool,
    /// Whether the log has told the operator that the target does not answer.
    pub(super) has_warned: bool,
}

/// The stage of a slot migration. The source's and the target's stages are each listed in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MigrationStage {
    /// At the source: this slot migration is queued behind another one.
    Waiting,
    /// At the source: the snapshot of the slots is being sent.
    Copying,
    /// At the source of a slot migration: the snapshot has been sent, and changes are being
    /// streamed.
    Following,
    /// At the source of a slot migration: writes are paused before the slots are handed over.
    Holding,
    /// At the source: the target may claim the slots, and has not been seen to do so.
    Granted,
    /// At the source: it no longer claims the slots, because the target does or a former primary
    /// has granted them. Their keys are kept until the target has decided.
    Claimed,
    /// At the target of a slot migration: receiving the snapshot of the slots.
    Receiving,
    /// At the target of a slot migration: the snapshot has arrived, and changes are being applied.
    Keeping,
    /// At the target of a slot migration: all data has arrived, and the source's permission to
    /// claim the slots is awaited.
    Ready,
    Done,
    Cancelled,
    Failed,
}

impl MigrationStage {
    /// Returns the name of this slot migration stage as Valkey reports it.
    pub fn name(self) -> &'static str {
        match self {
            MigrationStage::Waiting => "waiting-to-snapshot",
            MigrationStage::Copying => "snapshotting",
            MigrationStage::Following => "waiting-to-pause",
            MigrationStage::Holding => "failover-paused",
            MigrationStage::Granted | MigrationStage::Claimed => "failover-granted",
            MigrationStage::Receiving => "receiving-snapshot",
            MigrationStage::Keeping => "waiting-for-paused",
            MigrationStage::Ready => "failover-requested",
            MigrationStage::Done => "success",
            MigrationStage::Cancelled => "cancelled",
            MigrationStage::Failed => "failed",
        }
    }

    /// Whether the source of a slot migration has allowed the target to claim the slots, so that
    /// the target may already own them.
    pub(super) fn is_given(self) -> bool {
        matches!(self, MigrationStage::Granted | MigrationStage::Claimed)
    }

    pub fn has_ended(self) -> bool {
        matches!(self, MigrationStage::Done | MigrationStage::Cancelled | MigrationStage::Failed)
    }
}

/// The number of ticks between checks whether this node has been replaced but still owns slots. See
/// `migrate_to_successor`.
const SUCCESSOR_CHECK_TICKS: u64 = 10;

/// How long a slot migration may keep running after its snapshot was sent before the next queued
/// one starts concurrently. It normally finishes within milliseconds.
const LINGER_MS: u64 = 100;

impl Machine {
    /// Returns the current and recent slot migrations, newest first.
    pub fn slot_moves(&self) -> &[SlotMove] {
        &self.slot_moves
    }

    fn is_source(&self, migration: &SlotMove) -> bool {
        migration.source == self.my_id()
    }

    /// Queues a slot migration for each target in
    /// `CLUSTER MIGRATESLOTS SLOTSRANGE start end [start end ...] NODE id [SLOTSRANGE ...]`.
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
            let under_way = self.slot_moves.iter().filter(|migration| !migration.stage.has_ended());
            if let Some(slot) = slots
                .iter()
                .find(|slot| under_way.clone().any(|migration| migration.slots.contains(*slot)))
            {
                return error(format!("I am already migrating slot {}.", slot.number()));
            }
            if moves.iter().any(|(others, _)| others.without(&slots) != *others) {
                return error("Slot ranges in migrations overlap");
            }
            let name = args.get(next + 1).ok_or(Error::SYNTAX)?;
            if !args.is(next, "node") {
                return Err(Error::SYNTAX);
            }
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
                    "The target is not a Ringfort node; move the slots key by key, for example with redis-cli --cluster reshard",
                );
            }
            moves.push((slots, target.id));
            at = next + 2;
        }
        for (slots, target) in moves {
            let name = self.random.id();
            self.notice(format!(
                "Slot migration {name}: {} slots to {}",
                slots.len(),
                self.named(target)
            ));
            self.remember(name, slots, self.my_id(), target, MigrationStage::Waiting);
        }
        self.start_next_move();
        Ok(Reply::Ok)
    }

    /// Implements CLUSTER CANCELSLOTMIGRATIONS.
    pub(super) fn cancel_moves(&mut self) -> Result<Reply, Error> {
        let myself = self.my_id();
        // A migration cannot be cancelled after the grant, because the target may have claimed the
        // slots.
        let can_end = |migration: &&SlotMove| {
            migration.source == myself
                && !migration.stage.has_ended()
                && !migration.stage.is_given()
        };
        let names: Vec<NodeId> =
            self.slot_moves.iter().filter(can_end).map(|migration| migration.name).collect();
        if names.is_empty() {
            return error("No migrations ongoing");
        }
        names.into_iter().for_each(|name| self.end_move(name, MigrationStage::Cancelled, ""));
        Ok(Reply::Ok)
    }

    fn check_slots_can_move(&self) -> Result<(), Error> {
        if !self.myself().is_primary() {
            return error("Slot migration can only be used on primary nodes.");
        }
        // Such a node may lack committed writes, and does not log those that it makes.
        if self.is_unelected() {
            return error("This node's synchronous shard has not elected it yet");
        }
        if !self.state.awaited_keys.is_empty() {
            return error("This node is waiting for the source of an interrupted migration");
        }
        if !self.state.importing.is_empty() {
            return error("Slots are being manually imported");
        }
        if !self.state.migrating.is_empty() {
            return error("Slots are being manually migrated");
        }
        Ok(())
    }

    /// Parses slot ranges starting at argument `at`. Returns the slots and the index of the next
    /// argument. All slots must belong to one node.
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

    /// Adds a migration to the list.
    pub(super) fn remember(
        &mut self,
        name: NodeId,
        slots: SlotSet,
        source: NodeId,
        target: NodeId,
        stage: MigrationStage,
    ) {
        let now_ms = self.now_ms;
        let new = SlotMove {
            name,
            slots,
            source,
            target,
            target_shard: self.state.node(&target).map_or(target, |node| node.shard_id),
            stage,
            message: String::new(),
            created_ms: now_ms,
            updated_ms: now_ms,
            heard_ms: now_ms,
            waiting_bytes: 0,
            epoch: 0,
            pending_confirmation: None,
            is_withheld: false,
            has_warned: false,
        };
        self.slot_moves.insert(0, new);
        self.forget_old_moves();
    }

    pub(super) fn forget_old_moves(&mut self) {
        let mut newer = 0;
        self.slot_moves.retain(|migration| {
            newer += 1;
            !migration.stage.has_ended() || newer <= self.config.moves_remembered
        });
    }

    pub(super) fn move_mut(&mut self, name: NodeId) -> Option<&mut SlotMove> {
        self.slot_moves.iter_mut().find(|migration| migration.name == name)
    }

    /// Starts the oldest queued migration. It waits for the running ones, except those that have
    /// been streaming changes for `LINGER_MS`.
    fn start_next_move(&mut self) {
        let lingers = |migration: &SlotMove| {
            migration.stage == MigrationStage::Following
                && self.now_ms - migration.updated_ms >= LINGER_MS
        };
        if self.moves_given().any(|migration| !lingers(migration)) {
            return;
        }
        // Start the oldest waiting migration.
        let next = self
            .slot_moves
            .iter_mut()
            .rev()
            .find(|migration| migration.stage == MigrationStage::Waiting);
        let Some(next) = next else {
            if !self.is_giving() {
                self.todo.save |= std::mem::take(&mut self.state.gives_slots);
            }
            return;
        };
        // Reserve the epoch now, so that it is on disk before writes are paused for the grant.
        self.state.current_epoch += 1;
        self.state.gives_slots = true;
        self.todo.persist = true;
        next.stage = MigrationStage::Copying;
        next.updated_ms = self.now_ms;
        next.epoch = self.state.current_epoch;
        let name = next.name;
        let slots = next.slots.clone();
        let target = next.target;
        let address = self.state.node(&target).and_then(|node| Some((node.ip?, node.ports)));
        match address {
            Some((ip, ports)) => self.push(Action::CopySlots { name, slots, ip, ports }),
            None => self.fail_move(name, "The target's address is not known"),
        }
    }

    fn is_giving(&self) -> bool {
        self.moves_given().next().is_some()
    }

    /// Returns the running slot migrations whose source is this node, without the queued ones.
    fn moves_given(&self) -> impl Iterator<Item = &SlotMove> {
        let is_under_way =
            |stage: MigrationStage| !stage.has_ended() && stage != MigrationStage::Waiting;
        self.slot_moves
            .iter()
            .filter(move |migration| self.is_source(migration) && is_under_way(migration.stage))
    }

    /// At the source: asks to pause writes for migration `name`, and returns whether that is
    /// allowed now. Only one migration at a time may reach this stage, because concurrent grants
    /// have not been shown to be safe.
    pub fn may_hold_writes(&mut self, now_ms: u64, name: NodeId) -> bool {
        self.advance_to(now_ms);
        let is_free = self.moves_given().all(|migration| {
            migration.name == name
                || matches!(migration.stage, MigrationStage::Copying | MigrationStage::Following)
        });
        if is_free {
            self.report_copy_progress(now_ms, name, MigrationStage::Holding, 0);
        }
        is_free
    }

    /// Revokes any permission to claim slots that this node gave a migration's target before a
    /// restart, once a majority has confirmed this node's slots and no claim has been seen. Taking
    /// a newer config epoch makes any such claim lose.
    pub(super) fn revoke_grants(&mut self) {
        if self.state.gives_slots && !self.is_giving() {
            self.state.gives_slots = false;
            self.take_new_epoch();
        }
    }

    /// Records the progress of slot migration `name`, at its source or target: its `stage`, which
    /// never goes back, the bytes waiting to be sent, and that the other node has shown activity.
    pub fn report_copy_progress(
        &mut self,
        now_ms: u64,
        name: NodeId,
        stage: MigrationStage,
        waiting_bytes: u64,
    ) {
        self.advance_to(now_ms);
        let Some(migration) = self.move_mut(name).filter(|migration| !migration.stage.has_ended())
        else {
            return;
        };
        // Each worker reports separately, so a report may be late.
        if migration.stage < stage {
            migration.stage = stage;
            migration.updated_ms = now_ms;
        }
        migration.heard_ms = now_ms;
        migration.waiting_bytes = waiting_bytes;
    }

    /// Reports, at either end, that copying the keys of slot migration `name` has failed. Ignored
    /// once the target has been allowed to claim the slots.
    pub fn copy_failed(&mut self, now_ms: u64, name: NodeId, why: &str) {
        self.advance_to(now_ms);
        if self.move_mut(name).is_some_and(|migration| !migration.stage.is_given()) {
            self.fail_move(name, why);
        }
        self.settle();
    }

    /// At the target: registers an incoming slot migration, or returns why it is refused.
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
        // Such a source is an earlier primary of this shard. Its keys are older than those in the
        // log, which they would replace.
        if self.facts.is_synchronous() && self.is_in_own_shard(source) {
            return error("The source is in the target's synchronous shard");
        }
        if !self.peers[&source].is_ringfort {
            return error("The source is not a Ringfort node; its slots must be moved key by key");
        }
        // The source would mistake this node for a target that has lost the data it received.
        if !self.feeds_replicas() {
            return error("The target has just started and has not been confirmed yet");
        }
        let is_owned = |slot: Slot| self.state.owner(slot).is_some_and(|node| node.id == source);
        if slots.is_empty() || !slots.iter().all(is_owned) {
            return error("Target node does not agree about current slot ownership");
        }
        let under_way = self.slot_moves.iter().filter(|migration| !migration.stage.has_ended());
        let in_the_way: Vec<(NodeId, NodeId)> = under_way
            .filter(|migration| {
                migration.name == name || migration.slots.without(&slots) != migration.slots
            })
            .map(|migration| (migration.name, migration.source))
            .collect();
        if in_the_way.iter().any(|(earlier, from)| *earlier == name || *from != source) {
            return error("Slot is already being imported on the target by a different migration");
        }
        // A source runs only one migration per slot, so it has abandoned the earlier ones, and that
        // message is still in flight.
        for (earlier, _) in in_the_way {
            self.fail_move(earlier, "The source abandoned the migration");
        }
        self.notice(format!(
            "Slot migration {name}: {} slots from {}",
            slots.len(),
            self.named(source)
        ));
        // The import replaces any earlier keys.
        self.forget_strays(&slots);
        self.strays.add_leftovers(&slots);
        self.log_slots();
        self.remember(name, slots, source, self.my_id(), MigrationStage::Receiving);
        Ok(())
    }

    /// At the target of slot migration `name`: reports that all keys have arrived here and at this
    /// node's replicas.
    pub fn slots_received(&mut self, now_ms: u64, name: NodeId) {
        self.advance_to(now_ms);
        if let Some(migration) = self.move_mut(name).filter(|migration| {
            matches!(migration.stage, MigrationStage::Receiving | MigrationStage::Keeping)
        }) {
            migration.stage = MigrationStage::Ready;
            migration.updated_ms = now_ms;
            migration.heard_ms = now_ms;
        }
    }

    /// Handles an `EndMove` message: the source has abandoned slot migration `name`, or the target
    /// does not claim its slots under config epoch `epoch`.
    pub(super) fn handle_end_of_move(&mut self, header: &Header, name: NodeId, epoch: u64) {
        if self.move_mut(name).is_some_and(|migration| migration.source == header.sender) {
            self.fail_move(name, "The source abandoned the migration");
        } else {
            self.handle_refusal(header, name, epoch);
        }
    }

    pub(super) fn check_slot_moves(&mut self) {
        if self.ticks.is_multiple_of(SUCCESSOR_CHECK_TICKS) {
            self.migrate_to_successor();
        }
        let now_ms = self.now_ms;
        let has_gone_quiet = |migration: &&SlotMove| {
            matches!(
                migration.stage,
                MigrationStage::Receiving | MigrationStage::Keeping | MigrationStage::Ready
            ) && now_ms - migration.heard_ms > self.config.node_timeout_ms
        };
        if let Some(name) =
            self.slot_moves.iter().find(has_gone_quiet).map(|migration| migration.name)
        {
            self.fail_move(name, "Timed out after too long with no interaction");
        }
        // With no migration left, `start_next_move` clears `gives_slots`, which a restarted node
        // needs in order to revoke its grants. So call it only if one is waiting.
        if self.slot_moves.iter().any(|migration| migration.stage == MigrationStage::Waiting) {
            self.start_next_move();
        }
        self.check_grant();
    }

    /// Migrates this node's remaining slots to the replica that has replaced it. This happens if
    /// the failover occurred while slots were arriving here, so that the new primary does not know
    /// of them. Afterwards this node becomes its replica.
    fn migrate_to_successor(&mut self) {
        let myself = self.myself();
        let is_successor = |node: &&Node| {
            node.shard_id == myself.shard_id
                && node.config_epoch > myself.config_epoch
                && node.may_vote()
                && !node.is_suspect()
                && self.peers[&node.id].is_ringfort
        };
        let is_busy = || self.slot_moves.iter().any(|migration| !migration.stage.has_ended());
        // In a synchronous shard, the successor finds the slots and their keys in its log.
        let is_synchronous = self.facts.is_synchronous();
        if !myself.may_vote()
            || self.is_unconfirmed()
            || self.pending_confirmation.is_some()
            || is_synchronous
        {
            return;
        }
        let Some(successor) = self.state.nodes().find(is_successor).map(|node| node.id) else {
            return;
        };
        if is_busy() || self.check_slots_can_move().is_err() {
            return;
        }
        let name = self.random.id();
        let slots = self.myself().slots().clone();
        self.notice(format!(
            "{successor} has replaced this node; moving the remaining {} slots to it in migration {name}",
            slots.len()
        ));
        self.remember(name, slots, self.my_id(), successor, MigrationStage::Waiting);
        self.start_next_move();
    }

    /// Advances, completes or fails slot migrations after slot owners or roles have changed.
    pub(super) fn review_slot_moves(&mut self) {
        let under_way = self.slot_moves.iter().filter(|migration| !migration.stage.has_ended());
        let next = under_way.filter_map(|migration| {
            let owns = |id: NodeId| {
                let mut owners = migration.slots.iter().map(|slot| self.state.owner(slot));
                owners.all(|owner| owner.is_some_and(|owner| owner.id == id))
            };
            let (stage, message) = match self.is_source(migration) {
                // A source that has given away all its slots becomes a replica of their new owner.
                true if migration.stage.is_given()
                    && owns(migration.target)
                    && self.myself().is_replica() =>
                {
                    (MigrationStage::Done, "")
                }
                _ if !self.myself().is_primary() => {
                    (MigrationStage::Failed, "This node is no longer a primary")
                }
                true if migration.stage == MigrationStage::Claimed && owns(migration.source) => {
                    (MigrationStage::Failed, "The slots were assigned to this node again")
                }
                _ if owns(migration.source) => return None,
                true if migration.stage == MigrationStage::Granted => (MigrationStage::Claimed, ""),
                true if migration.stage == MigrationStage::Claimed => {
                    let keeps_keys = self.strays.has_any_of(&migration.slots);
                    return (!keeps_keys).then_some((migration.name, MigrationStage::Done, ""));
                }
                true => (MigrationStage::Failed, "Slots are no longer owned by myself"),
                false => (MigrationStage::Failed, "Slots are no longer owned by source node"),
            };
            Some((migration.name, stage, message))
        });
        for (name, stage, message) in next.collect::<Vec<_>>() {
            match stage {
                MigrationStage::Claimed => self.handle_target_claim(name),
                _ => self.end_move(name, stage, message),
            }
        }
    }

    /// Fails all migrations and drops any unconfirmed claim, because this node is leaving its
    /// cluster or continues from its log.
    pub(super) fn abandon_slot_moves(&mut self, why: &str) {
        // End the newest first, so that no waiting migration starts when a running one ends.
        let under_way = self.slot_moves.iter().filter(|migration| !migration.stage.has_ended());
        let names: Vec<NodeId> = under_way.map(|migration| migration.name).collect();
        names.into_iter().for_each(|name| self.fail_move(name, why));
        self.claimed_ms = None;
        self.claimed_move = None;
        self.forget_unreplicated();
        self.state.given = SlotSet::default();
    }

    pub(super) fn fail_move(&mut self, name: NodeId, why: &str) {
        self.end_move(name, MigrationStage::Failed, why);
    }

    /// Ends migration `name` in the final `stage`, unless it has ended. The source then stops
    /// copying, and the target keeps or deletes the keys that it has received.
    pub(super) fn end_move(&mut self, name: NodeId, stage: MigrationStage, message: &str) {
        let now_ms = self.now_ms;
        let myself = self.my_id();
        let Some(migration) = self.move_mut(name).filter(|migration| !migration.stage.has_ended())
        else {
            return;
        };
        migration.stage = stage;
        migration.updated_ms = now_ms;
        migration.message = message.to_owned();
        migration.pending_confirmation = None;
        migration.waiting_bytes = 0;
        let was_withheld = std::mem::take(&mut migration.is_withheld);
        let target = migration.target;
        let is_source = migration.source == myself;
        let level = if stage == MigrationStage::Failed { Level::Warning } else { Level::Notice };
        let colon = if message.is_empty() { "" } else { ": " };
        self.log(level, format!("Slot migration {name}: {}{colon}{message}", stage.name()));
        if was_withheld {
            self.push(Action::SlotsChanged);
        }
        self.log_slots();
        if is_source {
            if stage != MigrationStage::Done {
                self.send_to(target, Body::EndMove { name, epoch: 0 });
            }
            self.push(Action::EndCopy { name });
            self.start_next_move();
        } else if stage == MigrationStage::Done {
            self.push(Action::SlotsChanged);
            self.push(Action::KeepReceived { name });
        } else {
            self.push(Action::DropReceived { name });
        }
    }
}
