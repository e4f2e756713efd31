//! Dispatches a client's command: forwards it, answers it here, or refuses it.

use std::pin::pin;

use ringfort_commands::table::{Command, Handler, NodeCommand, OwnedCommand, SessionCommand};
use ringfort_config::{NO_SHUTDOWN, ShutdownOn};
use ringfort_process::{acl, reconfigure};
use ringfort_resp::Reply;
use ringfort_resp::args::Args;
use ringfort_resp::error::Error;
use ringfort_resp::text::number;
use ringfort_routing::support::{self, Support};
use ringfort_server::{Flow, Role, audit, commands, start_task};

use super::{
    Client, Connection, Proxy, all_keys, audience, config, group_commands, info, own_upstreams,
    scan, scatter_gather, scripts, tracking, wait,
};

impl Proxy {
    #[inline]
    pub(super) fn run(&mut self, connection: &mut Connection, command: &Command) -> Flow {
        let spec = command.spec;
        match spec.handler {
            Handler::Keys(_) | Handler::Script(_) => self.forward(connection, command),
            Handler::Session(which) => self.session(connection, which, command),
            Handler::Node(which) => self.node_command(connection, which, command),
            Handler::Container => self.reject(connection, spec, Error::arity(spec.name)),
        }
    }

    fn session(
        &mut self,
        connection: &mut Connection,
        which: SessionCommand,
        command: &Command,
    ) -> Flow {
        use SessionCommand::*;
        match which {
            Exec => return self.exec(connection, command),
            Watch => return self.watch(connection, command),
            // Later commands may use a different connection to the same node, and could overtake
            // earlier ones.
            Select | Hello | Reset if connection.pending_replies().outstanding() > 0 => {
                return Flow::Wait(ringfort_server::Wait::Remote);
            }
            Ping if connection.inbox().is_some() && command.args.len() <= 2 => {
                return self.ping_after_invalidations(connection, command);
            }
            _ => {}
        }
        self.server.clock_mut().start_timing();
        let result = match commands::run_session_command(self, connection, which, command) {
            Some(result) => result,
            None => self.own_session_command(connection, which, &command.args),
        };
        match result {
            Ok(flow) => {
                self.server.feed_monitors(connection, command);
                self.count_command(command, connection.id(), false);
                flow
            }
            Err(error) => self.fail(connection, command, error),
        }
    }

    fn ping_after_invalidations(&mut self, connection: &mut Connection, command: &Command) -> Flow {
        if connection.pending_replies().outstanding() > 0 {
            return Flow::Wait(ringfort_server::Wait::Remote);
        }
        self.server.feed_monitors(connection, command);
        self.count_command(command, connection.id(), false);
        let text = command.args.get(1).map(<[u8]>::to_vec);
        let is_subscriber = connection.session().is_subscriber_only();
        start_task(self, connection.index(), connection, move |client| async move {
            tracking::catch_up(&client).await;
            client.reply(|reply| match &text {
                _ if is_subscriber => {
                    reply.array_of([b"pong", text.as_deref().unwrap_or_default()], Reply::bulk)
                }
                Some(text) => reply.bulk(text),
                None => reply.simple("PONG"),
            })
        })
    }

    fn own_session_command(
        &mut self,
        connection: &mut Connection,
        which: SessionCommand,
        args: &Args,
    ) -> Result<Flow, Error> {
        use SessionCommand::*;
        match which {
            Multi => {
                if connection.session().in_transaction() {
                    return Err(Error::NESTED_MULTI);
                }
                connection.session_mut().transaction = Some(Box::default());
            }
            Discard => {
                if connection.session_mut().transaction.take().is_none() {
                    return Err(Error::DISCARD_WITHOUT_MULTI);
                }
                self.end_watching(connection);
            }
            Unwatch => self.end_watching(connection),
            Select => {
                connection.session_mut().database = self.database_named(&args[1])?;
                self.select_while_watching(connection);
            }
            Readonly | Readwrite | Asking => return Err(Error::NO_CLUSTER),
            _ => return Err(not_offered("replication")),
        }
        connection.reply().ok();
        Ok(Flow::Next)
    }

