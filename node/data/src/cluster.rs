//! The data side of a cluster node. Every worker checks commands against the slot map
//! ([`Routing`]). Worker 0 executes the control thread's orders ([`Order`]).
//!
//! A command is checked when it runs, not when it arrives, because the map may change while the
//! command waits. If this node serves the slot, the check tests a single bit.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_cluster::machine::{DataFacts, missed_after_ms};
use ringfort_cluster::slots::SlotSet;
use ringfort_commands::table::{self, Command, Handler};
use ringfort_control::{Data, Order, SlotMap};
use ringfort_core::clients::pubsub::MESSAGE_OVERHEAD_BYTES;
use ringfort_core::clients::pubsub::SubscriptionKind;
use ringfort_core::keyspace::scan;
use ringfort_core::tracking::parts_of;
use ringfort_engine::locks::{lock, lock_all, write_with, writes_settled};
use ringfort_engine::{CommandContext, Permit};
use ringfort_links::publish::replicate_set_slot;
use ringfort_links::synchronous::driver::step;
use ringfort_links::synchronous::slots;
use ringfort_links::{Follow, become_primary, follow, forget_data};
use ringfort_migration::source::{begin_export, end_export};
use ringfort_migration::target::{announce_slots_left, complete_imports, drop_received};
use ringfort_server::holds::{self, Actions, Cause, FOREVER};

use ringfort_persistence::load::is_data_partial;
use ringfort_replication::synchronous::Slots;
use ringfort_resp::args::OwnedArgs;
use ringfort_resp::error::Error;
use ringfort_resp::slot::{Slot, slot_of};
use ringfort_server::conditions::until;
use ringfort_server::tasks::{call_on, next_iteration, on_all_workers, on_worker};
use ringfort_server::{Message, Scheduler, Service, WorkerId};
use ringfort_store::number_set::NumberSet;

use crate::commands::leave_channels;
use crate::routing::Routing;
use crate::shared::DataShared;
use crate::worker::{Client, Worker, WorkerHandle};

pub type Control = ringfort_control::Control<NodeData>;

/// Messages from the cluster bus are dropped while this many bytes wait for the workers. Pausing the
/// link instead would delay its heartbeats.
const BUS_MESSAGE_BYTES_MAX: usize = 64 << 20;

/// One worker's cluster state.
pub struct WorkerCluster {
    pub control: WorkerId<Control>,
    pub routing: Routing,
    /// Worker 0 only: pending instructions from the cluster's control thread, such as to install a
    /// slot map. `is_executing_orders` is set while one is being executed.
    orders: VecDeque<Order>,
    is_executing_orders: bool,
    /// Worker 0 only: the slots whose keys are being deleted, one set per task. A new slot map that
    /// assigns such a slot to this node is not applied until the deletion ends.
    removals: Vec<Rc<SlotSet>>,
    /// Slots of other nodes that have keys here, either because the keys are being deleted or
    /// because a replica received them before it serves the slots. They are hidden, so that no key
    /// is counted on two nodes.
    gone: SlotSet,
    pub kept_slots: Option<KeptSlots>,
}

/// A worker's last reply to CLUSTER SLOTS, which all clients ask for at once after a failover.
pub struct KeptSlots {
    pub protocol: ringfort_resp::Protocol,
    pub asker: ringfort_cluster::view::Client,
    pub reply: ringfort_control::ClusterReply,
}

/// The data node's side of the interface to the cluster's control thread. Through it, that thread
/// reads the replication state and sends instructions and pub/sub messages to the workers.
pub struct NodeData {
    shared: Arc<DataShared>,
    /// The bytes of messages that the bus has delivered since the workers' backlog became full.
    excess_message_bytes: usize,
}

impl NodeData {
    pub fn new(shared: Arc<DataShared>) -> NodeData {
        NodeData { shared, excess_message_bytes: 0 }
    }
}

