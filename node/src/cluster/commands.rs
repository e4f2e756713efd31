//! CLUSTER subcommands that the control core answers.

use ringfort_cluster::machine::{self, Reply as Answer};
use ringfort_cluster::slots::SlotSet;
use ringfort_cluster::view::{self, Client, View, write_links};
use ringfort_core::command_table;
use ringfort_core::error::Error;
use ringfort_core::resp::args::{Args, OwnedArgs};
use ringfort_core::resp::{Protocol, Reply};
use ringfort_server::Handle;

use super::{Control, Data};

/// How many keys there are, which some commands want to know.
#[derive(Clone, Copy, Debug)]
pub struct Keys {
    pub in_all: usize,
    /// In the slot that the command names.
    pub in_slot: usize,
}

/// A reply to a subcommand that only reads waits until the cores use the map that it describes, but no longer than this, in
/// milliseconds: a long command may keep a core busy.
const LOOK_MS: u64 = 1_000;

/// Replies when a change is in force on every core, and written to nodes.conf. The file is synced about a second later,
/// unless the state machine needs that at once.
pub async fn answer<D: Data>(
    control: Handle<Control<D>>,
    args: OwnedArgs,
    protocol: Protocol,
    client: Client,
    keys: Keys,
) -> Result<Vec<u8>, Error> {
    let (bytes, only_looks) = control.borrow_mut().answer(&args, protocol, client, keys)?;
    let limit_us = only_looks.then(|| ringfort_net::clock::monotonic_us() + LOOK_MS * 1000);
    loop {
        let wait = {
            let control = &mut *control.borrow_mut();
            let (ordered, in_force) = control.maps;
            let is_written = only_looks || control.writing.is_done();
            let is_late = limit_us.is_some_and(|at| ringfort_net::clock::monotonic_us() >= at);
            if in_force >= ordered && is_written || is_late {
                return Ok(bytes);
            }
            let (number, answer) = control.server.calls.expect();
            limit_us.into_iter().for_each(|at| control.server.calls.limit(number, at));
            control.settled_waiters.push(number);
            answer
        };
        wait.await;
    }
}

impl<D: Data> Control<D> {
    /// Returns the reply, and whether the command has only looked.
    fn answer(
        &mut self,
        args: &OwnedArgs,
        protocol: Protocol,
        client: Client,
        keys: Keys,
    ) -> Result<(Vec<u8>, bool), Error> {
        let now_ms = self.now_ms();
        let args = args.args();
        let mut bytes = Vec::new();
        let mut reply = Reply::new(&mut bytes, protocol);
        let data = machine::Data { is_empty: keys.in_all == 0, has_keys_in: &|_| keys.in_slot > 0 };
        let answer = self.machine.command(now_ms, &args, &data);
        let only_looks = answer.is_none() && !args.is(1, "saveconfig");
        match answer {
            Some(Ok(Answer::Ok)) => reply.ok(),
            Some(Ok(Answer::Status(text))) => reply.simple(&text),
            Some(Ok(Answer::Integer(number))) => reply.int(number as i64),
            Some(Err(error)) => return Err(error),
            None => self.tell(&args, client, &mut reply)?,
        }
        self.carry_out();
        Ok((bytes, only_looks))
    }

    /// The commands that only look.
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
            // The machine did not know what to do with so many arguments.
            _ => return Err(Error::arity(command_table::resolve(args)?.name)),
        }
        Ok(())
    }

    /// The text of CLUSTER INFO.
    pub fn info(&self) -> String {
        view::info(self.machine.state(), &self.traffic)
    }

    /// The text of CLUSTER NODES.
    pub fn nodes(&self, is_tls: bool) -> String {
        View { client: Client { is_tls, ..Client::default() }, ..self.view() }.nodes()
    }

    /// See [`machine::Machine::hear_streamed`].
    pub fn hear_streamed(&mut self, args: &Args) -> Result<(), Error> {
        let now_ms = self.now_ms();
        let heard = self.machine.hear_streamed(now_ms, args);
        self.carry_out();
        heard
    }

    /// A client of this node has published a message.
    pub fn publish(&mut self, channel: &[u8], message: &[u8], is_sharded: bool) {
        let now_ms = self.now_ms();
        self.machine.publish(now_ms, channel, message, is_sharded);
        self.carry_out();
    }

    /// See [`machine::Machine::keys_found`].
    pub fn keys_found(&mut self, slots: &SlotSet) {
        let now_ms = self.now_ms();
        self.machine.keys_found(now_ms, slots);
        self.carry_out();
    }

    /// CLUSTER SETSLOT for each slot that is open for resharding, for replicas that have not heard of it.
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

    /// Whether the cluster counts this node's vote.
    pub fn is_voter(&self) -> bool {
        self.machine.state().myself().may_vote()
    }

    /// The data follow the primary that they were told to.
    pub fn follows(&mut self) {
        self.follows_ordered -= 1;
    }

    /// Every core that holds data has this map.
    pub fn map_in_force(&mut self, number: u64) {
        self.maps.1 = number;
        self.wake_settled_waiters();
    }

    /// Writes stand still at this offset.
    pub fn writes_paused(&mut self, offset: u64) {
        let now_ms = self.now_ms();
        self.machine.writes_paused(now_ms, offset);
        self.carry_out();
    }

    pub(super) fn wake_settled_waiters(&mut self) {
        for number in std::mem::take(&mut self.settled_waiters) {
            self.server.calls.finish(number, Box::new(()));
        }
    }
}
