//! SUBSCRIBE, PUBLISH and related commands, when they involve other workers.

use std::iter;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_commands::table::{NodeCommand, Spec, lookup};
use ringfort_core::clients::pubsub::{Subscriber, SubscriptionKind};
use ringfort_engine::pubsub::{by_home, home_of, homes_of, published_kind};
use ringfort_net::Ticks;
use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::error::Error;
use ringfort_resp::text::glob::{self, Case};
use ringfort_server::conditions::until_on;
use ringfort_server::lookahead::{self, Following};
use ringfort_server::subscribe::{self, Change};
use ringfort_server::tasks::{on_all_workers, on_worker};
use ringfort_server::{ConnectionId, Scheduler};

use crate::cluster::publish_on_bus;
use crate::worker::{Client, Connection, Worker, WorkerHandle};

pub async fn run(client: Client, which: NodeCommand, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    use NodeCommand::*;
    let shard_channels = match which {
        Ssubscribe => args.args().from(1),
        Spublish => args.args().from(1).first(1),
        _ => args.args().first(0),
    };
    client.worker.borrow().check_channels(shard_channels.iter(), client.caller)?;
    Ok(match which {
        Subscribe => change(client, SubscriptionKind::Channel, Change::Join, args).await,
        Psubscribe => change(client, SubscriptionKind::Pattern, Change::Join, args).await,
        Ssubscribe => change(client, SubscriptionKind::ShardChannel, Change::Join, args).await,
        Unsubscribe => change(client, SubscriptionKind::Channel, Change::Leave, args).await,
        Punsubscribe => change(client, SubscriptionKind::Pattern, Change::Leave, args).await,
        Sunsubscribe => change(client, SubscriptionKind::ShardChannel, Change::Leave, args).await,
        Publish | Spublish => publish(client, which, args).await,
        PubsubChannels => channels(client, SubscriptionKind::Channel, args).await?,
        PubsubShardchannels => channels(client, SubscriptionKind::ShardChannel, args).await?,
        PubsubNumsub => listeners(client, SubscriptionKind::Channel, args).await,
        PubsubShardnumsub => listeners(client, SubscriptionKind::ShardChannel, args).await,
        PubsubNumpat => {
            let patterns = client.worker.borrow().pubsub().figures().patterns;
            client.reply(|reply| reply.int(patterns as i64))
        }
        _ => unreachable!("not a pub/sub command"),
    })
}

/// Handles SUBSCRIBE, UNSUBSCRIBE and their variants. The confirmation is sent once every worker
/// that routes those channels has registered the change. Messages that arrive meanwhile are
/// delivered after it. Returns the confirmation inside a transaction; otherwise writes it directly
/// and returns nothing.
async fn change(
    client: Client,
    kind: SubscriptionKind,
    change: Change,
    args: &OwnedArgs,
) -> Vec<u8> {
    let started = client.with_connection(|worker, connection| {
        connection.hold_future_pushes();
        let subscriber = connection.subscriber();
        let given = args.args().from(1).iter();
        let names = subscribe::names(&worker.pubsub().subscribers, subscriber, kind, given);
        let (confirmation, changed) = register(worker, connection, kind, change, &names);
        (subscriber, confirmation, by_home(kind, changed, worker.server().workers()))
    });
    // The client may have disconnected.
    let Some((subscriber, confirmation, homes)) = started else {
        return Vec::new();
    };
    let told = homes
        .into_iter()
        .map(|(home, names)| tell_home(&client.worker, home, subscriber, kind, change, names));
    ringfort_server::tasks::join_all(told).await;
    if client.inside {
        return confirmation;
    }
    // Confirmations behave like pushes: CLIENT REPLY OFF does not suppress them.
    client.with_connection(|_, connection| {
        connection.reply_buffer().extend_from_slice(&confirmation);
        connection.release_pushes();
    });
    Vec::new()
}