impl Data for NodeData {
    fn facts(&self) -> DataFacts {
        let (shared, synchronous) = (&self.shared, self.shared.replication.synchronous());
        DataFacts {
            period: synchronous.is_member().then(|| synchronous.period()),
            needs_primary: synchronous.needs_primary(),
            offset: shared.history.log.readable_end(),
            in_step_ms: shared.replication.in_step_ms(),
            is_whole: shared.history.is_whole(),
            is_stalled: shared.replication.is_stalled(ringfort_net::clock::monotonic_us() / 1000),
        }
    }

    fn order(control: &mut Control, order: Order) {
        control.send(0, Message::post(move |worker: &mut Worker| take_order(worker, order)));
    }

    fn announce(control: &mut Control, map: &Arc<SlotMap>) {
        control.data.shared.announcements.publish(Arc::clone(map));
        // An idle worker may have blocked clients.
        for id in 0..control.server().workers() {
            control.send(id, Message::post(take_announced_map));
        }
    }

    fn deliver(control: &mut Control, channel: Vec<u8>, message: Vec<u8>, is_sharded: bool) {
        let NodeData { shared, excess_message_bytes } = &mut control.data;
        let engine = &shared.engine;
        if !engine.message_backlog.is_full() {
            *excess_message_bytes = 0;
        }
        if engine.bus_message_bytes.load(Relaxed).max(*excess_message_bytes) > BUS_MESSAGE_BYTES_MAX
        {
            return control.note_dropped_message();
        }
        let bytes = channel.len() + message.len() + MESSAGE_OVERHEAD_BYTES;
        *excess_message_bytes += bytes;
        engine.bus_message_bytes.fetch_add(bytes, Relaxed);
        let kind =
            if is_sharded { SubscriptionKind::ShardChannel } else { SubscriptionKind::Channel };
        // A channel's messages keep their order, because they pass through one worker.
        let to = slot_of(&channel).worker(control.server().workers());
        let publish = move |worker: &mut Worker| {
            worker.publish(kind, &channel, &message, false, |_| {});
            worker.shared().bus_message_bytes.fetch_sub(bytes, Relaxed);
        };
        control.send(to, Message::post(publish));
    }
}

impl WorkerCluster {
    pub fn new(control: WorkerId<Control>, map: Arc<SlotMap>) -> WorkerCluster {
        WorkerCluster {
            kept_slots: None,
            control,
            routing: Routing::new(map),
            orders: VecDeque::new(),
            is_executing_orders: false,
            removals: Vec::new(),
            gone: SlotSet::default(),
        }
    }

    pub fn map(&self) -> &Arc<SlotMap> {
        self.routing.installed()
    }
}

/// Returns whether this node or its primary owns the slot. False outside cluster mode.
pub fn holds(worker: &Worker, slot: Slot) -> bool {
    worker.node().cluster.as_ref().is_some_and(|cluster| !cluster.map().has_left(slot))
}

/// Stops this worker from serving a slot that is about to change owner, so that it gets no new
/// keys before the next slot map arrives.
pub fn close_slot(worker: &mut Worker, slot: Slot) {
    if let Some(cluster) = &mut worker.node_mut().cluster {
        cluster.routing.withhold(slot);
    }
}

pub fn set_hidden(worker: &mut Worker, slots: &SlotSet, is_hidden: bool) {
    if let Some(cluster) = &mut worker.node_mut().cluster {
        cluster.gone = match is_hidden {
            true => cluster.map().without_held(&cluster.gone.with(slots)),
            false => cluster.gone.without(slots),
        };
    }
}

/// Returns whether a key is hidden because its slot belongs to another node.
pub fn is_gone(worker: &Worker, key: &[u8]) -> bool {
    let gone = worker.node().cluster.as_ref().map(|cluster| &cluster.gone);
    gone.is_some_and(|gone| !gone.is_empty() && gone.contains(slot_of(key)))
}

/// Returns the slots whose keys [`is_gone`] hides.
pub fn gone_slots(worker: &Worker) -> SlotSet {
    worker.node().cluster.as_ref().map(|cluster| cluster.gone.clone()).unwrap_or_default()
}

/// Counts the keys of a database, excluding those in slots that belong to other nodes. All
/// stripes must be locked.
pub fn count_keys(worker: &Worker, database: usize) -> usize {
    let keys = &worker.keyspace().databases[database];
    let gone = worker.node().cluster.iter().flat_map(|cluster| cluster.gone.iter());
    keys.total_len() - gone.map(|slot| keys.slot_len(slot)).sum::<usize>()
}

