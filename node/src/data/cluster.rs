//! The data side of a cluster node. Every worker checks commands against the slot map
//! ([`SlotMap`]). Worker 0 executes the control thread's orders ([`Order`]).
//!
//! A command is checked when it runs, not when it arrives, because the map may change while the
//! command waits. If this node serves the slot, the check tests a single bit.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_cluster::machine::{DataFacts, missed_after_ms};
use ringfort_cluster::slots::SlotSet;
use ringfort_core::clients::pubsub::SubscriptionKind;
use ringfort_core::command_table::{self, Command, Handler};
use ringfort_core::error::Error;
use ringfort_core::keyspace::keys::Caller;
use ringfort_core::keyspace::scan;
use ringfort_core::resp::Protocol;
use ringfort_core::resp::args::OwnedArgs;
use ringfort_core::slot::{Slot, slot_of};
use ringfort_core::store::number_set::NumberSet;
use ringfort_core::text::number;
use ringfort_server::conditions::until;
use ringfort_server::pause::{self, Pause, PauseBy, PauseMode};
use ringfort_server::tasks::{next_iteration, on_all_workers};
use ringfort_server::{Message, Role, Service, WorkerId};

use super::admission::Permit;
use super::commands::leave_channels;
use super::execute::Context;
use super::locks::{lock, lock_all, write_with};
use super::pubsub::home_of;
use super::replication::{become_primary, follow, forget_data, writes_settled};
use super::shared::Shared;
use super::slot_moves::{Export, SlotMoves, drop_received, give};
use super::tracking::invalidate_slots;
use super::worker::{Worker, WorkerHandle};
use crate::cluster::{self, Data, Order, SlotMap};

pub type Control = cluster::Control<NodeData>;

/// One worker's cluster state.
pub struct WorkerCluster {
    pub control: WorkerId<Control>,
    pub map: Arc<SlotMap>,
    /// Worker 0 only: pending instructions from the cluster's control thread, such as to install a
    /// slot map. `is_executing_orders` is set while one is being executed.
    orders: VecDeque<Order>,
    is_executing_orders: bool,
    /// Worker 0 only: the slots whose keys are being deleted, one set per task. A new slot map that
    /// assigns such a slot to this node is not applied until the deletion ends.
    removals: Vec<Rc<SlotSet>>,
    /// This node may have been replaced as primary, so writes are paused until the next slot map
    /// arrives.
    is_in_doubt: bool,
    pub moves: SlotMoves,
    /// Slots of other nodes that have keys here, either because the keys are being deleted or
    /// because a replica received them before it serves the slots. They are hidden, so that no key
    /// is counted on two nodes.
    gone: SlotSet,
}

/// The data node's side of the interface to the cluster's control thread. Through it, that thread
/// reads the replication state and sends instructions and pub/sub messages to the workers.
pub struct NodeData(pub Arc<Shared>);

impl Data for NodeData {
    fn facts(&self) -> DataFacts {
        let replication = &self.0.replication;
        let in_step_ms = replication.in_step_ms.load(Relaxed);
        DataFacts {
            offset: replication.log.end(),
            in_step_ms: (in_step_ms > 0).then_some(in_step_ms),
            is_whole: replication.is_whole.load(Relaxed),
        }
    }

    fn order(control: &mut Control, order: Order) {
        control.send(0, Message::post(move |worker: &mut Worker| worker.take_order(order)));
    }

    fn deliver(control: &mut Control, channel: Vec<u8>, message: Vec<u8>, is_sharded: bool) {
        let kind =
            if is_sharded { SubscriptionKind::ShardChannel } else { SubscriptionKind::Channel };
        let home = home_of(&channel, control.server().workers());
        let publish = move |worker: &mut Worker| {
            worker.publish(kind, &channel, &message);
        };
        control.send(home, Message::post(publish));
    }
}

impl WorkerCluster {
    pub fn new(control: WorkerId<Control>, map: Arc<SlotMap>) -> WorkerCluster {
        WorkerCluster {
            control,
            map,
            orders: VecDeque::new(),
            is_executing_orders: false,
            removals: Vec::new(),
            is_in_doubt: false,
            moves: SlotMoves::default(),
            gone: SlotSet::default(),
        }
    }
}

impl Worker {
    /// Returns whether replicas may sync from this node. Always true outside cluster mode; see
    /// [`SlotMap::feeds_replicas`].
    pub fn feeds_replicas(&self) -> bool {
        self.cluster.as_ref().is_none_or(|cluster| cluster.map.feeds_replicas)
    }