/// Unsubscribes this worker's clients from the shard channels for whose name `is_gone` returns
/// true, because this node no longer serves their slots.
pub fn leave_channels(worker: &mut Worker, is_gone: impl Fn(&[u8]) -> bool) {
    const KIND: SubscriptionKind = SubscriptionKind::ShardChannel;
    let listening = |(_, connection): &(ConnectionId, &Connection)| {
        connection.session().shard_subscriptions > 0
    };
    let indexes: Vec<ConnectionId> =
        worker.server().connections().iter().filter(listening).map(|(index, _)| index).collect();
    for index in indexes {
        let Some(mut connection) = worker.server_mut().take_connection(index) else { continue };
        let subscriber = connection.subscriber();
        let names = worker.pubsub().subscribers.names_of(subscriber, KIND);
        let gone: Vec<Box<[u8]>> =
            names.iter().filter(|name| is_gone(name)).map(|name| (**name).into()).collect();
        if !gone.is_empty() {
            let (confirmation, changed) =
                register(worker, &mut connection, KIND, Change::Leave, &gone);
            connection.push_buffer().extend_from_slice(&confirmation);
            worker.server_mut().mark_dirty(index, &mut connection);
            for (home, names) in by_home(KIND, changed, worker.server().workers()) {
                let handle = worker.server().handle();
                worker.server_mut().spawn(async move {
                    tell_home(&handle, home, subscriber, KIND, Change::Leave, names).await;
                });
            }
        }
        worker.server_mut().put_connection(index, connection);
    }
}

/// Subscribes the connection to the channels or patterns in `names`, or unsubscribes it, on this
/// worker. Returns the encoded confirmations and the names whose subscription actually changed.
fn register(
    worker: &mut Worker,
    connection: &mut Connection,
    kind: SubscriptionKind,
    change: Change,
    names: &[Box<[u8]>],
) -> (Vec<u8>, Vec<Box<[u8]>>) {
    let (workers, before) = (worker.server().workers(), connection.session().subscriptions);
    let homes = |name: &[u8]| homes_of(kind, name, workers);
    let subscribers = &mut worker.pubsub_mut().subscribers;
    let registered = subscribe::register(subscribers, connection, kind, change, names, homes);
    let now = connection.session().subscriptions;
    worker.shared().subscriptions.fetch_add(now.wrapping_sub(before), Relaxed);
    registered
}

/// Registers a subscription change with worker `home`, which routes the messages for these channels
/// or patterns. Returns once this worker has processed the acknowledgement.
async fn tell_home(
    worker: &WorkerHandle,
    home: usize,
    subscriber: Subscriber,
    kind: SubscriptionKind,
    change: Change,
    names: Arc<Vec<Box<[u8]>>>,
) {
    let answer = {
        let mut worker = worker.borrow_mut();
        let (number, answer) = worker.server_mut().calls_mut().expect();
        let from = worker.server().id();
        worker.post(home, move |worker| {
            for name in names.iter() {
                let is_copy = kind == SubscriptionKind::Channel
                    && home_of(name, worker.server().workers()) != home;
                match change {
                    Change::Join => worker.pubsub_mut().directory.add(kind, name, from, is_copy),
                    Change::Leave => worker.pubsub_mut().directory.remove(kind, name, from),
                }
            }
            // Apply this in the message handler, not when the task resumes: the very next message
            // may be a publication from the home worker.
            worker.post(from, move |worker| {
                let (workers, subscribers) =
                    (worker.server().workers(), &mut worker.pubsub_mut().subscribers);
                for name in names.iter() {
                    match change {
                        Change::Join => subscribers.hear(subscriber, kind, name, home),
                        Change::Leave => {
                            let homes = homes_of(kind, name, workers);
                            subscribers.ack_unsubscribe(subscriber, kind, name, home, homes);
                        }
                    }
                }
                worker.server_mut().calls_mut().finish(number, ());
            });
        });
        answer
    };
    answer.await;
}