    /// Parses and validates the database number that a proxy client gave to SELECT. With a cluster
    /// backend, only 0 is allowed.
    fn database_named(&self, name: &[u8]) -> Result<usize, Error> {
        let database = usize::try_from(number::int32(name)?).ok();
        if self.places.has_slots() && database != Some(0) {
            return Err(Error::new(
                "ERR this proxy's backend is a cluster, which has only database 0",
            ));
        }
        let databases = self.server.settings().databases;
        database.filter(|database| *database < databases).ok_or(Error::DB_OUT_OF_RANGE)
    }

    fn node_command(
        &mut self,
        connection: &mut Connection,
        which: NodeCommand,
        command: &Command,
    ) -> Flow {
        use NodeCommand::*;
        let args = &command.args;
        if matches!(which, Publish | Spublish) {
            return self.publish(connection, command);
        }
        // Wait for earlier commands, whose effects this one may read or change.
        if connection.pending_replies().outstanding() > 0 {
            return Flow::Wait(ringfort_server::Wait::Remote);
        }
        self.server.feed_monitors(connection, command);
        self.server.clock_mut().start_timing();
        match which {
            Role => {
                let mut reply = connection.reply();
                reply.array(3);
                reply.text("master");
                reply.int(0);
                reply.array(0);
            }
            Shutdown => {
                let how = ShutdownOn::asked(args).and_then(|how| how.ok_or(NO_SHUTDOWN));
                if let Err(error) = how {
                    return self.fail(connection, command, error);
                }
                self.stop();
                return Flow::Close;
            }
            Subscribe | Psubscribe | Ssubscribe | Unsubscribe | Punsubscribe | Sunsubscribe => {
                return self.change_subscriptions(connection, which, args);
            }
            _ => {
                let index = connection.index();
                let command = OwnedCommand::from(*command);
                return start_task(self, index, connection, move |client| async move {
                    let run = pin!(run_as_task(&client, which, &command));
                    let reply = audit::run(&client, &command.get(), run).await;
                    if matches!(which, ClientKill | AclDeluser | AclLoad | AclSetuser) {
                        own_upstreams::wait_for_abandoned_pops(&client.worker).await;
                    }
                    reply.unwrap_or_else(|error| client.error(error))
                });
            }
        }
        self.count_command(command, connection.id(), false);
        Flow::Next
    }
}

async fn run_as_task(
    client: &Client,
    which: NodeCommand,
    command: &OwnedCommand,
) -> Result<Vec<u8>, Error> {
    use NodeCommand::*;
    let args = &command.args;
    if let Some(answer) = acl::run(client, which, args).await {
        return answer;
    }
    if which == ClientTracking && args.args().is(2, "on") {
        tracking::prepare(client).await?;
    }
    match (which, support::of(command.spec)) {
        (_, Support::Refused) => Err(not_offered(command.spec.name)),
        (ClientUnblock, _) => own_upstreams::unblock_client(client, args).await,
        (ConfigGet, _) => config::get(client, args).await,
        (ConfigSet, _) => config::set(client, args).await,
        (ConfigResetstat | ConfigRewrite, _) => reconfigure::run(client, which, args).await,
        (Search(which), _) => super::search::run(client, which, args).await,
        (LabelQuery, _) => super::search::find_series(client, args).await,
        (Keys, _) => all_keys::keys(client, &args.args().iter().collect::<Vec<_>>()).await,
        (Dbsize, _) => all_keys::dbsize(client).await,
        (Randomkey, _) => all_keys::random_key(client).await,
        (Scan, _) => scan::run(client, &args.args()).await,
        (Script, _) => scripts::run(client, command).await,
        (Wait, _) => wait::run(client, &args.args()).await,
        (PubsubNumsub | PubsubShardnumsub, _) => audience::count(client, which, &args.args()).await,
        (_, Support::AllBackends) => scatter_gather::run(client, which, command).await,
        (Info, _) => {
            let text = info::text(client, args).await;
            Ok(client.reply(|reply| reply.verbatim("txt", &text)))
        }
        (Cluster | Clusterscan, _) => Err(Error::NO_CLUSTER),
        (ProxyKeep | ProxyMove | ProxyRebalance | ProxySlots, _) => {
            group_commands::run(client, which, args).await
        }
        _ => commands::run(client, which, args)
            .await
            .unwrap_or_else(|| Err(not_offered(command.spec.name))),
    }
}

/// Returns the error that says that the command named `what` is not available through a proxy.
pub fn not_offered(what: &str) -> Error {
    let name = what.replace('|', " ");
    Error::text(format!(
        "ERR '{name}' is not available through a proxy: send it to the node directly"
    ))
}