    /// Returns whether this node or its primary owns the slot. False outside cluster mode.
    pub fn holds(&self, slot: Slot) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| !cluster.map.has_left(slot))
    }

    /// Returns whether this node owns all of `slots` and no other node may have claimed any of
    /// them.
    pub fn keeps(&self, slots: &SlotSet) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| cluster.map.keeps(slots))
    }

    /// Stops this worker from serving a slot that is about to change owner, so that it gets no new
    /// keys before the next slot map arrives.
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

    /// Returns whether a key is hidden because its slot belongs to another node.
    pub fn is_gone(&self, key: &[u8]) -> bool {
        let gone = self.cluster.as_ref().map(|cluster| &cluster.gone);
        gone.is_some_and(|gone| !gone.is_empty() && gone.contains(slot_of(key)))
    }

    /// Counts the keys of a database, excluding those in slots that belong to other nodes. All
    /// stripes must be locked.
    pub fn count_keys(&self, database: usize) -> usize {
        let keys = &self.keyspace.databases[database];
        let stored: usize = keys.stripe_lens(false).map(|(_, len)| len).sum();
        let gone = self.cluster.iter().flat_map(|cluster| cluster.gone.iter());
        stored - gone.map(|slot| keys.slot_len(slot)).sum::<usize>()
    }

    /// Like [`Worker::count_keys`], but without locks. Returns `None` if an atomic unit is changing
    /// keys, or some are in slots that belong to other nodes.
    pub fn count_keys_unlocked(&self, database: usize) -> Option<usize> {
        let has_gone_slots = self.cluster.as_ref().is_some_and(|cluster| !cluster.gone.is_empty());
        self.keyspace.databases[database].consistent_len().filter(|_| !has_gone_slots)
    }

    /// Returns the non-empty slots in the stripes that this worker owns.
    fn slots_with_keys(&mut self) -> Vec<Slot> {
        let own = self.keyspace.own;
        Slot::all()
            .filter(|slot| own.has(slot.stripe()) && self.keyspace.slot_len(*slot) > 0)
            .collect()
    }

    /// Forwards a message published on this node to the other nodes over the cluster bus.
    pub fn publish_on_bus(&mut self, kind: SubscriptionKind, channel: &[u8], message: &[u8]) {
        let Some(cluster) = &self.cluster else { return };
        let (control, is_sharded) =
            (cluster.control.worker, kind == SubscriptionKind::ShardChannel);
        let (channel, message) = (channel.to_vec(), message.to_vec());
        let publish = move |control: &mut Control| control.publish(&channel, &message, is_sharded);
        self.send(control, Message::post(publish));
    }

    /// Deletes keys regardless of slot ownership and propagates the deletion. Their stripes must be
    /// locked.
    pub fn delete(&mut self, database: usize, keys: &[impl AsRef<[u8]>]) {
        let mut args = OwnedArgs::new([&b"DEL"[..]]);
        keys.iter().for_each(|key| args.push(key.as_ref()));
        let spec = command_table::lookup(b"del").expect("DEL is in the command table");
        let Handler::Keys(handler) = spec.handler else { unreachable!("DEL is a key command") };
        let caller = Caller { is_primary: true, ..Caller::default() };
        let now = self.server.now().wall_ms;
        let context = Context { database, protocol: Protocol::Resp2, caller, client: 0, now };
        let command = Command { spec, args: args.args() };
        self.run_admitted(&Permit::OF_NODE.admit(command, handler, context), &mut Vec::new());
    }

    /// Deletes a batch of keys from a slot whose stripe is locked, and propagates the deletion.
    /// Returns false if the slot was empty.
    fn drop_some_keys(&mut self, slot: Slot) -> bool {
        const KEYS_MAX: usize = 100;
        let mut parts = (0..self.settings.databases).map(|database| {
            (database, scan::keys_in_slot(&self.keyspace, database, slot, KEYS_MAX))
        });
        let Some((database, keys)) = parts.find(|(_, keys)| !keys.is_empty()) else { return false };
        self.delete(database, &keys);
        true
    }

    fn take_order(&mut self, order: Order) {
        let Some(cluster) = &mut self.cluster else { return };
        cluster.orders.push_back(order);
        if !std::mem::replace(&mut cluster.is_executing_orders, true) {
            let worker = self.server.handle();
            self.server.spawn(execute_orders(worker));
        }
    }

    fn next_order(&mut self) -> Option<Order> {
        let cluster = self.cluster.as_mut()?;
        let next = cluster.orders.pop_front();
        cluster.is_executing_orders = next.is_some();
        next
    }

    /// Starts `remove`, which deletes the keys of `slots`, as a background task, so that later
    /// instructions from the cluster's control thread need not wait for it.
    fn start_removal<F>(&mut self, slots: &SlotSet, remove: impl FnOnce(WorkerHandle) -> F)
    where
        F: Future<Output = ()> + 'static,
    {
        let Some(cluster) = &mut self.cluster else { return };
        let slots = Rc::new(slots.clone());
        cluster.removals.push(Rc::clone(&slots));
        let worker = self.server.handle();
        let removal = remove(Rc::clone(&worker));
        self.server.spawn(async move {
            removal.await;
            if let Some(cluster) = &mut worker.borrow_mut().cluster {
                cluster.removals.retain(|removed| !Rc::ptr_eq(removed, &slots));
            }
        });
    }

    /// Returns whether keys are still being deleted from slots that `map` assigns to this node.
    /// Applying the map now would let new keys be deleted too.
    fn removes_from(&self, map: &SlotMap) -> bool {
        let mut removals = self.cluster.iter().flat_map(|cluster| &cluster.removals);
        removals.any(|slots| map.has_any(slots))
    }

    /// Handles a freeze of this worker for `still_ms` (a stopped process or a paused virtual
    /// machine). A primary may have been replaced meanwhile, so after a long freeze writes are
    /// paused until the control thread sends a new map.
    pub fn distrust_map_after_freeze(&mut self, still_ms: u64) {
        let Some(cluster) = &mut self.cluster else { return };
        let timeout_ms = self.config.cluster.cluster_node_timeout_ms.max(1) as u64;
        if still_ms < missed_after_ms(timeout_ms) {
            return;
        }
        cluster.is_in_doubt = true;
        self.hold_writes_in_doubt();
        self.tell_control(Control::confirm_map);
    }

    /// Pauses writes on this worker, because this node may have been replaced as primary, until a
    /// slot map allows them. If the cluster is unreachable, a map arrives that rejects them.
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

    /// Forwards a changed configuration to the cluster's control thread. Does nothing except on
    /// worker 0.
    pub fn configure_cluster(&mut self) {
        if self.server.id() == 0 {
            let config = Arc::clone(&self.config);
            self.tell_control(move |control| control.configure(&config));
        }
    }

    pub fn tell_control(&mut self, tell: impl FnOnce(&mut Control) + Send + 'static) {
        if let Some(cluster) = &self.cluster {
            let control = cluster.control.worker;
            self.send(control, Message::post(tell));
        }
    }
}

