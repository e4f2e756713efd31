//! Groups: plain Redis nodes behind proxies share 1,024 slots. Slots can move between groups
//! (resharding) while clients use them through any number of proxies.
//!
//! There is no external coordination store. Each group holds a slot table, which the Lua scripts in
//! `scripts` read and write. A proxy holds a lease at each group that it sends commands to. While
//! the lease is valid, the proxy knows the group's table. This makes moves safe:
//!
//! - Before keys move, their slot is closed at the source. Every proxy with a lease confirms that
//!   it sends no more commands for the slot and that none are in flight. If a proxy is silent, its
//!   lease must expire first.
//! - A lease limits when commands are sent, not when they arrive. So before keys move, the node
//!   also closes the connections of proxies without a lease, and those that a proxy has abandoned
//!   (`given_up`).
//! - While keys move, a proxy first migrates a command's keys and then sends the command to the
//!   target.
//! - A move can be reversed while its keys move. The slots close at both groups, as above, and then
//!   move in the opposite direction. The target's record decides between settling and reversing.
//! - Every step is a compare-and-swap on the slot's epoch, so any proxy may take a step, and may
//!   repeat it.
//!
//! [`Machine`] is the state machine of one proxy. Its inputs are replies, failures and the time.
//! [`Machine::poll_action`] returns the actions to carry out, in order. `link` manages leases,
//! `moves` moves slots, `requests` holds operator requests, and `map` is the workers' routing
//! table. One thread owns the machine. It has no sockets, clock or randomness.
//!
//! # Requirements on the caller
//!
//! - A connection for client commands starts with CLIENT SETNAME [`Machine::connection_name`] and
//!   CLIENT ID. It may carry commands once both have been answered.
//! - Call [`RouteMap::route`] immediately before writing each command, including after a MIGRATE
//!   and on a retry.
//! - A command is in flight until it is answered or the node closes the connection. If the caller
//!   closes a connection with commands in flight, it must call [`Machine::given_up`] before it
//!   reports `drained` or a failure.
//! - If MIGRATE fails with BUSYKEY, the key was already moved. Delete the stale copy with
//!   [`Machine::removal`], then repeat the MIGRATE.
//! - If the keys of a read cannot be moved, send the read to the source, followed by EXISTS. Its
//!   reply is valid if all keys still exist, because no command writes a key before it has left the
//!   source.
//!
//! # Limitations
//!
//! - MIGRATE moves keys of database 0 only, and blocks both nodes. If it times out and its RESTORE
//!   arrives much later, a key that clients have since deleted reappears. This applies to any
//!   cluster that moves keys with MIGRATE.
//! - Nodes measure leases by their own clocks. If a clock jumps ahead by seconds while a proxy is
//!   frozen and slots are closing, the lease expires too early.
//! - A failover loses writes that had not been replicated. The slot table survives, because the
//!   proxies write it again.
//! - If every group loses the table while no proxy is running, it is rebuilt from the keys
//!   (`census`). Those do not tell whether a slot was moving, or in which direction.

mod action;
mod census;
mod link;
mod map;
mod moves;
mod record;
mod requests;
pub mod scripts;
#[cfg(test)]
mod simulation;
mod slot;
mod view;

use std::collections::{BTreeMap, BTreeSet};

pub use action::{Action, Call};
use action::{CallPurpose, GroupsOutput};
use census::Census;
use link::GroupLink;
pub use map::{Route, RouteMap, UnroutableReason};
use moves::Mover;
use record::RecordTable;
pub use record::{Epoch, Group, Location, MoveStage, SlotRecord};
pub use requests::MoveError;
use requests::MoveRequest;
use ringfort_resp::Value;
pub use slot::{SLOTS, Slot};

/// The duration of a proxy's lease at a backend group, which is how long a slot move waits for a
/// silent proxy. All proxies must use the same value.
pub const LEASE_MS: u64 = 5000;
/// The clock drift between a proxy and a node that is tolerated during one lease.
const MARGIN_MS: u64 = 250;
/// The interval at which the proxy renews its lease at a backend group while no slots are moving.
const CALM_MS: u64 = 1000;
/// The delay before the proxy retries a failed request to a backend group, such as a lease renewal.
const RETRY_MS: u64 = 100;

