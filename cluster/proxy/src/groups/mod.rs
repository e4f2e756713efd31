//! Groups: plain Redis nodes behind proxies share 1,024 slots. Slots move between groups (resharding) while clients use them
//! through any number of proxies.
//!
//! There is no store but the nodes. Each group has a table of slots, which the Lua scripts in `scripts` read and write. A
//! proxy holds a lease at each group whose nodes it sends commands to. While a lease lasts, the proxy knows the group's
//! table. That makes moves safe:
//!
//! - Before keys move, their slot is closed at the source. Every proxy with a lease confirms that it sends no more commands
//!   for the slot, and that those it has sent are answered. If a proxy is silent, its lease has to expire first.
//! - A lease limits when commands are sent, not when they arrive. So before keys move, the node ends the connections of
//!   proxies without a lease, and those that a proxy has given up (`given_up`).
//! - While keys move, a proxy moves the keys of a command first, and then sends the command to the target.
//! - A move can be reversed while its keys move. The slots close at both groups, as above, and then
//!   move in the opposite direction. The target's record decides between settling and reversing.
//! - Every step compares the slot's epoch with the one that it knows. So any proxy may take a step, and take it twice.
//!
//! [`Machine`] is the state machine of one proxy. Inputs are replies, failures and the clock. [`Machine::poll_action`] gives
//! what to do, in order. `link` has the leases, `moves` moves slots, `wishes` has what operators ask for, and `map` is the
//! routing table of the cores. One thread owns the machine. Absent: sockets, clocks, randomness.
//!
//! # What the caller must do
//!
//! - A connection for clients' commands begins with CLIENT SETNAME [`Machine::connection_name`] and CLIENT ID. It may carry
//!   commands when both are answered.
//! - Call [`Map::route`] right before each command is written, also after a MIGRATE and for a retry.
//! - A command is under way until it is answered, or until the node has closed the connection. If the caller closes a
//!   connection with commands under way, it calls [`Machine::given_up`] before it reports `drained` or a failure.
//! - If MIGRATE fails with BUSYKEY, the key was moved before. [`Machine::removal`] deletes what is left of it.
//!   Repeat the MIGRATE afterwards.
//! - If the keys of a read cannot be moved, send the read to the source, followed by EXISTS. Its
//!   reply is valid if all keys still exist: no command writes a key before it has left the source.
//!
//! # Limits
//!
//! - MIGRATE moves keys of database 0, and blocks both nodes. If it times out and its RESTORE arrives much later, a key that
//!   clients have deleted since is back. That holds for any cluster that moves keys by MIGRATE.
//! - Nodes measure leases by their own clocks. If a clock is set ahead by seconds, just when a proxy is frozen and slots
//!   close, the lease ends too early.
//! - A failover loses writes that replicas did not have yet. The table of slots is not lost: the proxies write it again.
//! - If every group loses the table while no proxy runs, the configured slots apply again, with a
//!   warning.

mod action;
mod link;
mod map;
mod moves;
mod record;
pub mod scripts;
#[cfg(test)]
mod simulation;
mod slot;
mod view;
mod wishes;

use std::collections::{BTreeMap, BTreeSet};

use ringfort_core::resp::Value;

pub use action::{Action, Call};
pub use map::{Map, Reason, Route};
pub use record::{Epoch, Group, Location, Record, Stage};
pub use slot::{SLOTS, Slot};
pub use wishes::Refusal;

use action::{Out, Purpose};
use link::Link;
use moves::Mover;
use record::Table;
use wishes::Wish;

/// How long a group counts on a proxy that is silent. All proxies have to agree on it.
pub const LEASE_MS: u64 = 5000;
/// The clocks of a proxy and a node may drift apart by so much while a lease lasts.
const MARGIN_MS: u64 = 250;
/// How often a lease is renewed while nothing happens.
const CALM_MS: u64 = 1000;
/// After a failure.
const RETRY_MS: u64 = 100;

/// What a proxy is told when it starts.
#[derive(Clone, Debug)]
pub struct Config {
    /// Its name until it ends: of letters and digits, and never used before.
    pub id: String,
    /// All groups, also those without slots.
    pub groups: Vec<Group>,
    /// Where slots are if the groups have nothing stored yet. What is stored wins.
    pub home: BTreeMap<Slot, Group>,
}

pub struct Machine {
    id: String,
    home: BTreeMap<Slot, Group>,
    now_ms: u64,
    /// What all groups say together, the newest of each slot. It never goes back, even if a group does.
    table: Table,
    /// Source, target and stage of the moves in it.
    moves: BTreeSet<(Group, Group, Stage)>,
    links: BTreeMap<Group, Link>,
    /// By the group that slots move away from.
    movers: BTreeMap<Group, Mover>,
    wishes: BTreeMap<Slot, Wish>,
    /// No wish is written before this.
    wishes_ms: u64,
    /// The greatest one that this proxy has written.
    epoch: Epoch,
    out: Out,
    map: Map,
    is_table_new: bool,
    is_map_old: bool,
    #[cfg(test)]
    fault: Option<Fault>,
}

/// Mistakes that the simulation must find.
#[cfg(test)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    LeaseFromReply,
    AcknowledgesUndrained,
    WaitsForNobody,
    EndsNoConnections,
    ForgetsGivenUp,
    LeavesTargetsUnclean,
}

impl Machine {
    pub fn new(now_ms: u64, config: Config) -> Machine {
        let links = config.groups.iter().map(|group| (*group, Link::default()));
        Machine {
            id: config.id,
            home: config.home,
            now_ms,
            table: Table::default(),
            moves: BTreeSet::new(),
            links: links.collect(),
            movers: BTreeMap::new(),
            wishes: BTreeMap::new(),
            wishes_ms: 0,
            epoch: Epoch::default(),
            out: Out::default(),
            map: Map::new(),
            is_table_new: true,
            is_map_old: true,
            #[cfg(test)]
            fault: None,
        }
    }

