//! CLUSTER subcommands that the control worker answers.

use std::sync::{Arc, Weak};

use ringfort_cluster::machine::{self, Action, Reply as Answer};
use ringfort_cluster::slots::SlotSet;
use ringfort_cluster::view::{self, Client, View, write_links};
use ringfort_commands::table;
use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::error::Error;
use ringfort_resp::{Protocol, Reply};
use ringfort_server::Handle;

use super::{Control, Data};

/// The key counts that some CLUSTER subcommands need.
#[derive(Clone, Copy, Debug)]
pub struct KeyCounts {
    pub in_all: usize,
    /// The number of keys in the slot that a CLUSTER subcommand names.
    pub in_slot: usize,
}

/// The reply to a CLUSTER subcommand.
pub struct ClusterReply {
    pub bytes: Vec<u8>,
    /// It ends when the cluster's state may have changed, and at the state machine's next tick.
    validity: Weak<()>,
}

impl ClusterReply {
    /// Whether a reply that describes only the cluster's state can be given again.
    pub fn is_current(&self) -> bool {
        self.validity.strong_count() > 0
    }
}

/// The longest time, in milliseconds, that a read-only subcommand waits for all workers to use the
/// slot map that its reply describes. The limit is needed because a long command may keep a worker
/// busy.
const READ_WAIT_MS_MAX: u64 = 1_000;

/// Runs a CLUSTER subcommand, and returns its reply once any change is in effect on every worker
/// and written to nodes.conf. The file is fsynced about a second later, unless the state machine
/// needs that immediately.
pub async fn answer<D: Data>(
    control: Handle<Control<D>>,
    args: OwnedArgs,
    protocol: Protocol,
    client: Client,
    keys: KeyCounts,
) -> Result<ClusterReply, Error> {
    let (bytes, is_read_only_subcommand) =
        control.borrow_mut().answer(&args, protocol, client, keys)?;
    let validity = Arc::downgrade(control.borrow_mut().reply_validity.get_or_insert_default());
    let limit_us = is_read_only_subcommand
        .then(|| ringfort_net::clock::monotonic_us() + READ_WAIT_MS_MAX * 1000);
    loop {
        let wait = {
            let control = &mut *control.borrow_mut();
            let (ordered, in_force) = control.maps;
            let is_written = is_read_only_subcommand || control.writing.is_done();
            let is_late = limit_us.is_some_and(|at| ringfort_net::clock::monotonic_us() >= at);
            // A map is not even ordered while an fsync holds the actions back.
            let is_held = control.actions.iter().any(|it| matches!(it, Action::SlotsChanged));
            if in_force >= ordered && !is_held && is_written || is_late {
                return Ok(ClusterReply { bytes, validity });
            }
            let (number, answer) = control.server.calls_mut().expect();
            limit_us.into_iter().for_each(|at| control.server.calls_mut().limit(number, at));
            control.settled_waiters.push(number);
            answer
        };
        wait.await;
    }
}

impl<D: Data> Control<D> {
    /// Runs a CLUSTER subcommand on the control worker. Returns the encoded reply, and whether the
    /// subcommand was read-only. `client` determines which addresses the reply gives, and `keys`
    /// has the node's key counts.
    fn answer(
        &mut self,
        args: &OwnedArgs,
        protocol: Protocol,
        client: Client,
        keys: KeyCounts,
    ) -> Result<(Vec<u8>, bool), Error> {
        let now_ms = self.now_ms();
        let args = args.args();
        let mut bytes = Vec::new();
        let mut reply = Reply::new(&mut bytes, protocol);
        let data = machine::KeyspaceInfo {
            is_empty: keys.in_all == 0,
            has_keys_in: &|_| keys.in_slot > 0,
        };
        let answer = self.machine.command(now_ms, &args, &data);
        if answer.is_some() {
            self.reply_validity = None;
        }
        let is_read_only_subcommand = answer.is_none() && !args.is(1, "saveconfig");
        match answer {
            Some(Ok(Answer::Ok)) => reply.ok(),
            Some(Ok(Answer::Status(text))) => reply.simple(&text),
            Some(Ok(Answer::Integer(number))) => reply.int(number as i64),
            Some(Err(error)) => return Err(error),
            None => self.tell(&args, client, &mut reply)?,
        }
        self.carry_out();
        Ok((bytes, is_read_only_subcommand))
    }

    /// Answers the read-only subcommands and CLUSTER SAVECONFIG.
    fn tell(&mut self, args: &Args, client: Client, reply: &mut Reply) -> Result<(), Error> {
        let view = View { client, ..self.view() };
        let name = String::from_utf8_lossy(args.at(1)).to_ascii_lowercase();
        match name.as_str() {
            "info" => view.write_info(reply, &self.traffic),
            "nodes" => view.write_nodes(reply),
            "slots" => view.write_slots(reply),
            "shards" => view.write_shards(reply),
            "replicas" | "slaves" => view.write_replicas(reply, args.at(2))?,
            "myid" => reply.text(view.state.myself().id.as_str()),
            "myshardid" => reply.text(view.state.myself().shard_id.as_str()),
            "links" => write_links(reply, &self.link_reports()),
            "getslotmigrations" => view.write_slot_moves(reply, self.machine.slot_moves()),
            "saveconfig" => {
                self.write_state(true);
                reply.ok();
            }
            // The machine rejected the number of arguments.
            _ => return Err(Error::arity(table::resolve(args)?.name)),
        }
        Ok(())
    }

