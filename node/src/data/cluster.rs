//! The data side of a cluster node. Every core checks commands against the slot map ([`SlotMap`]). Core 0 carries out the
//! control core's orders ([`Order`]).
//!
//! A command is checked when it runs, not when it arrives, because the map may change while the command waits. If this node
//! serves the slot, the check is the test of one bit.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_cluster::machine::{Facts, missed_after_ms};
use ringfort_cluster::slots::SlotSet;
use ringfort_core::clients::pubsub::Kind;
use ringfort_core::command_table::{self, Command, Handler};
use ringfort_core::error::Error;
use ringfort_core::keyspace::keys::Caller;
use ringfort_core::keyspace::scan;
use ringfort_core::resp::Protocol;
use ringfort_core::resp::args::OwnedArgs;
use ringfort_core::slot::{Slot, slot_of};
use ringfort_core::store::number_set::NumberSet;
use ringfort_core::text::number;
use ringfort_server::pause::{self, Pause, PauseBy, PauseMode};
use ringfort_server::tasks::{next_round, on_all_cores, sleep_ms};
use ringfort_server::{CoreId, Message, Role};

use super::admission::Permit;
use super::claims::{claim, claim_all, write_with};
use super::commands::leave_channels;
use super::core::{Core, CoreHandle};
use super::execute::Context;
use super::pubsub::home_of;
use super::replication::{become_primary, follow, forget_data, writes_settled};
use super::shared::Shared;
use super::slot_moves::{Export, SlotMoves, drop_received, give};
use super::tracking::invalidate_slots;
use crate::cluster::{self, Data, Order, SlotMap};

pub type Control = cluster::Control<NodeData>;

/// One core's part in the cluster.
pub struct ClusterCore {
    pub control: CoreId<Control>,
    pub map: Arc<SlotMap>,
    /// On core 0: orders that are not carried out yet, and whether one is under way.
    orders: VecDeque<Order>,
    is_obeying: bool,
    /// On core 0: slots whose keys are being deleted, by task. A map that gives such a slot to this node has to wait.
    removals: Vec<Rc<SlotSet>>,
    /// Writes wait for the next map.
    is_in_doubt: bool,
    pub moves: SlotMoves,
    /// Slots of other nodes that have keys here: the keys are being deleted, or a replica has them before it serves the
    /// slots. They are hidden, so that no key is counted on two nodes.
    gone: SlotSet,
}

/// What the control core knows of the data.
pub struct NodeData(pub Arc<Shared>);

impl Data for NodeData {
    fn facts(&self) -> Facts {
        let replication = &self.0.replication;
        let in_step_ms = replication.in_step_ms.load(Relaxed);
        Facts {
            offset: replication.log.end(),
            in_step_ms: (in_step_ms > 0).then_some(in_step_ms),
            is_whole: replication.is_whole.load(Relaxed),
        }
    }

    fn order(control: &mut Control, order: Order) {
        control.send(0, Message::post(move |core: &mut Core| core.take_order(order)));
    }

    fn deliver(control: &mut Control, channel: Vec<u8>, message: Vec<u8>, is_sharded: bool) {
        let kind = if is_sharded { Kind::ShardChannel } else { Kind::Channel };
        let home = home_of(&channel, control.server().cores);
        let publish = move |core: &mut Core| {
            core.publish(kind, &channel, &message);
        };
        control.send(home, Message::post(publish));
    }
}

impl ClusterCore {
    pub fn new(control: CoreId<Control>, map: Arc<SlotMap>) -> ClusterCore {
        ClusterCore {
            control,
            map,
            orders: VecDeque::new(),
            is_obeying: false,
            removals: Vec::new(),
            is_in_doubt: false,
            moves: SlotMoves::default(),
            gone: SlotSet::default(),
        }
    }
}

impl Core {
    /// See [`SlotMap::feeds_replicas`].
    pub fn feeds_replicas(&self) -> bool {
        self.cluster.as_ref().is_none_or(|cluster| cluster.map.feeds_replicas)
    }

