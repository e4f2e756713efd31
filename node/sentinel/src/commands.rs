//! Runs the commands of a sentinel's clients.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_cluster::sentinel::{CHANNEL, CommandEnv};
use ringfort_commands::table::{Command, Handler, NodeCommand, OwnedCommand};
use ringfort_config::{NO_SHUTDOWN, ShutdownOn};
use ringfort_core::clients::pubsub::SubscriptionKind;
use ringfort_resp::Reply;
use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::error::{CommandResult, Error};
use ringfort_server::conditions::until;
use ringfort_server::subscribe::{self, Change};
use ringfort_server::{Client, Connection, Flow, Role, audit, commands, start_task};

use super::{Sentinel, actions, info};

/// The RESP encoding of the OK reply.
const OK: &[u8] = b"+OK\r\n";

/// Whether `path`, which may be relative to `directory`, is an executable file.
pub fn is_executable(directory: &Path, path: &[u8]) -> bool {
    std::fs::metadata(directory.join(OsStr::from_bytes(path)))
        .is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}

/// Runs a CLIENT or ACL command on a sentinel, with the implementation that it shares with data
/// nodes and proxies.
async fn run_on_clients(
    client: Client<Sentinel>,
    which: NodeCommand,
    command: OwnedCommand,
) -> Vec<u8> {
    let run = async {
        let answer = match ringfort_process::acl::run(&client, which, &command.args).await {
            None => commands::run(&client, which, &command.args).await,
            answer => answer,
        };
        answer.expect("a sentinel command")
    };
    let result = audit::run(&client, &command.get(), pin!(run)).await;
    result.unwrap_or_else(|error| client.error(error))
}

/// Runs SENTINEL MONITOR after resolving its host name.
async fn run_looked_up(client: Client<Sentinel>, host: String, args: OwnedArgs) -> Vec<u8> {
    actions::look_up(&client.worker, host).await;
    let (reply, version) = {
        let mut sentinel = client.worker.borrow_mut();
        let mut reply = Vec::new();
        let result =
            sentinel.ask_machine(&args.args(), &mut Reply::new(&mut reply, client.protocol));
        if let Err(error) = result {
            drop(sentinel);
            return client.error(error);
        }
        (reply, sentinel.saving.wanted)
    };
    when_saved(client, version, reply, true).await
}

/// Waits until the sentinel has written `version` of its configuration file, then returns the
/// client's `reply`. If the write fails and `must_be` is set, an OK reply becomes an error.
async fn when_saved(
    client: Client<Sentinel>,
    version: u64,
    reply: Vec<u8>,
    must_be: bool,
) -> Vec<u8> {
    until(&client.worker, move |sentinel| sentinel.saving.ended >= version).await;
    let has_failed = client.worker.borrow().saving.succeeded < version;
    if has_failed && must_be && reply == OK {
        return client.error(Error::new("ERR Failed to save config file. Check server logs."));
    }
    reply
}

impl Sentinel {
    pub(super) fn run(&mut self, connection: &mut Connection<Sentinel>, command: &Command) -> Flow {
        self.server.clock_mut().start_timing();
        let result = match command.spec.handler {
            Handler::Session(which) => {
                match commands::run_session_command(self, connection, which, command) {
                    Some(result) => result,
                    None => unreachable!("not a sentinel command"),
                }
            }
            Handler::Container => Err(Error::arity(command.spec.name)),
            Handler::Keys(_) | Handler::Script(_) => unreachable!("a sentinel has no keys"),
            Handler::Node(which @ (NodeCommand::Sentinel | NodeCommand::SentinelFailover)) => {
                let result = self.sentinel(connection, which, &command.args);
                result.inspect(|_| audit::record(connection, command))
            }
            Handler::Node(which) => self.node_command(connection, which, command),
        };
        match result {
            Ok(flow) => {
                self.count_command(command, connection.id(), false);
                flow
            }
            Err(error) => self.fail(connection, command, error),
        }
    }