/// Like [`count_keys`], but without locks. Returns `None` if an atomic unit is changing
/// keys, or some are in slots that belong to other nodes.
pub fn count_keys_unlocked(worker: &Worker, database: usize) -> Option<usize> {
    if worker.keyspace().lock_set().has_everything() {
        return Some(count_keys(worker, database));
    }
    let has_gone_slots =
        worker.node().cluster.as_ref().is_some_and(|cluster| !cluster.gone.is_empty());
    worker.keyspace().databases[database].consistent_len().filter(|_| !has_gone_slots)
}

/// Returns the non-empty slots in the stripes that this worker owns.
fn slots_with_keys(worker: &mut Worker) -> Vec<Slot> {
    let own = worker.keyspace().own;
    Slot::all()
        .filter(|slot| own.has(slot.stripe()) && worker.keyspace().slot_len(*slot) > 0)
        .collect()
}

/// Forwards a message published on this node to the other nodes over the cluster bus.
pub fn publish_on_bus(worker: &mut Worker, kind: SubscriptionKind, channel: &[u8], message: &[u8]) {
    let Some(cluster) = &worker.node().cluster else { return };
    let (control, is_sharded) = (cluster.control.worker, kind == SubscriptionKind::ShardChannel);
    let (channel, message) = (channel.to_vec(), message.to_vec());
    let bytes = channel.len() + message.len() + MESSAGE_OVERHEAD_BYTES;
    worker.shared().message_backlog.add(bytes);
    let publish = move |control: &mut Control| {
        control.publish(&channel, &message, is_sharded);
        if control.data.shared.engine.message_backlog.remove(bytes) {
            for worker in 0..control.server().workers() {
                control.send(worker, Message::post(|_: &mut Worker| ()));
            }
        }
    };
    worker.send(control, Message::post(publish));
}

/// Deletes keys regardless of slot ownership and propagates the deletion. Their stripes must be
/// locked.
pub fn delete(worker: &mut Worker, database: usize, keys: &[impl AsRef<[u8]>]) {
    let mut args = OwnedArgs::new([&b"DEL"[..]]);
    keys.iter().for_each(|key| args.push(key.as_ref()));
    let spec = table::lookup(b"del").expect("DEL is in the command table");
    let Handler::Keys(handler) = spec.handler else { unreachable!("DEL is a key command") };
    let context = CommandContext::of_node(database, worker.server().now().wall_ms);
    let command = Command { spec, args: args.args() };
    worker.run_admitted(&Permit::OF_NODE.admit(command, handler, context), &mut Vec::new());
}

/// Deletes a batch of keys from a slot whose stripe is locked, and propagates the deletion.
/// Returns their number.
fn drop_some_keys(worker: &mut Worker, slot: Slot) -> usize {
    const KEYS_MAX: usize = 100;
    let mut parts = (0..worker.settings().databases).map(|database| {
        (database, scan::keys_in_slot(worker.keyspace(), database, slot, KEYS_MAX))
    });
    let Some((database, keys)) = parts.find(|(_, keys)| !keys.is_empty()) else { return 0 };
    delete(worker, database, &keys);
    keys.len()
}

fn take_order(worker: &mut Worker, order: Order) {
    let Some(cluster) = &mut worker.node_mut().cluster else { return };
    cluster.orders.push_back(order);
    if !std::mem::replace(&mut cluster.is_executing_orders, true) {
        let handle = worker.server().handle();
        worker.server_mut().spawn(execute_orders(handle));
    }
}

fn next_order(worker: &mut Worker) -> Option<Order> {
    let cluster = worker.node_mut().cluster.as_mut()?;
    let next = cluster.orders.pop_front();
    cluster.is_executing_orders = next.is_some();
    next
}