/// Executes the pending instructions from the cluster's control thread in sequence, such as
/// installing a new slot map. Runs on worker 0.
async fn execute_orders(worker: WorkerHandle) {
    loop {
        let next = worker.borrow_mut().next_order();
        let Some(order) = next else { return };
        match order {
            Order::Map(map) => {
                let number = map.number;
                let new = Arc::clone(&map);
                until(&worker, move |worker| !worker.removes_from(&new)).await;
                worker.borrow_mut().tell_replicas_of_arrived(&map);
                // Install the keys of newly assigned slots before any worker serves them.
                let arrived = worker.borrow_mut().stripes_arrived(&map);
                if !arrived.is_empty() {
                    let (locked, map) = (lock(&worker, arrived).await, Arc::clone(&map));
                    locked.on_all_workers(&worker, move |worker| worker.settle_arrived(&map)).await;
                    locked.release(&worker);
                }
                let unseen = worker.borrow().cluster.as_ref().map(|it| it.map.unseen_in(&map));
                on_all_workers(&worker, move |worker| worker.take_map(Arc::clone(&map))).await;
                let tracks = worker.borrow().keyspace.tracking.is_on();
                if let Some(slots) = unseen.filter(|slots| tracks && !slots.is_empty()) {
                    worker.borrow_mut().server.spawn(invalidate_slots(Rc::clone(&worker), slots));
                }
                worker.borrow_mut().tell_control(move |control| control.map_in_force(number));
            }
            Order::Follow { host, port } => {
                follow(&worker, host, port, false).await;
                worker.borrow_mut().tell_control(Control::follows);
            }
            Order::BecomePrimary => {
                let was_replica = worker.borrow().shared.replication.is_replica();
                become_primary(&worker).await;
                if was_replica {
                    // Slot migrations from or to the former primary may have left keys in other
                    // nodes' slots.
                    worker.borrow_mut().forget_moves_at_primary();
                    report_slots_with_keys(&worker).await;
                }
            }
            Order::PauseWrites { for_ms } => {
                let until_ms = ringfort_net::clock::monotonic_us() / 1000 + for_ms;
                let start = move |worker: &mut Worker| {
                    pause::start(worker, PauseBy::Failover, until_ms, PauseMode::Write);
                };
                on_all_workers(&worker, start).await;
                writes_settled(&worker).await;
                let offset = worker.borrow().shared.replication.log.end();
                worker.borrow_mut().tell_control(move |control| control.writes_paused(offset));
            }
            Order::ResumeWrites => {
                on_all_workers(&worker, |worker| pause::end(worker, PauseBy::Failover)).await;
            }
            Order::DropKeys(slots) => remove_lost(&worker, slots),
            Order::DropAllKeys => {
                become_primary(&worker).await;
                worker.borrow_mut().forget_moves_at_primary();
                forget_data(&worker).await;
            }
            Order::CopySlots { name, slots, host, port } => {
                let export = Export::new(worker.borrow().server.workers());
                on_all_workers(&worker, move |worker| {
                    worker.begin_export(name, Arc::clone(&export))
                })
                .await;
                let giving = give(Rc::clone(&worker), name, slots, host, port);
                worker.borrow_mut().server.spawn(giving);
            }
            Order::EndCopy(name) => {
                on_all_workers(&worker, move |worker| worker.end_export(name)).await;
                worker.borrow_mut().announce_export_cancelled(name);
            }
            Order::DropReceived(name) => {
                let slots = worker.borrow_mut().slots_arriving(name);
                worker.borrow_mut().start_removal(&slots, |worker| drop_received(worker, name));
            }
        }
    }
}

