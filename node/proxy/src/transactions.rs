//! MULTI, EXEC and WATCH.
//!
//! The proxy queues a transaction's commands. At EXEC it writes MULTI, the commands and EXEC
//! together to a shared upstream, so that no other client's command can come between them. Only
//! WATCH needs an exclusive upstream (see `own_upstreams`).

use ringfort_commands::table::{Command, Handler, NodeCommand, OwnedCommand, SessionCommand, Spec};
use ringfort_resp::args::Args;
use ringfort_resp::encode::write_command;
use ringfort_resp::error::Error;
use ringfort_server::access::CallSite;
use ringfort_server::outgoing::encoded;
use ringfort_server::session::{ReplyMode, Transaction};
use ringfort_server::{Flow, Role, Wait};

use super::forward::{KeySpread, extra_of, writes};
use super::own_upstreams::null_array;
use super::routing::KeyPartition;
use super::upstream::{Exclusivity, Extra, PendingCommand};
use super::{Connection, Proxy};

impl Proxy {
    /// Whether a command is allowed in a transaction, because one node's own reply is the right one.
    fn is_queued(&self, spec: &Spec) -> bool {
        use NodeCommand::*;
        use SessionCommand::{Echo, Ping, Time, Unwatch};
        let is_alone = || self.places.nodes().len() == 1;
        match spec.handler {
            Handler::Keys(_) | Handler::Script(_) | Handler::Node(Publish | Spublish) => true,
            Handler::Session(which) => matches!(which, Ping | Echo | Time | Unwatch),
            Handler::Node(Flushdb | Flushall | Script | Function) => is_alone(),
            // A group also has the proxies' own keys.
            Handler::Node(Dbsize | Keys | Randomkey | Swapdb) => {
                self.shared.connection_name.is_none() && is_alone()
            }
            Handler::Node(_) | Handler::Container => false,
        }
    }

    /// Queues a command for EXEC, or rejects it if it cannot be part of a proxied transaction.
    pub(super) fn queue_command(&mut self, connection: &mut Connection, command: &Command) -> Flow {
        let spec = command.spec;
        if !self.is_queued(spec) {
            let name = spec.name.replace('|', " ");
            let text = format!("ERR '{name}' cannot be part of a transaction through a proxy");
            return self.reject(connection, spec, Error::text(text));
        }
        let transaction =
            connection.session_mut().transaction.as_mut().expect("checked by the caller");
        transaction.push((*command).into());
        if connection.session().reply_mode == ReplyMode::On {
            connection.reply_buffer().extend_from_slice(b"+QUEUED\r\n");
        }
        Flow::Next
    }

    /// Returns the slot or server of all keys in a transaction, or `None` if it has no keys. Fails
    /// with CROSSSLOT if they differ.
    fn partition_of_transaction(
        &self,
        transaction: &Transaction,
    ) -> Result<Option<KeyPartition>, Error> {
        let mut common: Option<(KeyPartition, Args)> = None;
        for command in transaction.queued.iter().map(OwnedCommand::get) {
            let args = command.args;
            let spread = match command.spec.handler {
                Handler::Node(NodeCommand::Spublish) if self.places.has_slots() => {
                    KeySpread::One(self.places.place_of(args.at(1)))
                }
                _ => self.spread(&command),
            };
            match (spread, common) {
                (KeySpread::Several(one, other), _) => {
                    return Err(self.cross_slot(&args, [one, other]));
                }
                (KeySpread::One(place), None) => common = Some((place, args)),
                (KeySpread::One(place), Some((known, first))) => {
                    let Some(place) = self.join(known, place) else {
                        let name = |args: Args| String::from_utf8_lossy(args.at(0)).into_owned();
                        return Err(self.keys_apart(&format!(
                            "The keys of '{}' and of '{}' in this transaction don't hash to the same slot",
                            name(first),
                            name(args)
                        )));
                    };
                    common = Some((place, first));
                }
                (KeySpread::NoKeys, _) => {}
            }
        }
        Ok(common.map(|(place, _)| place))
    }