/// Starts `remove`, which deletes the keys of `slots`, as a background task, so that later
/// instructions from the cluster's control thread need not wait for it.
fn start_removal<F>(worker: &mut Worker, slots: &SlotSet, remove: impl FnOnce(WorkerHandle) -> F)
where
    F: Future<Output = ()> + 'static,
{
    let Some(cluster) = &mut worker.node_mut().cluster else { return };
    let slots = Rc::new(slots.clone());
    cluster.removals.push(Rc::clone(&slots));
    let handle = worker.server().handle();
    let removal = remove(Rc::clone(&handle));
    worker.server_mut().spawn(async move {
        removal.await;
        if let Some(cluster) = &mut handle.borrow_mut().node_mut().cluster {
            cluster.removals.retain(|removed| !Rc::ptr_eq(removed, &slots));
        }
    });
}

/// Returns whether keys are still being deleted from slots that `map` assigns to this node.
/// Applying the map now would let new keys be deleted too. A replica deletes none. Its map must not
/// wait, because the deletion may be waiting for a failover's pause, which a later order ends.
fn removes_from(worker: &Worker, map: &SlotMap) -> bool {
    let mut removals = worker.node().cluster.iter().flat_map(|cluster| &cluster.removals);
    map.is_primary && removals.any(|slots| map.has_any(slots))
}

/// Handles a freeze of this worker for `frozen_ms` (a stopped process or a paused virtual
/// machine). A primary may have been replaced meanwhile, so after a long freeze writes are
/// paused until the control thread sends a new map.
pub fn distrust_map_after_freeze(worker: &mut Worker, frozen_ms: u64) {
    let timeout_ms = worker.node().config.cluster.cluster_node_timeout_ms.max(1) as u64;
    if worker.node().cluster.is_none() || frozen_ms < missed_after_ms(timeout_ms) {
        return;
    }
    hold_writes_in_doubt(worker);
    tell_control(worker, Control::confirm_map);
}

/// Pauses writes on this worker, because this node may have been replaced as primary, until a
/// slot map allows them. If the cluster is unreachable, a map arrives that rejects them.
fn hold_writes_in_doubt(worker: &mut Worker) {
    holds::start(worker, Cause::Doubt, FOREVER);
}

#[inline]
pub fn take_announced_map(worker: &mut Worker) {
    let node = worker.node_mut();
    if let Some(cluster) = &mut node.cluster
        && cluster.routing.has_news(&node.shared.announcements)
    {
        cluster.routing.take_news(&node.shared.announcements);
        apply_routing(worker);
    }
}

/// Applies a change of this worker's slot maps to the clients that wait.
fn apply_routing(worker: &mut Worker) {
    let Some(cluster) = &worker.node().cluster else { return };
    if cluster.routing.is_taking_over() {
        holds::start(worker, Cause::Takeover, FOREVER);
    } else {
        holds::end(worker, Cause::Takeover);
    }
    worker.redirect_waiters();
}

fn take_map(worker: &mut Worker, map: Arc<SlotMap>) {
    let node = worker.node_mut();
    let Some(cluster) = &mut node.cluster else { return };
    if let Some(slots) = &mut node.usage.slots {
        // A slot that returns to this shard starts without its earlier statistics.
        slots.reset_where(|slot| cluster.map().has_left(slot));
    }
    let lost = cluster.map().lost_to(&map).without(&map.draining());
    cluster.gone = map.without_held(&cluster.gone.with(&lost));
    cluster.routing.install(Arc::clone(&map));
    if map.holds_writes {
        hold_writes_in_doubt(worker);
    } else {
        holds::end(worker, Cause::Doubt);
    }
    apply_routing(worker);
    leave_channels(worker, |channel| map.has_left(slot_of(channel)));
}

/// Forwards a changed configuration to the cluster's control thread. Does nothing except on
/// worker 0.
pub fn configure_cluster(worker: &mut Worker) {
    // CONFIG SET replies before the control thread has taken note.
    if let Some(cluster) = &mut worker.node_mut().cluster {
        cluster.kept_slots = None;
    }
    if worker.server().id() == 0 {
        let config = Arc::clone(&worker.node().config);
        tell_control(worker, move |control| control.configure(&config));
    }
}