/// Tells the cluster's control thread which slots have keys on this node, so that it can decide
/// what to do with keys in slots that this node does not own.
pub async fn report_slots_with_keys(worker: &WorkerHandle) {
    if worker.borrow().cluster.is_none() {
        return;
    }
    let locked = lock_all(worker).await;
    let filled = locked.on_all_workers(worker, Worker::slots_with_keys).await;
    locked.release(worker);
    let slots: SlotSet = filled.into_iter().flatten().collect();
    worker.borrow_mut().tell_control(move |control| control.keys_found(&slots));
}

pub fn parse_slot(text: &[u8]) -> Result<Slot, Error> {
    let slot = number::parse_integer(text).and_then(|slot| Slot::new(u16::try_from(slot).ok()?));
    slot.ok_or(Error::new("ERR Invalid or out of range slot"))
}

/// Starts deleting, in the background, this node's keys in `slots`, which another node now owns.
/// Stops if this node becomes a replica, because its primary then decides what is deleted.
fn remove_lost(worker: &WorkerHandle, slots: SlotSet) {
    let removed = slots.clone();
    worker.borrow_mut().start_removal(&removed, |worker| async move {
        // Keys loaded from a file have not been hidden by any map change.
        let hidden = slots.clone();
        on_all_workers(&worker, move |worker| worker.hide_slots(&hidden)).await;
        // Wait for the load to finish. Deletions are not logged during it, so the AOF would restore
        // the keys.
        until(&worker, |worker| {
            !worker.is_data_partial() || worker.shared.replication.is_replica()
        })
        .await;
        drop_keys_while(&worker, &slots, |worker| !worker.shared.replication.is_replica()).await;
        worker.borrow_mut().announce_slots_left(&slots);
        on_all_workers(&worker, move |worker| worker.show_slots(&slots)).await;
    });
}

/// Deletes the keys of `slots` in batches and propagates the deletions.
pub async fn drop_keys(worker: &WorkerHandle, slots: &SlotSet) {
    drop_keys_while(worker, slots, |_| true).await;
}

/// Returns whether `pause` stops the deletion of this node's leftover keys in slots that other
/// nodes own. Only a failover pause does, because the DELs would go past the offset promised to the
/// replica. Some other pauses end only with a map that itself waits for the deletion.
pub fn stops_key_removal(pause: &Pause) -> bool {
    pause.is_by(PauseBy::Failover)
}

async fn drop_keys_while(worker: &WorkerHandle, slots: &SlotSet, goes_on: fn(&Worker) -> bool) {
    for slot in slots.iter() {
        let stripe = NumberSet::of(slot.stripe());
        let drop_some = |worker: &mut Worker| goes_on(worker) && worker.drop_some_keys(slot);
        while write_with(worker, stripe, stops_key_removal, drop_some).await {
            next_iteration().await;
        }
    }
}