    /// Whether the slot is this node's or its primary's.
    pub fn holds(&self, slot: Slot) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| !cluster.map.has_left(slot))
    }

    /// Whether this node owns all of these, and no other node may have claimed one.
    pub fn keeps(&self, slots: &SlotSet) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| cluster.map.keeps(slots))
    }

    /// The slot is about to get another owner. It must not get new keys until the next map says who owns it.
    pub fn close_slot(&mut self, slot: Slot) {
        if let Some(cluster) = self.cluster.as_mut().filter(|cluster| cluster.map.serves(slot)) {
            Arc::make_mut(&mut cluster.map).withhold(slot);
        }
    }

    pub fn hide_slots(&mut self, slots: &SlotSet) {
        if let Some(cluster) = &mut self.cluster {
            cluster.gone = cluster.map.without_held(&cluster.gone.with(slots));
        }
    }

    pub fn show_slots(&mut self, slots: &SlotSet) {
        if let Some(cluster) = &mut self.cluster {
            cluster.gone = cluster.gone.without(slots);
        }
    }

    /// Whether a key that is still here counts as another node's.
    pub fn is_gone(&self, key: &[u8]) -> bool {
        let gone = self.cluster.as_ref().map(|cluster| &cluster.gone);
        gone.is_some_and(|gone| !gone.is_empty() && gone.contains(slot_of(key)))
    }

    /// Keys of a database on this shard that count as this node's.
    pub fn count_keys(&self, database: usize) -> usize {
        let keys = &self.shard.databases[database];
        let gone = self.cluster.iter().flat_map(|cluster| cluster.gone.iter());
        let gone = gone.filter(|slot| self.shard.own.has(slot.block()));
        keys.len() - gone.map(|slot| keys.slot_len(slot)).sum::<usize>()
    }

    /// Of those that this core looks after.
    fn slots_with_keys(&mut self) -> Vec<Slot> {
        let own = self.shard.own;
        Slot::all().filter(|slot| own.has(slot.block()) && self.shard.slot_len(*slot) > 0).collect()
    }

    /// Tells the other nodes of a message that a client has published here.
    pub fn publish_on_bus(&mut self, kind: Kind, channel: &[u8], message: &[u8]) {
        let Some(cluster) = &self.cluster else { return };
        let (control, is_sharded) = (cluster.control.core, kind == Kind::ShardChannel);
        let (channel, message) = (channel.to_vec(), message.to_vec());
        let publish = move |control: &mut Control| control.publish(&channel, &message, is_sharded);
        self.send(control, Message::post(publish));
    }

    /// Deletes keys for the cluster, whoever owns their slot. Their blocks are claimed. Replicas delete them too.
    pub fn delete(&mut self, database: usize, keys: &[impl AsRef<[u8]>]) {
        let mut args = OwnedArgs::new([&b"DEL"[..]]);
        keys.iter().for_each(|key| args.push(key.as_ref()));
        let spec = command_table::lookup(b"del").expect("a command of ours");
        let Handler::Keys(handler) = spec.handler else { unreachable!("it has keys") };
        let caller = Caller { is_primary: true, ..Caller::default() };
        let now = self.server.now.wall_ms;
        let context = Context { database, protocol: Protocol::Resp2, caller, client: 0, now };
        let command = Command { spec, args: args.args() };
        self.run_admitted(&Permit::OF_NODE.admit(command, handler, context), &mut Vec::new());
    }

    /// `false`: the slot, whose block is claimed, had none.
    fn drop_some_keys(&mut self, slot: Slot) -> bool {
        const KEYS_MAX: usize = 100;
        let mut parts = (0..self.settings.databases)
            .map(|database| (database, scan::keys_in_slot(&self.shard, database, slot, KEYS_MAX)));
        let Some((database, keys)) = parts.find(|(_, keys)| !keys.is_empty()) else { return false };
        self.delete(database, &keys);
        true
    }

    fn take_order(&mut self, order: Order) {
        let Some(cluster) = &mut self.cluster else { return };
        cluster.orders.push_back(order);
        if !std::mem::replace(&mut cluster.is_obeying, true) {
            let core = self.server.handle();
            self.server.spawn(obey(core));
        }
    }

    fn next_order(&mut self) -> Option<Order> {
        let cluster = self.cluster.as_mut()?;
        let next = cluster.orders.pop_front();
        cluster.is_obeying = next.is_some();
        next
    }

    /// Starts a task that deletes keys of `slots`, so that the next orders need not wait for it, however many keys there are.
    fn start_removal<F>(&mut self, slots: &SlotSet, remove: impl FnOnce(CoreHandle) -> F)
    where
        F: Future<Output = ()> + 'static,
    {
        let Some(cluster) = &mut self.cluster else { return };
        let slots = Rc::new(slots.clone());
        cluster.removals.push(Rc::clone(&slots));
        let core = self.server.handle();
        let removal = remove(Rc::clone(&core));
        self.server.spawn(async move {
            removal.await;
            if let Some(cluster) = &mut core.borrow_mut().cluster {
                cluster.removals.retain(|removed| !Rc::ptr_eq(removed, &slots));
            }
        });
    }

    /// Whether keys are being deleted in slots that a new map connects with this node. New keys would be deleted too.
    fn removes_from(&self, map: &SlotMap) -> bool {
        let mut removals = self.cluster.iter().flat_map(|cluster| &cluster.removals);
        removals.any(|slots| map.has_any(slots))
    }

    /// This core was frozen for `still_ms` (a stopped process, a paused virtual machine). If this node is a primary, it may
    /// have been replaced meanwhile. So writes are paused until the control core has sent a new map.
    pub fn doubt_map(&mut self, still_ms: u64) {
        let Some(cluster) = &mut self.cluster else { return };
        let timeout_ms = self.config.cluster.cluster_node_timeout_ms.max(1) as u64;
        if still_ms < missed_after_ms(timeout_ms) {
            return;
        }
        cluster.is_in_doubt = true;
        self.hold_writes_in_doubt();
        self.tell_control(Control::confirm_map);
    }

    /// Pauses writes until a map says that this node may write. If it cannot reach the cluster, a map refuses the writes.
    fn hold_writes_in_doubt(&mut self) {
        pause::start(self, PauseBy::Doubt, u64::MAX, PauseMode::Write);
    }

    fn take_map(&mut self, map: Arc<SlotMap>) {
        let Some(cluster) = &mut self.cluster else { return };
        cluster.gone = map.without_held(&cluster.gone.with(&cluster.map.lost_to(&map)));
        cluster.map = Arc::clone(&map);
        let was_in_doubt = std::mem::replace(&mut cluster.is_in_doubt, map.holds_writes);
        if map.holds_writes {
            self.hold_writes_in_doubt();
        } else if was_in_doubt {
            pause::end(self, PauseBy::Doubt);
        }
        self.redirect_waiters();
        leave_channels(self, |channel| map.has_left(slot_of(channel)));
    }

    /// The configuration has changed: core 0 passes it on.
    pub fn configure_cluster(&mut self) {
        if self.server.id == 0 {
            let config = Arc::clone(&self.config);
            self.tell_control(move |control| control.configure(&config));
        }
    }

    pub fn tell_control(&mut self, tell: impl FnOnce(&mut Control) + Send + 'static) {
        if let Some(cluster) = &self.cluster {
            let control = cluster.control.core;
            self.send(control, Message::post(tell));
        }
    }
}