pub fn tell_control(worker: &mut Worker, tell: impl FnOnce(&mut Control) + Send + 'static) {
    if let Some(cluster) = &worker.node().cluster {
        let control = cluster.control.worker;
        worker.send(control, Message::post(tell));
    }
}

/// Executes the pending instructions from the cluster's control thread in sequence, such as
/// installing a new slot map. Runs on worker 0.
async fn execute_orders(worker: WorkerHandle) {
    loop {
        let next = next_order(&mut worker.borrow_mut());
        let Some(order) = next else { return report_drained_slots(&mut worker.borrow_mut()) };
        match order {
            Order::Map(map) => install_map(&worker, map).await,
            Order::Follow { host, port, changes_shard } => {
                if changes_shard {
                    log_replaced_keys(&worker).await;
                }
                let how = if changes_shard { Follow::IntoOtherShard } else { Follow::Plain };
                follow(&worker, host, port, how).await;
                tell_control(&mut worker.borrow_mut(), Control::follows);
            }
            Order::BecomePrimary => {
                // A deletion from before this node was a replica must not resume.
                let is_removing = |it: &WorkerCluster| !it.removals.is_empty();
                until(&worker, move |worker| {
                    !worker.node().shared.history.is_replica()
                        || !worker.node().cluster.as_ref().is_some_and(is_removing)
                })
                .await;
                if become_primary(&worker).await {
                    after_promotion(&worker).await;
                }
            }
            Order::PauseWrites { number, for_ms } => {
                let until_ms = ringfort_net::clock::monotonic_us() / 1000 + for_ms;
                let start = move |worker: &mut Worker| {
                    holds::start(worker, Cause::Failover, until_ms);
                };
                on_all_workers(&worker, start).await;
                // A script may outlast the failover, whose end must not wait for it.
                let report = report_paused_offset(Rc::clone(&worker), number);
                worker.borrow_mut().server_mut().spawn(report);
            }
            Order::HoldWrites => _ = on_all_workers(&worker, hold_writes_in_doubt).await,
            Order::ResumeWrites => {
                on_all_workers(&worker, |worker| holds::end(worker, Cause::Failover)).await;
            }
            Order::DropKeys(slots) => remove_lost(&worker, slots),
            Order::DropAllKeys => {
                step(&worker, |machine, _| machine.handle_leave()).await;
                become_primary(&worker).await;
                worker.borrow_mut().node_mut().migrations.forget_those_at_primary();
                forget_data(&worker).await;
            }
            Order::CopySlots { name, slots, host, port } => {
                begin_export(&worker, name, slots, host, port).await;
            }
            Order::EndCopy(name) => end_export(&worker, name).await,
            Order::KeepReceived(name) => complete_imports(&worker, |it, _| it == name).await,
            Order::DropReceived(name) => {
                let slots = worker.borrow().node().migrations.imported_slots(name);
                start_removal(&mut worker.borrow_mut(), &slots, |worker| {
                    drop_received(worker, name)
                });
            }
        }
    }
}

/// Prepares the log and the data for `map`, and then makes all workers use it.
async fn install_map(worker: &WorkerHandle, map: Arc<SlotMap>) {
    let Some(before) = worker.borrow().node().cluster.as_ref().map(|it| Arc::clone(it.map()))
    else {
        return;
    };
    let next = Arc::clone(&map);
    until(worker, move |worker| !removes_from(worker, &next)).await;
    if let Some((period, text)) = map.logged_slots.clone() {
        slots::log(worker, period, Slots(text)).await;
    }
    complete_imports(worker, |_, slots| map.owns(slots)).await;
    let next = Arc::clone(&map);
    on_all_workers(worker, move |worker| take_map(worker, Arc::clone(&next))).await;
    let unseen = before.unseen_in(&map);
    // Another node may now change a watched key, and return its slot with no trace of that. No
    // worker accepts a further WATCH in these slots, so failing the existing ones is enough.
    let left = map.without_held(&unseen);
    if !left.is_empty() {
        worker.borrow().keyspace().followers.invalidate_watches(|slot| left.contains(slot));
    }
    if let Some((period, text)) = map.logged_slots.clone() {
        slots::note_in_force(worker, period).await;
        if map.logged_slots != before.logged_slots {
            let report = report_committed_slots(Rc::clone(worker), period, text);
            worker.borrow_mut().server_mut().spawn(report);
        }
    }
    if worker.borrow().keyspace().tracking.is_on() && !unseen.is_empty() {
        let invalidation = invalidate_slots(Rc::clone(worker), unseen);
        worker.borrow_mut().server_mut().spawn(invalidation);
    }
    let number = map.number;
    tell_control(&mut worker.borrow_mut(), move |control| control.map_in_force(number));
}