    pub(super) fn exec(&mut self, connection: &mut Connection, command: &Command) -> Flow {
        let spec = command.spec;
        if connection.session().transaction.is_none() {
            return self.fail(connection, command, Error::EXEC_WITHOUT_MULTI);
        }
        let watching = self.watching_upstream(connection.index());
        if self.must_wait(connection, command)
            || watching.is_some() && connection.pending_replies().outstanding() > 0
        {
            return Flow::Wait(Wait::Remote);
        }
        let transaction = connection.session_mut().transaction.take().expect("checked above");
        if transaction.failed {
            self.end_watching(connection);
            return self.reject(connection, spec, Error::EXEC_ABORT);
        }
        // Permissions may have changed since the commands were queued. The proxy cannot insert its
        // own error into the node's reply, so it aborts the whole transaction.
        let allowed = transaction.queued.iter().try_for_each(|queued| {
            self.server.enforce_permissions(connection, &queued.get(), CallSite::Exec)
        });
        let place = match allowed.and_then(|()| self.partition_of_transaction(&transaction)) {
            Ok(place) => place,
            Err(error) => {
                self.end_watching(connection);
                return self.abort(connection, spec, error);
            }
        };
        let node = place.and_then(|place| self.node_of(place, false));
        let upstream = match watching {
            Some((upstream, holds, watched)) => {
                let is_there = place.is_none() || node == Some(self.upstream(upstream).kind.node);
                if holds
                    && place.is_some_and(|place| self.join(place, watched).is_none())
                    && !is_there
                {
                    self.end_watching(connection);
                    let text =
                        "The watched keys and the transaction's keys don't hash to the same slot";
                    return self.abort(connection, spec, self.keys_apart(text));
                }
                if !holds || !is_there {
                    // The node that now has the keys was not watching them.
                    self.end_watching(connection);
                    let null = null_array(connection.session().protocol);
                    connection.reply_buffer().extend_from_slice(null);
                    return Flow::Next;
                }
                Some(upstream)
            }
            None => None,
        };
        let mut commands = b"*1\r\n$5\r\nMULTI\r\n".to_vec();
        let mut extra = Extra::Nothing;
        for queued in transaction.queued.iter().map(OwnedCommand::get) {
            if extra == Extra::Nothing {
                extra = extra_of(&queued);
            }
            if connection.session().caller.tracker.is_some() {
                self.track(connection, &queued);
            }
            write_command(&mut commands, queued.args.iter());
            self.server.feed_monitors(connection, &queued);
        }
        commands.extend_from_slice(b"*1\r\n$4\r\nEXEC\r\n");
        let before = transaction.queued.len() as u32 + 1;
        let alone = if upstream.is_some() { Exclusivity::Exec } else { Exclusivity::No };
        let is_write = transaction.queued.iter().any(|queued| writes(&queued.get()));
        let waiting = PendingCommand { before, alone, extra, is_write, ..self.owe(connection) };
        let place = place.unwrap_or_else(|| self.places.any());
        match upstream {
            Some(upstream) => self.submit(upstream, &commands, waiting),
            None => {
                let kind = self.upstream_kind(connection, 0, false);
                self.submit_shared(kind, place, commands, waiting)
            }
        }
        self.server.feed_monitors(connection, command);
        self.count_command(command, connection.id(), false);
        Flow::Next
    }

    fn abort(&mut self, connection: &mut Connection, spec: &'static Spec, error: Error) -> Flow {
        self.reject(connection, spec, Error::exec_abort(&error.0))
    }

    /// Forwards WATCH on a backend connection that the client has to itself until it stops
    /// watching. Rejects it inside MULTI, or if the watched keys would span slots or servers.
    pub(super) fn watch(&mut self, connection: &mut Connection, command: &Command) -> Flow {
        let index = connection.index();
        let Command { spec, args } = command;
        if connection.session().in_transaction() {
            return self.fail(connection, command, Error::WATCH_INSIDE_MULTI);
        }
        // Keep WATCH in order at the node with the client's commands on shared upstreams.
        if connection.pending_replies().outstanding() > 0 {
            return Flow::Wait(Wait::Remote);
        }
        let place = match self.spread(command) {
            KeySpread::One(place) => place,
            KeySpread::NoKeys => self.places.any(),
            KeySpread::Several(one, other) => {
                return self.reject(connection, spec, self.cross_slot(args, [one, other]));
            }
        };
        if self
            .watching_upstream(index)
            .is_some_and(|(.., watched)| self.join(watched, place).is_none())
        {
            let text = "The client already watches keys in a different slot";
            return self.reject(connection, spec, self.keys_apart(text));
        }
        let node = self.node_of(place, false);
        let kind = self.upstream_kind(connection, node.unwrap_or(0), false);
        let upstream = self.own_upstream(index, kind);
        self.begin_watching(index, place);
        let waiting = PendingCommand { alone: Exclusivity::Watch, ..self.owe(connection) };
        if node.is_some() {
            self.submit_args(upstream, args, waiting);
        } else {
            self.retry_unroutable(kind, encoded(args.iter()), waiting, place);
        }
        self.count_command(command, connection.id(), false);
        Flow::Taken(Wait::Remote)
    }
}