    /// Returns the text of CLUSTER INFO.
    pub fn info(&self) -> String {
        view::info(self.machine.state(), &self.traffic)
    }

    /// Returns the text of CLUSTER NODES, with the nodes' TLS ports if `is_tls` is set.
    pub fn nodes(&self, is_tls: bool) -> String {
        View { client: Client { is_tls, ..Client::default() }, ..self.view() }.nodes()
    }

    /// Applies a CLUSTER command from the primary's replication stream. See
    /// [`machine::Machine::handle_replicated_command`].
    pub fn handle_replicated_command(&mut self, args: &Args) -> Result<(), Error> {
        self.with_machine(|machine, now_ms| machine.handle_replicated_command(now_ms, args))
    }

    /// Forwards a message published by a local client to the other nodes.
    pub fn publish(&mut self, channel: &[u8], message: &[u8], is_sharded: bool) {
        /// The most bytes of messages that wait for one fsync of nodes.conf.
        const HELD_BYTES_MAX: usize = 64 << 20;
        if !self.writing.holds_actions {
            self.held_message_bytes = 0;
        } else if self.held_message_bytes > HELD_BYTES_MAX {
            return self.note_dropped_message();
        } else {
            self.held_message_bytes += channel.len() + message.len() + size_of::<machine::Action>();
        }
        self.with_machine(|machine, now_ms| machine.publish(now_ms, channel, message, is_sharded));
    }

    /// Logs, at most once per minute, that a published message is dropped.
    pub fn note_dropped_message(&mut self) {
        self.traffic.published_dropped += 1;
        if self.now_ms() >= self.next_drop_warning_ms {
            self.next_drop_warning_ms = self.now_ms() + 60_000;
            ringfort_server::warning!(
                "Dropping Pub/Sub messages of the cluster bus: their queue is full"
            );
        }
    }

    /// Reports which slots have keys on this node. See [`machine::Machine::keys_found`].
    pub fn keys_found(&mut self, slots: &SlotSet) {
        // The machine also needs the offset of the data that has just been loaded.
        self.update_facts(self.now_ms());
        self.with_machine(|machine, now_ms| machine.keys_found(now_ms, slots));
    }

    /// See [`machine::Machine::handle_elected`].
    pub fn elected(&mut self, period: u64, slots: Option<&str>) {
        self.with_machine(|machine, now_ms| machine.handle_elected(now_ms, period, slots));
    }

    /// See [`machine::Machine::handle_slots_committed`].
    pub fn slots_committed(&mut self, period: u64, slots: &str) {
        self.with_machine(|machine, now_ms| machine.handle_slots_committed(now_ms, period, slots));
    }

    /// See [`machine::Machine::imports_interrupted`].
    pub fn imports_interrupted(&mut self, slots: &SlotSet) {
        self.machine.imports_interrupted(slots);
    }

    pub fn slots_drained(&mut self, slots: &SlotSet) {
        self.with_machine(|machine, now_ms| machine.slots_drained(now_ms, slots));
    }

    /// Returns a CLUSTER SETSLOT command for each migrating or importing slot, to send to replicas
    /// that do not know of it.
    pub fn open_slots(&self) -> Vec<[String; 5]> {
        let state = self.machine.state();
        let migrating = state.migrating.iter().map(|(slot, to)| (slot, "MIGRATING", to));
        let importing = state.importing.iter().map(|(slot, from)| (slot, "IMPORTING", from));
        let open = migrating.chain(importing).map(|(slot, way, other)| {
            let (slot, other) = (slot.number().to_string(), other.to_string());
            ["CLUSTER".to_owned(), "SETSLOT".to_owned(), slot, way.to_owned(), other]
        });
        open.collect()
    }

    /// Whether this node is a primary with slots, and so has a vote.
    pub fn is_voter(&self) -> bool {
        self.machine.state().myself().may_vote()
    }

    /// Tells the cluster control worker that the data workers have carried out its request to
    /// replicate from a new primary.
    pub fn follows(&mut self) {
        self.follows_ordered -= 1;
    }

    /// Records that every data worker uses the cluster slot map with this number, and wakes the
    /// CLUSTER commands that wait for that.
    pub fn map_in_force(&mut self, number: u64) {
        self.maps.1 = number;
        self.wake_settled_waiters();
    }

    /// Tells the cluster state machine that the data workers have carried out the pause `number` for
    /// a manual failover, at this replication offset. The offset of an earlier pause is outdated.
    pub fn writes_paused(&mut self, number: u64, offset: u64) {
        let is_pause = |action: &Action| matches!(action, Action::PauseWrites { .. });
        if number == self.pauses_ordered && !self.actions.iter().any(is_pause) {
            self.with_machine(|machine, now_ms| machine.writes_paused(now_ms, offset));
        }
    }

    pub(super) fn wake_settled_waiters(&mut self) {
        for number in std::mem::take(&mut self.settled_waiters) {
            self.server.calls_mut().finish(number, ());
        }
    }
}