async fn report_committed_slots(worker: WorkerHandle, period: u64, text: Arc<str>) {
    if slots::wait_for_commit(&worker, period, Slots(Arc::clone(&text))).await {
        let report = move |control: &mut Control| control.slots_committed(period, &text);
        tell_control(&mut worker.borrow_mut(), report);
    }
}

async fn report_paused_offset(worker: WorkerHandle, number: u64) {
    writes_settled(&worker).await;
    let offset = worker.borrow().node().shared.history.log.end();
    tell_control(&mut worker.borrow_mut(), move |control| control.writes_paused(number, offset));
}

/// Sends CLUSTER SETSLOT for each migrating or importing slot to all replicas again, because a
/// replica that has just finished a full sync does not know these states.
pub fn repeat_open_slots(worker: &mut Worker) {
    let control = worker.node().cluster.as_ref().map(|cluster| cluster.control);
    let Some(control) = control.filter(|_| !worker.node().shared.history.is_replica()) else {
        return;
    };
    let handle = worker.server().handle();
    worker.server_mut().spawn(async move {
        for words in call_on(&handle, control, |control| control.open_slots()).await {
            let args = OwnedArgs::new(words.iter().map(String::as_bytes));
            replicate_set_slot(&mut *handle.borrow_mut(), &args.args());
        }
    });
}

/// Cleans up after the slot migrations of the former primary, which may have left keys in other
/// nodes' slots.
pub async fn after_promotion(worker: &WorkerHandle) {
    let forget = |worker: &mut Worker| worker.node_mut().migrations.forget_those_at_primary();
    let unfinished = on_worker(worker, 0, forget).await;
    tell_control(&mut worker.borrow_mut(), move |control| control.imports_interrupted(&unfinished));
    report_slots_with_keys(worker).await;
}

/// Tells the cluster's control thread which slots have keys on this node, so that it can decide
/// what to do with keys in slots that this node does not own.
pub async fn report_slots_with_keys(worker: &WorkerHandle) {
    if worker.borrow().node().cluster.is_none() {
        return;
    }
    let locked = lock_all(worker).await;
    let filled = locked.on_all_workers(worker, slots_with_keys).await;
    locked.release(worker);
    let slots: SlotSet = filled.into_iter().flatten().collect();
    tell_control(&mut worker.borrow_mut(), move |control| control.keys_found(&slots));
}

/// Tells the control thread which [draining](SlotMap::draining) slots have no keys left. Runs on
/// worker 0, periodically and after the control thread's orders.
pub fn report_drained_slots(worker: &mut Worker) {
    // Other workers may still use an earlier map, and add keys under it.
    let cluster = worker.node().cluster.as_ref().filter(|it| !it.is_executing_orders);
    let Some(draining) = cluster.map(|cluster| cluster.map().draining()) else { return };
    let is_drained = |slot: &Slot| {
        let locked = worker.lock(&NumberSet::of(slot.stripe()));
        locked.is_some_and(|it| it.keyspace().slot_len(*slot) == 0 && !is_data_partial(&*it))
    };
    let drained: SlotSet = draining.iter().filter(is_drained).collect();
    if !drained.is_empty() {
        tell_control(worker, move |control| control.slots_drained(&drained));
    }
}