/// Handles PUBLISH or SPUBLISH inside a transaction, or when another worker routes the channel's
/// messages. Also runs those that directly follow it and go to the same worker. Returns the encoded
/// numbers of receivers.
async fn publish(client: Client, which: NodeCommand, args: &OwnedArgs) -> Vec<u8> {
    let (kind, inside, started) = (published_kind(which), client.inside, Ticks::now());
    let spec = lookup::resolve(&args.args()).expect("the command is running");
    let home = home_of(args.args().at(1), client.worker.borrow().server().workers());
    let mut following = Arc::new(following_publishes(&client, spec, kind, args.args().at(1)));
    let receivers = loop {
        let (first, following_there) = (args.clone(), Arc::clone(&following));
        let publish_all = move |worker: &mut Worker| {
            let is_backlogged = worker.is_publishing_backlogged();
            let commands = iter::once(&first).chain(&following_there.commands).map(OwnedArgs::args);
            let publish = |args: Args| match inside {
                false => worker.publish_command(kind, &args),
                true => {
                    publish_on_bus(worker, kind, &args[1], &args[2]);
                    worker.publish(kind, &args[1], &args[2])
                }
            };
            (!is_backlogged).then(|| commands.map(publish).collect::<Vec<_>>())
        };
        if let Some(receivers) = on_worker(&client.worker, home, publish_all).await {
            break receivers;
        }
        // After a wait, the later commands must be checked again.
        following = Arc::default();
        until_on(&client.worker, home, |it| !it.is_publishing_backlogged()).await;
    };
    if inside && client.worker.borrow().node().cluster.is_none() {
        client.add_propagated(&args.args());
    }
    client.with_connection(|_, connection| following.consume(connection));
    let ns = Ticks::now().since_ns(started);
    for _ in &following.commands {
        client.worker.borrow_mut().server_mut().count(spec, ns, false);
    }
    client.reply(|reply| receivers.iter().for_each(|count| reply.int(*count as i64)))
}

/// Returns the PUBLISH or SPUBLISH commands that follow one to `channel` in the client's pipeline
/// and go to the same worker.
fn following_publishes(
    client: &Client,
    spec: &'static Spec,
    kind: SubscriptionKind,
    channel: &[u8],
) -> Following {
    if client.inside {
        return Following::default();
    }
    let find = |worker: &mut Worker, connection: &mut Connection| {
        let home = |channel: &[u8]| home_of(channel, worker.server().workers());
        // Another shard channel may belong to another node.
        let joins = |args: &Args| {
            args.at(1) == channel
                || kind == SubscriptionKind::Channel && home(args.at(1)) == home(channel)
        };
        lookahead::following(worker, connection, spec, joins)
    };
    client.with_connection(find).unwrap_or_default()
}

/// Handles PUBSUB CHANNELS and SHARDCHANNELS: collects the active channels that match the optional
/// pattern from all workers.
async fn channels(
    client: Client,
    kind: SubscriptionKind,
    args: &OwnedArgs,
) -> Result<Vec<u8>, Error> {
    if args.args().len() > 3 {
        return Err(Error::subcommand_arity("PUBSUB", args.args().at(1)));
    }
    let pattern: Option<Box<[u8]>> = args.args().get(2).map(Into::into);
    let parts = on_all_workers(&client.worker, move |worker| {
        let names = worker.pubsub().directory.names(kind);
        let wanted = names.filter(|name| {
            let matches = |pattern: &[u8]| glob::matches(pattern, name, Case::Sensitive);
            pattern.as_deref().is_none_or(matches)
        });
        wanted.map(Into::into).collect::<Vec<Box<[u8]>>>()
    })
    .await;
    Ok(client.reply(|reply| {
        reply.array(parts.iter().map(Vec::len).sum());
        parts.iter().flatten().for_each(|name| reply.bulk(name));
    }))
}

/// Handles PUBSUB NUMSUB and SHARDNUMSUB: replies with each given channel and its number of
/// subscribers on all workers.
async fn listeners(client: Client, kind: SubscriptionKind, args: &OwnedArgs) -> Vec<u8> {
    let names = Arc::new(args.clone());
    let counts = on_all_workers(&client.worker, move |worker| {
        let names = names.args().from(2);
        names.iter().map(|name| worker.pubsub().directory.listeners(kind, name)).collect::<Vec<_>>()
    })
    .await;
    client.reply(|reply| {
        let names = args.args().from(2);
        reply.array(names.len() * 2);
        for (at, name) in names.iter().enumerate() {
            reply.bulk(name);
            reply.int(counts.iter().map(|counts| counts[at]).sum::<usize>() as i64);
        }
    })
}