    fn ask_machine(&mut self, args: &Args, reply: &mut Reply) -> CommandResult {
        let now_ms = self.now_ms();
        let world = CommandEnv { is_executable: &|path| is_executable(Path::new("."), path) };
        let result = self.machine.command(now_ms, args, reply, &world);
        self.collect();
        result
    }

    fn sentinel(
        &mut self,
        connection: &mut Connection<Sentinel>,
        which: NodeCommand,
        args: &Args,
    ) -> Result<Flow, Error> {
        let index = connection.index();
        if let Some(host) = self.machine.host_to_look_up(args) {
            let (host, args) = (host.to_owned(), OwnedArgs::from(*args));
            return Ok(start_task(self, index, connection, |client| {
                run_looked_up(client, host, args)
            }));
        }
        let before = self.saving.wanted;
        let mut reply = Vec::new();
        self.ask_machine(args, &mut Reply::new(&mut reply, connection.session().protocol))?;
        let version = self.saving.wanted;
        if version == before {
            connection.reply_buffer().extend_from_slice(&reply);
            return Ok(Flow::Next);
        }
        // A failover proceeds even if its state cannot be saved.
        let must_be = which != NodeCommand::SentinelFailover;
        Ok(start_task(self, index, connection, |client| {
            when_saved(client, version, reply, must_be)
        }))
    }

    fn node_command(
        &mut self,
        connection: &mut Connection<Sentinel>,
        which: NodeCommand,
        command: &Command,
    ) -> Result<Flow, Error> {
        use NodeCommand::*;
        let args = &command.args;
        match which {
            Info => {
                let text = info::text(self, args);
                connection.reply().verbatim("txt", &text);
            }
            Role => {
                let names: Vec<&[u8]> = self.machine.primaries().collect();
                let mut reply = connection.reply();
                reply.array(2);
                reply.text("sentinel");
                reply.array(names.len());
                names.into_iter().for_each(|name| reply.bulk(name));
            }
            Subscribe => self.change(connection, SubscriptionKind::Channel, Change::Join, args),
            Psubscribe => self.change(connection, SubscriptionKind::Pattern, Change::Join, args),
            Unsubscribe => self.change(connection, SubscriptionKind::Channel, Change::Leave, args),
            Punsubscribe => self.change(connection, SubscriptionKind::Pattern, Change::Leave, args),
            Publish => {
                if &args[1] != CHANNEL.as_bytes() {
                    return Err(Error::new(
                        "ERR Only HELLO messages are accepted by Sentinel instances.",
                    ));
                }
                self.machine.handle_hello(self.now_ms(), &args[2]);
                connection.reply().int(1);
            }
            Shutdown => {
                ShutdownOn::asked(args)?.ok_or(NO_SHUTDOWN)?;
                self.stop();
                return Ok(Flow::Close);
            }
            _ => {
                let command = OwnedCommand::from(*command);
                return Ok(start_task(self, connection.index(), connection, |client| {
                    run_on_clients(client, which, command)
                }));
            }
        }
        Ok(Flow::Next)
    }

    /// Runs SUBSCRIBE, UNSUBSCRIBE, or one of their pattern variants for a sentinel's client.
    fn change(
        &mut self,
        connection: &mut Connection<Sentinel>,
        kind: SubscriptionKind,
        change: Change,
        args: &Args,
    ) {
        let (subscriber, given) = (connection.subscriber(), args.from(1).iter());
        let names = subscribe::names(&self.subscribers, subscriber, kind, given);

        let subscribers = &mut self.subscribers;
        let (confirmation, changed) =
            subscribe::register(subscribers, connection, kind, change, &names);
        if change == Change::Leave {
            changed.iter().for_each(|name| subscribers.stop_delivery(subscriber, kind, name));
        }
        connection.reply_buffer().extend_from_slice(&confirmation);
    }

    pub(super) fn stop(&mut self) {
        ringfort_server::warning!("Shutting down");
        self.server.shared().shutting_down.store(true, Relaxed);
        self.server.stop();
    }
}