/// Carries out the cluster's orders, one after the other, until there are none. Runs on core 0.
async fn obey(core: CoreHandle) {
    loop {
        let next = core.borrow_mut().next_order();
        let Some(order) = next else { return };
        match order {
            Order::Map(map) => {
                let number = map.number;
                while core.borrow().removes_from(&map) {
                    sleep_ms(&core, 1).await;
                }
                core.borrow_mut().tell_replicas_of_arrived(&map);
                // Slots that this map gives to the node have their keys before any core serves them.
                let arrived = core.borrow_mut().blocks_arrived(&map);
                if !arrived.is_empty() {
                    let (claimed, map) = (claim(&core, arrived).await, Arc::clone(&map));
                    claimed.on_all_cores(&core, move |core| core.settle_arrived(&map)).await;
                    claimed.release(&core);
                }
                let unseen = core.borrow().cluster.as_ref().map(|it| it.map.unseen_in(&map));
                on_all_cores(&core, move |core| core.take_map(Arc::clone(&map))).await;
                let tracks = core.borrow().shard.tracking.is_on();
                if let Some(slots) = unseen.filter(|slots| tracks && !slots.is_empty()) {
                    core.borrow_mut().server.spawn(invalidate_slots(Rc::clone(&core), slots));
                }
                core.borrow_mut().tell_control(move |control| control.map_in_force(number));
            }
            Order::Follow { host, port } => {
                follow(&core, host, port, false).await;
                core.borrow_mut().tell_control(Control::follows);
            }
            Order::BecomePrimary => {
                let was_replica = core.borrow().shared.replication.is_replica();
                become_primary(&core).await;
                if was_replica {
                    // Moves from and to the former primary may have left keys of others' slots.
                    core.borrow_mut().forget_moves_at_primary();
                    tell_of_keys(&core).await;
                }
            }
            Order::PauseWrites { for_ms } => {
                let until_ms = ringfort_net::clock::monotonic_us() / 1000 + for_ms;
                let start = move |core: &mut Core| {
                    pause::start(core, PauseBy::Failover, until_ms, PauseMode::Write);
                };
                on_all_cores(&core, start).await;
                writes_settled(&core).await;
                let offset = core.borrow().shared.replication.log.end();
                core.borrow_mut().tell_control(move |control| control.writes_paused(offset));
            }
            Order::ResumeWrites => {
                on_all_cores(&core, |core| pause::end(core, PauseBy::Failover)).await;
            }
            Order::DropKeys(slots) => remove_lost(&core, slots),
            Order::DropAllKeys => {
                become_primary(&core).await;
                core.borrow_mut().forget_moves_at_primary();
                forget_data(&core).await;
            }
            Order::CopySlots { name, slots, host, port } => {
                let export = Export::new(core.borrow().server.cores);
                on_all_cores(&core, move |core| core.begin_leaving(name, Arc::clone(&export)))
                    .await;
                let giving = give(Rc::clone(&core), name, slots, host, port);
                core.borrow_mut().server.spawn(giving);
            }
            Order::EndCopy(name) => {
                on_all_cores(&core, move |core| core.end_leaving(name)).await;
                core.borrow_mut().tell_replicas_they_stay(name);
            }
            Order::DropReceived(name) => {
                let slots = core.borrow_mut().slots_arriving(name);
                core.borrow_mut().start_removal(&slots, |core| drop_received(core, name));
            }
        }
    }
}

