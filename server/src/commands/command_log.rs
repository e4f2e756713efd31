//! GET, LEN and RESET of COMMANDLOG and SLOWLOG, over the merged logs of all workers.

use ringfort_commands::table::NodeCommand;
use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::error::Error;
use ringfort_resp::text::number;
use ringfort_sort::ColdSort;

use crate::role::client::Client;
use crate::role::operations::Role;
use crate::role::tasks::on_all_workers;
use crate::stats::command_log::{CommandLogEntry, CommandLogKind};

/// The number of entries that SLOWLOG GET returns if the client gives no count.
const COUNT_DEFAULT: usize = 10;

pub async fn run<R: Role>(
    client: &Client<R>,
    which: NodeCommand,
    args: &OwnedArgs,
) -> Result<Vec<u8>, Error> {
    let args = args.args();
    match which {
        NodeCommand::SlowlogGet if args.len() > 3 => {
            Err(Error::subcommand_arity("SLOWLOG", args.at(1)))
        }
        NodeCommand::SlowlogGet => {
            let count = args.get(2).map_or(Ok(COUNT_DEFAULT), parse_count)?;
            Ok(get(client, count, CommandLogKind::Slow).await)
        }
        NodeCommand::SlowlogLen => Ok(len(client, CommandLogKind::Slow).await),
        NodeCommand::SlowlogReset => Ok(reset(client, CommandLogKind::Slow).await),
        NodeCommand::CommandlogGet => {
            Ok(get(client, parse_count(args.at(2))?, parse_kind(&args, 3)?).await)
        }
        NodeCommand::CommandlogLen => Ok(len(client, parse_kind(&args, 2)?).await),
        NodeCommand::CommandlogReset => Ok(reset(client, parse_kind(&args, 2)?).await),
        _ => unreachable!("not a SLOWLOG or COMMANDLOG command"),
    }
}

pub(super) fn parse_count(text: &[u8]) -> Result<usize, Error> {
    match number::parse_integer(text) {
        Some(-1) => Ok(usize::MAX),
        Some(count @ 0..) => Ok(count as usize),
        _ => Err(Error::new("ERR count should be greater than or equal to -1")),
    }
}

fn parse_kind(args: &Args, at: usize) -> Result<CommandLogKind, Error> {
    use CommandLogKind::{LargeReply, LargeRequest, Slow, Wait};
    let kinds = [
        ("slow", Slow),
        ("large-request", LargeRequest),
        ("large-reply", LargeReply),
        ("wait", Wait),
    ];
    let error = "ERR type should be one of the following: slow, large-request, large-reply";
    args.choice(at, &kinds).ok_or(Error::new(error))
}

async fn len<R: Role>(client: &Client<R>, kind: CommandLogKind) -> Vec<u8> {
    let entries = entries(client, kind).await;
    client.reply(|reply| reply.int(entries.len() as i64))
}

async fn reset<R: Role>(client: &Client<R>, kind: CommandLogKind) -> Vec<u8> {
    let clear = move |worker: &mut R| worker.server_mut().command_logs_mut().shrink(kind, 0);
    on_all_workers(&client.worker, clear).await;
    client.reply(|reply| reply.ok())
}

async fn get<R: Role>(client: &Client<R>, count: usize, kind: CommandLogKind) -> Vec<u8> {
    let mut entries = entries(client, kind).await;
    entries.truncate(count);
    client.reply(|reply| {
        reply.array(entries.len());
        for entry in &entries {
            reply.array(6);
            reply.int(entry.id as i64);
            reply.int(entry.at_us / 1_000_000);
            reply.int(entry.value as i64);
            reply.array_of(&entry.args, |reply, arg| reply.bulk(arg));
            reply.text(&entry.peer);
            reply.text(&entry.name);
        }
    })
}

/// Returns the latest entries of one log from all workers, up to its maximum length and newest
/// first, with their clients' addresses and names where known.
async fn entries<R: Role>(client: &Client<R>, kind: CommandLogKind) -> Vec<CommandLogEntry> {
    let max = client.worker.borrow().server().settings().command_log(kind).entries_max;
    let copy = move |worker: &mut R| worker.server().command_logs().entries(kind).clone();
    let logs = on_all_workers(&client.worker, copy).await;
    let mut entries: Vec<CommandLogEntry> = logs.into_iter().flatten().collect();
    entries.cold_sort_by_key(|entry| std::cmp::Reverse(entry.id));
    entries.truncate(max);
    // The address of a client on another worker is added to its entry a few microseconds later.
    // Look up those still missing.
    let unknown: Vec<u64> =
        entries.iter().filter(|entry| entry.peer.is_empty()).map(|entry| entry.client).collect();
    if !unknown.is_empty() {
        let known = on_all_workers(&client.worker, move |worker: &mut R| {
            let named =
                unknown.iter().filter_map(|id| Some((*id, worker.server_mut().name_of(*id)?)));
            named.collect::<Vec<_>>()
        })
        .await;
        for (id, (peer, name)) in known.into_iter().flatten() {
            for entry in entries.iter_mut().filter(|entry| entry.client == id) {
                if entry.peer.is_empty() {
                    entry.peer = peer.clone();
                    entry.name = name.clone();
                }
            }
        }
    }
    entries
}