/// The startup configuration of the proxy's state machine that assigns slots to backend groups and
/// moves them.
#[derive(Clone, Debug)]
pub struct GroupsConfig {
    /// The ID of this proxy process. It must be alphanumeric and never reused.
    pub id: String,
    /// All of the proxy's backend groups (each a primary with its replicas), including those
    /// without slots.
    pub groups: Vec<Group>,
    /// The configured assignment of slots to backend groups, used only if the groups store no slot
    /// table yet.
    pub home: BTreeMap<Slot, Group>,
}

#[derive(Default)]
pub struct Machine {
    id: String,
    home: BTreeMap<Slot, Group>,
    census: Census,
    now_ms: u64,
    /// The newest ownership record of each slot, merged from the slot tables of all backend groups.
    /// It never regresses, even if a group does.
    table: RecordTable,
    /// The source group, target group and stage of each slot move that the proxy knows of.
    moves: BTreeSet<(Group, Group, MoveStage)>,
    links: BTreeMap<Group, GroupLink>,
    /// The slot moves that this proxy drives, keyed by source backend group.
    movers: BTreeMap<Group, Mover>,
    move_requests: BTreeMap<Slot, MoveRequest>,
    /// The earliest time at which operators' pending slot move requests are written to the backend
    /// groups again.
    move_requests_due_ms: u64,
    /// The highest epoch (version number) that this proxy has written in a slot ownership record.
    epoch: Epoch,
    out: GroupsOutput,
    map: RouteMap,
    is_table_new: bool,
    is_map_old: bool,
    #[cfg(test)]
    fault: Option<InjectedBug>,
}

/// Deliberately injected bugs that the simulation must detect.
#[cfg(test)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InjectedBug {
    LeaseFromReply,
    AcknowledgesUndrained,
    WaitsForNobody,
    EndsNoConnections,
    ForgetsGivenUp,
    LeavesTargetsUnclean,
}

impl Machine {
    pub fn new(now_ms: u64, config: GroupsConfig) -> Machine {
        let links = config.groups.iter().map(|group| (*group, GroupLink::default()));
        Machine {
            id: config.id,
            home: config.home,
            now_ms,
            links: links.collect(),
            is_table_new: true,
            is_map_old: true,
            ..Machine::default()
        }
    }

    /// Returns the CLIENT SETNAME name, which contains this proxy's ID, for its backend connections
    /// that carry client commands.
    pub fn connection_name(&self) -> String {
        format!("{}{}", moves::NAME_PREFIX, self.id)
    }

    pub fn poll_action(&mut self) -> Option<Action> {
        self.out.actions.pop_front()
    }

    /// Returns the time at which [`Machine::tick`] should next be called.
    pub fn next_timeout_ms(&self) -> u64 {
        let links = self.links.values().map(GroupLink::due_ms);
        let movers = self.movers.values().map(Mover::due_ms);
        let move_requests =
            if self.move_requests.is_empty() { u64::MAX } else { self.move_requests_due_ms };
        links.chain(movers).fold(move_requests, u64::min).max(self.now_ms + 1)
    }

    pub fn tick(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        self.proceed();
    }

    pub fn handle_reply(&mut self, now_ms: u64, call: Call, reply: &Value) {
        self.handle(now_ms, call, Some(reply));
    }

    /// Reports that `call`, a request from the proxy to a backend group, has failed and will never
    /// get a reply.
    pub fn handle_failure(&mut self, now_ms: u64, call: Call) {
        self.handle(now_ms, call, None);
    }

    /// Tells the resharding state machine that all proxy workers route by the map with this serial
    /// or a later one, and that no command is in flight for a slot that the map closes for a move.
    /// Commands that are blocked at a node (BLPOP) must be ended first, preferably with CLIENT
    /// UNBLOCK.
    pub fn drained(&mut self, now_ms: u64, serial: u64) {
        self.now_ms = now_ms;
        self.links.values_mut().for_each(|link| link.put_in_force(serial));
        self.proceed();
    }

    /// Reports that the proxy closed a connection to a backend group while commands were in flight,
    /// so that the state machine kills it at the group. `client` is the connection's CLIENT ID.
    pub fn given_up(&mut self, now_ms: u64, group: Group, client: i64) {
        self.now_ms = now_ms;
        self.note_given_up(group, client);
        self.proceed();
    }