/// Tells the control core which slots have keys. It decides what becomes of keys whose slots are not this node's.
pub async fn tell_of_keys(core: &CoreHandle) {
    if core.borrow().cluster.is_none() {
        return;
    }
    let claimed = claim_all(core).await;
    let filled = claimed.on_all_cores(core, Core::slots_with_keys).await;
    claimed.release(core);
    let slots: SlotSet = filled.into_iter().flatten().collect();
    core.borrow_mut().tell_control(move |control| control.keys_found(&slots));
}

pub fn parse_slot(text: &[u8]) -> Result<Slot, Error> {
    let slot = number::parse_integer(text).and_then(|slot| Slot::new(u16::try_from(slot).ok()?));
    slot.ok_or(Error::new("ERR Invalid or out of range slot"))
}

/// Deletes the keys of slots that another node owns. It stops if this node becomes a replica: then its primary decides what
/// is deleted.
fn remove_lost(core: &CoreHandle, slots: SlotSet) {
    let removed = slots.clone();
    core.borrow_mut().start_removal(&removed, |core| async move {
        // Of those that were loaded from a file no map has said that they are lost.
        let hidden = slots.clone();
        on_all_cores(&core, move |core| core.hide_slots(&hidden)).await;
        // Until then deletions are in no log, and an append-only file would bring the keys back.
        while core.borrow().is_data_partial() && !core.borrow().shared.replication.is_replica() {
            sleep_ms(&core, 10).await;
        }
        drop_keys_while(&core, &slots, |core| !core.shared.replication.is_replica()).await;
        core.borrow_mut().tell_replicas_they_left(&slots);
        on_all_cores(&core, move |core| core.show_slots(&slots)).await;
    });
}

/// Removes the keys of slots, some at a time; replicas are told.
pub async fn drop_keys(core: &CoreHandle, slots: &SlotSet) {
    drop_keys_while(core, slots, |_| true).await;
}

/// Whether a pause stops the deletion of other nodes' keys. That is so during a failover: the DELs would follow the offset
/// that was promised to the replica. Other pauses do not matter, and some end only with a map that waits for the deletion.
pub fn gives_way(pause: &Pause) -> bool {
    pause.is_by(PauseBy::Failover)
}

async fn drop_keys_while(core: &CoreHandle, slots: &SlotSet, goes_on: fn(&Core) -> bool) {
    for slot in slots.iter() {
        let block = NumberSet::of(slot.block());
        let drop_some = |core: &mut Core| goes_on(core) && core.drop_some_keys(slot);
        while write_with(core, block, gives_way, drop_some).await {
            next_round().await;
        }
    }
}