/// Starts deleting, in the background, this node's keys in `slots`, which another node now owns.
/// Stops if this node becomes a replica, because its primary then decides what is deleted.
fn remove_lost(worker: &WorkerHandle, slots: SlotSet) {
    let removed = slots.clone();
    start_removal(&mut worker.borrow_mut(), &removed, |worker| async move {
        // Keys loaded from a file have not been hidden by any map change.
        let hidden = slots.clone();
        on_all_workers(&worker, move |worker| set_hidden(worker, &hidden, true)).await;
        // Wait for the load to finish. Deletions are not logged during it, so the AOF would restore
        // the keys.
        until(&worker, |worker| {
            !is_data_partial(worker) || worker.node().shared.history.is_replica()
        })
        .await;
        let is_primary = |worker: &Worker| !worker.node().shared.history.is_replica();
        drop_keys_while(&worker, &slots, Actions::SLOT_CLEANUP, is_primary).await;
        announce_slots_left(&mut *worker.borrow_mut(), &slots);
        on_all_workers(&worker, move |worker| set_hidden(worker, &slots, false)).await;
    });
}

/// Deletes the keys of `slots` in batches and propagates the deletions.
pub async fn drop_keys(worker: &WorkerHandle, slots: &SlotSet) {
    drop_keys_while(worker, slots, Actions::SLOT_FLUSH, |_| true).await;
}

/// Performs CLUSTER FLUSHSLOT. It fails if a failover makes this node a synchronous replica, whose
/// data must match its log.
pub async fn flush_slot(worker: &WorkerHandle, slot: Slot) -> Result<(), Error> {
    fn may_write(worker: &Worker) -> bool {
        !worker.shared().restrictions.forbid(Actions::LOCAL_WRITE)
    }
    drop_keys_while(worker, &SlotSet::from_iter([slot]), Actions::SLOT_FLUSH, may_write).await;
    if may_write(&worker.borrow()) {
        Ok(())
    } else {
        Err(Error::new("UNCOMMITTED This node is no longer the primary. Some keys may remain"))
    }
}

/// Performs CLUSTER FLUSHSLOT as part of a transaction, which holds all stripes.
pub async fn flush_slot_inside(client: &Client, slot: Slot) -> Result<(), Error> {
    let locked = client.enter(NumberSet::of(slot.stripe())).await?;
    client.check_role(true)?;
    client.note_write();
    while client.record(&locked, |worker| drop_some_keys(worker, slot)) > 0 {
        next_iteration().await;
    }
    Ok(())
}

async fn drop_keys_while(
    worker: &WorkerHandle,
    slots: &SlotSet,
    action: Actions,
    may_delete: fn(&Worker) -> bool,
) {
    let mut deleted = 0;
    for slot in slots.iter() {
        let stripe = NumberSet::of(slot.stripe());
        let drop_some =
            |worker: &mut Worker| if may_delete(worker) { drop_some_keys(worker, slot) } else { 0 };
        while let count @ 1.. = write_with(worker, stripe, action, drop_some).await {
            deleted += count;
            next_iteration().await;
        }
    }
    if deleted > 0 {
        let ranges = slots.ranges_text(" ");
        ringfort_server::warning!("Deleted {deleted} keys of the slots {ranges}");
    }
}

/// Logs the keys of a primary that is about to follow a node of another shard.
async fn log_replaced_keys(worker: &WorkerHandle) {
    let keys: usize = on_all_workers(worker, |worker| worker.keyspace().len()).await.iter().sum();
    if keys > 0 && !worker.borrow().node().shared.history.is_replica() {
        ringfort_server::warning!(
            "This node has no slots left. A full sync will delete its {keys} keys"
        );
    }
}

/// Invalidates all tracked keys in `slots`, including keys that did not exist when read, because
/// another node may change them from now on. All workers must already have the new slot map.
async fn invalidate_slots(worker: WorkerHandle, slots: SlotSet) {
    let stripes: NumberSet = slots.iter().map(|slot| slot.stripe()).collect();
    // A transaction admitted under the previous map may still be reading.
    lock(&worker, stripes)
        .await
        .use_once(&worker, |worker| worker.keyspace_mut().tracking.flush_broadcast_trackers());
    for part in parts_of(&stripes).iter() {
        worker
            .borrow_mut()
            .keyspace_mut()
            .tracking
            .invalidate_slots(part, |slot| slots.contains(slot));
        next_iteration().await;
    }
}