    /// What connections that carry clients' commands are called at the nodes.
    pub fn connection_name(&self) -> String {
        format!("{}{}", moves::NAME_PREFIX, self.id)
    }

    pub fn poll_action(&mut self) -> Option<Action> {
        self.out.actions.pop_front()
    }

    /// When [`Machine::tick`] is due.
    pub fn next_timeout_ms(&self) -> u64 {
        let links = self.links.values().map(Link::due_ms);
        let movers = self.movers.values().map(Mover::due_ms);
        let wishes = if self.wishes.is_empty() { u64::MAX } else { self.wishes_ms };
        links.chain(movers).fold(wishes, u64::min).max(self.now_ms + 1)
    }

    pub fn tick(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        self.go_on();
    }

    pub fn handle_reply(&mut self, now_ms: u64, call: Call, reply: &Value) {
        self.handle(now_ms, call, Some(reply));
    }

    /// There is no reply, and will be none.
    pub fn handle_failure(&mut self, now_ms: u64, call: Call) {
        self.handle(now_ms, call, None);
    }

    /// All cores route by the map with this serial or a later one, and no command is under way for a slot that this map
    /// closes. Commands that wait for keys at a node (BLPOP) have to be ended for that, best by CLIENT UNBLOCK.
    pub fn drained(&mut self, now_ms: u64, serial: u64) {
        self.now_ms = now_ms;
        self.links.values_mut().for_each(|link| link.put_in_force(serial));
        self.go_on();
    }

    /// The shell has closed a connection to the group while commands were under way there. `client`: what CLIENT ID has said.
    pub fn given_up(&mut self, now_ms: u64, group: Group, client: i64) {
        self.now_ms = now_ms;
        self.note_given_up(group, client);
        self.go_on();
    }

    /// The command for the group `from` of a [`Route::Through`] that removes what is left there of a key, after MIGRATE has found
    /// the key at its target. It does nothing if the slot's move has ended. `None`: this is no longer known to be so.
    pub fn removal(&self, key: &[u8], from: Group, to: Group) -> Option<Vec<Vec<u8>>> {
        let record = self.table.get(Slot::of(key))?;
        let is_moving = record.place == Location::Between { stage: Stage::Moving, from, to };
        is_moving.then(|| scripts::remove(LEASE_MS, &[(key.to_vec(), record.epoch)]))
    }

    /// Gives the leases back, so that no move waits for them. For a proxy that ends, when no command is under way any more: all
    /// that is left to do are the actions that there are now.
    pub fn leave(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        self.out.actions.clear();
        // A group may have lost the map since the last renewal, and this may be the last proxy.
        let records = self.table.iter().map(|(slot, it)| (slot, scripts::Expected::Older, it));
        let restore = scripts::change(LEASE_MS, &records.collect::<Vec<_>>());
        for (group, link) in &self.links {
            self.out.ask(*group, restore.clone(), Purpose::Tell(*group));
            let command = scripts::lease(LEASE_MS, &self.id, 0, &link.known, scripts::Part::Gone);
            self.out.ask(*group, command, Purpose::Tell(*group));
        }
        self.links.clear();
    }

    fn handle(&mut self, now_ms: u64, call: Call, reply: Option<&Value>) {
        self.now_ms = now_ms;
        let Some(purpose) = self.out.calls.remove(&call) else { return };
        let is_done = reply.is_some_and(|reply| !reply.is_error());
        match purpose {
            Purpose::Lease { group, sent_ms, in_force } => {
                self.handle_lease(group, sent_ms, in_force, reply);
            }
            Purpose::Tell(group) => self.handle_told(group, is_done),
            // That there is no such client is an error too.
            Purpose::Kill { group, client } => self.handle_killed(group, client, reply.is_some()),
            Purpose::Wish(group) => self.handle_wish(group, reply),
            Purpose::Step(from) | Purpose::Carry { from, .. } => {
                self.handle_step(from, call, reply);
            }
        }
        self.go_on();
    }

    /// Does all that follows from what is known by now.
    fn go_on(&mut self) {
        self.fill_bare_groups();
        self.write_wishes();
        self.move_slots_on();
        self.publish();
        self.renew();
    }

    fn publish(&mut self) {
        if self.is_table_new {
            self.note_moves();
            let unclaimed = if self.links.values().all(Link::is_heard) {
                Reason::Unclaimed
            } else {
                Reason::NotYetKnown
            };
            self.map.set_ways(&self.table, unclaimed, |group| self.links.contains_key(&group));
            let paces: Vec<_> =
                self.links.keys().map(|group| (*group, self.pace_ms(*group))).collect();
            for (group, pace_ms) in paces {
                self.links.entry(group).or_default().hurry(pace_ms);
            }
        } else if !self.is_map_old {
            return;
        }
        (self.is_table_new, self.is_map_old) = (false, false);
        for (group, link) in &self.links {
            self.map.set_lease(*group, link.until_ms);
        }
        self.out.actions.push_back(Action::PutInForce(self.map.clone()));
        #[cfg(test)]
        if self.fault == Some(Fault::AcknowledgesUndrained) {
            let serial = self.map.serial;
            self.links.values_mut().for_each(|link| link.put_in_force(serial));
        }
    }
}

/// What a group has said in place of what was asked for, in words.
fn refusal(reply: &Value) -> String {
    match reply.bytes() {
        Some(text) => String::from_utf8_lossy(text).into_owned(),
        None => "an answer that makes no sense".to_owned(),
    }
}