    /// Builds the command that deletes the stale copy of `key` at the source of a
    /// [`Route::Through`], after MIGRATE found the key already at the target. The command does
    /// nothing if the move has ended. Returns `None` if the slot is no longer known to be moving
    /// from `from` to `to`.
    pub fn removal(&self, key: &[u8], from: Group, to: Group) -> Option<Vec<Vec<u8>>> {
        let record = self.table.get(Slot::of(key))?;
        let is_moving = record.place == Location::Between { stage: MoveStage::Moving, from, to };
        is_moving.then(|| scripts::remove(LEASE_MS, &[(key.to_vec(), record.epoch)]))
    }

    /// Queues requests that write the slot table back to every backend group and release this
    /// proxy's leases at shutdown, so that no slot move has to wait for them to expire. Call it
    /// only when no command is in flight, then carry out the queued actions.
    pub fn leave(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        self.out.actions.clear();
        // A group may have lost the map since the last renewal, and this may be the last proxy.
        let records =
            self.table.iter().map(|(slot, record)| (slot, scripts::Expected::Older, record));
        let restore = scripts::change(LEASE_MS, &records.collect::<Vec<_>>());
        for (group, link) in &self.links {
            self.out.ask(*group, restore.clone(), CallPurpose::Tell(*group));
            let command =
                scripts::lease(LEASE_MS, &self.id, 0, &link.known, scripts::LeaseRole::Gone);
            self.out.ask(*group, command, CallPurpose::Tell(*group));
        }
        self.links.clear();
    }

    fn handle(&mut self, now_ms: u64, call: Call, reply: Option<&Value>) {
        self.now_ms = now_ms;
        let Some(purpose) = self.out.calls.remove(&call) else { return };
        let is_done = reply.is_some_and(|reply| !reply.is_error());
        match purpose {
            CallPurpose::Lease { group, sent_ms, in_force } => {
                self.handle_lease(group, sent_ms, in_force, reply);
            }
            CallPurpose::Tell(group) => self.handle_told(group, is_done),
            // An error reply ("no such client") also counts as success.
            CallPurpose::Kill { group, client } => {
                self.handle_killed(group, client, reply.is_some())
            }
            CallPurpose::Census(group) => {
                self.census.handle_reply(now_ms, group, reply, &mut self.out);
            }
            CallPurpose::MoveRequest(group) => self.handle_move_request_reply(group, reply),
            CallPurpose::Step(from) | CallPurpose::Carry { from, .. } => {
                self.handle_step(from, call, reply);
            }
        }
        self.proceed();
    }

    /// Advances the proxy's resharding state machine as far as possible: drives slot moves,
    /// publishes the routing map and renews leases.
    fn proceed(&mut self) {
        self.initialize_empty_groups();
        self.write_move_requests();
        self.advance_moves();
        self.publish();
        self.renew();
    }

    fn publish(&mut self) {
        if self.is_table_new {
            self.note_moves();
            let unclaimed = if self.links.values().all(GroupLink::is_heard) {
                UnroutableReason::Unclaimed
            } else {
                UnroutableReason::NotYetKnown
            };
            self.map.set_routes(&self.table, unclaimed, |group| self.links.contains_key(&group));
            let paces: Vec<_> =
                self.links.keys().map(|group| (*group, self.pace_ms(*group))).collect();
            for (group, pace_ms) in paces {
                self.links.entry(group).or_default().hurry(pace_ms);
            }
        } else if !self.is_map_old {
            return;
        }
        self.is_table_new = false;
        self.is_map_old = false;
        for (group, link) in &self.links {
            self.map.set_lease(*group, link.until_ms);
        }
        self.out.actions.push_back(Action::InstallMap(self.map.clone()));
        #[cfg(test)]
        if self.fault == Some(InjectedBug::AcknowledgesUndrained) {
            let serial = self.map.serial;
            self.links.values_mut().for_each(|link| link.put_in_force(serial));
        }
    }
}

/// Formats an error or unexpected reply from a backend group as text for operators.
fn refusal(reply: &Value) -> String {
    match reply.bytes() {
        Some(text) => String::from_utf8_lossy(text).into_owned(),
        None => "an invalid reply".to_owned(),
    }
}
