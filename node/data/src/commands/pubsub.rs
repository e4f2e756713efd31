//! SUBSCRIBE, UNSUBSCRIBE and their variants, and PUBSUB.

use ringfort_commands::table::NodeCommand;
use ringfort_core::clients::pubsub::{Subscriber, SubscriptionKind, Version};
use ringfort_engine::pubsub::until_sent;
use ringfort_resp::Reply;
use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::error::Error;
use ringfort_resp::text::glob::{self, Case};
use ringfort_server::ConnectionId;
use ringfort_server::subscribe::{self, Change};

use crate::worker::{Client, Connection, Worker};

/// The channels or patterns whose subscription has changed, each with the version of its change.
type Changed = Vec<(Box<[u8]>, Version)>;

pub async fn run(client: Client, which: NodeCommand, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    use NodeCommand::*;
    let args = &args.args();
    if which == Ssubscribe {
        client.worker.borrow().check_channels(args.from(1).iter(), client.caller)?;
    }
    Ok(match which {
        Subscribe => change(client, SubscriptionKind::Channel, Change::Join, args).await,
        Psubscribe => change(client, SubscriptionKind::Pattern, Change::Join, args).await,
        Ssubscribe => change(client, SubscriptionKind::ShardChannel, Change::Join, args).await,
        Unsubscribe => change(client, SubscriptionKind::Channel, Change::Leave, args).await,
        Punsubscribe => change(client, SubscriptionKind::Pattern, Change::Leave, args).await,
        Sunsubscribe => change(client, SubscriptionKind::ShardChannel, Change::Leave, args).await,
        PubsubChannels => channels(&client, SubscriptionKind::Channel, args)?,
        PubsubShardchannels => channels(&client, SubscriptionKind::ShardChannel, args)?,
        PubsubNumsub => listeners(&client, SubscriptionKind::Channel, args),
        PubsubShardnumsub => listeners(&client, SubscriptionKind::ShardChannel, args),
        PubsubNumpat => {
            let patterns = client.worker.borrow().pubsub_figures().patterns;
            client.reply(|reply| reply.int(patterns as i64))
        }
        _ => unreachable!("not a pub/sub command"),
    })
}

/// Handles SUBSCRIBE, UNSUBSCRIBE and their variants. The confirmation follows all messages that were
/// published before the change, and precedes the others. Returns the confirmation inside a
/// transaction; otherwise writes it directly and returns nothing.
async fn change(
    client: Client,
    kind: SubscriptionKind,
    change: Change,
    args: &Args<'_>,
) -> Vec<u8> {
    let started = client.with_connection(|worker, connection| {
        if change == Change::Join {
            connection.hold_future_pushes();
        }
        let subscriber = connection.subscriber();
        let given = args.from(1).iter();
        let names = subscribe::names(&worker.pubsub().subscribers, subscriber, kind, given);
        (subscriber, register(worker, connection, kind, change, &names))
    });
    // The client may have disconnected.
    let Some((subscriber, (confirmation, changed))) = started else {
        return Vec::new();
    };
    // A transaction has locked all stripes, so no unit that has published is unfinished.
    if !client.inside {
        for (name, version) in &changed {
            until_sent(&client.worker, kind, name, *version).await;
        }
    }
    if change == Change::Leave {
        stop_delivery(&mut client.worker.borrow_mut(), subscriber, kind, &changed);
    }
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
            let (confirmation, left) =
                register(worker, &mut connection, KIND, Change::Leave, &gone);
            stop_delivery(worker, subscriber, KIND, &left);
            worker.server_mut().connections_mut().deliver_deferred_pushes(index, &mut connection);
            connection.push_buffer().extend_from_slice(&confirmation);
            worker.server_mut().mark_dirty(index, &mut connection);
        }
        worker.server_mut().put_connection(index, connection);
    }
}

/// Subscribes the connection to the channels or patterns in `names`, or unsubscribes it. Returns the
/// encoded confirmations and the changes.
fn register(
    worker: &mut Worker,
    connection: &mut Connection,
    kind: SubscriptionKind,
    change: Change,
    names: &[Box<[u8]>],
) -> (Vec<u8>, Changed) {
    let here = worker.server().id();
    let pubsub = worker.pubsub_mut();
    let (confirmation, names) =
        subscribe::register(&mut pubsub.subscribers, connection, kind, change, names);
    let subscriber = connection.subscriber();
    let count = |name: Box<[u8]>| {
        if change == Change::Leave {
            let version = worker.end_subscription(subscriber, kind, &name);
            return (name, version);
        }
        let pubsub = worker.pubsub_mut();
        let version = pubsub.directory().add(kind, &name, here);
        let versions = pubsub.subscribers.versions_mut(subscriber, kind, &name);
        versions.expect("the subscription was just added").start = version;
        (name, version)
    };
    (confirmation, names.into_iter().map(count).collect())
}

/// Gives a client its last messages for the names that it has left.
fn stop_delivery(
    worker: &mut Worker,
    subscriber: Subscriber,
    kind: SubscriptionKind,
    left: &Changed,
) {
    worker.deliver_all_messages();
    let subscribers = &mut worker.pubsub_mut().subscribers;
    left.iter().for_each(|(name, _)| subscribers.stop_delivery(subscriber, kind, name));
}

/// Handles PUBSUB CHANNELS and SHARDCHANNELS: replies with the active channels that match the
/// optional pattern.
fn channels(client: &Client, kind: SubscriptionKind, args: &Args) -> Result<Vec<u8>, Error> {
    if args.len() > 3 {
        return Err(Error::subcommand_arity("PUBSUB", args.at(1)));
    }
    let matches = |name: &&[u8]| {
        args.get(2).is_none_or(|pattern| glob::matches(pattern, name, Case::Sensitive))
    };
    let mut names: Vec<Box<[u8]>> = Vec::new();
    let worker = client.worker.borrow();
    worker.pubsub().directory().visit_counts(worker.server().id(), |counts| {
        names.extend(counts.names(kind).filter(matches).map(Box::from));
    });
    Ok(client.reply(|reply| reply.array_of(names.iter().map(|name| &**name), Reply::bulk)))
}

/// Handles PUBSUB NUMSUB and SHARDNUMSUB: replies with each given channel and its number of
/// subscribers.
fn listeners(client: &Client, kind: SubscriptionKind, args: &Args) -> Vec<u8> {
    let worker = client.worker.borrow();
    let directory = worker.pubsub().directory();
    let names = args.from(2);
    client.reply(|reply| {
        reply.array(names.len() * 2);
        for name in names.iter() {
            reply.bulk(name);
            reply.int(directory.listeners(worker.server().id(), kind, name) as i64);
        }
    })
}
