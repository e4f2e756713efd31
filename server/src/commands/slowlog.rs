//! SLOWLOG GET, LEN and RESET, over the merged logs of all workers.

use ringfort_core::command_table::NodeCommand;
use ringfort_core::error::Error;
use ringfort_core::resp::args::OwnedArgs;
use ringfort_core::text::number;

use crate::role::client::Client;
use crate::role::operations::Role;
use crate::role::tasks::on_all_workers;
use crate::stats::slow::SlowEntry;

/// The number of entries that SLOWLOG GET returns if the client gives no count.
const COUNT_DEFAULT: usize = 10;

pub async fn run<R: Role>(
    client: &Client<R>,
    which: NodeCommand,
    args: &OwnedArgs,
) -> Result<Vec<u8>, Error> {
    match which {
        NodeCommand::SlowlogGet => get(client, args).await,
        NodeCommand::SlowlogLen => {
            let entries = entries(client).await;
            Ok(client.reply(|reply| reply.int(entries.len() as i64)))
        }
        NodeCommand::SlowlogReset => {
            on_all_workers(&client.worker, |worker: &mut R| {
                worker.server_mut().slow_log_mut().entries.clear()
            })
            .await;
            Ok(client.reply(|reply| reply.ok()))
        }
        _ => unreachable!("not a SLOWLOG command"),
    }
}

async fn get<R: Role>(client: &Client<R>, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    if args.args().len() > 3 {
        return Err(Error::subcommand_arity("SLOWLOG", args.args().at(1)));
    }
    let count = match args.args().get(2) {
        None => COUNT_DEFAULT,
        Some(count) => match number::parse_integer(count) {
            Some(-1) => usize::MAX,
            Some(count @ 0..) => count as usize,
            _ => return Err(Error::new("ERR count should be greater than or equal to -1")),
        },
    };
    let mut entries = entries(client).await;
    entries.truncate(count);
    Ok(client.reply(|reply| {
        reply.array(entries.len());
        for entry in &entries {
            reply.array(6);
            reply.int(entry.id as i64);
            reply.int(entry.at_us / 1_000_000);
            reply.int(entry.took_us as i64);
            reply.array(entry.args.len());
            entry.args.iter().for_each(|arg| reply.bulk(arg));
            reply.text(&entry.peer);
            reply.text(&entry.name);
        }
    }))
}

/// Returns the latest `slowlog-max-len` slow log entries of all workers, newest first, with their
/// clients' addresses and names where known.
async fn entries<R: Role>(client: &Client<R>) -> Vec<SlowEntry> {
    let max = client.worker.borrow().server().settings().slowlog_max;
    let logs = on_all_workers(&client.worker, |worker: &mut R| {
        worker.server_mut().slow_log().entries.clone()
    })
    .await;
    let mut entries: Vec<SlowEntry> = logs.into_iter().flatten().collect();
    entries.sort_by_key(|entry| std::cmp::Reverse(entry.id));
    entries.truncate(max);
    // The address of a client on another worker is added to its entry a few microseconds later.
    // Look up those still missing.
    let unknown: Vec<u64> =
        entries.iter().filter(|entry| entry.peer.is_empty()).map(|entry| entry.client).collect();
    if !unknown.is_empty() {
        let known = on_all_workers(&client.worker, move |worker: &mut R| {
            let addresses = unknown.iter().filter_map(|id| {
                let connection = worker.server_mut().connections_mut().client(*id)?;
                Some((*id, connection.peer().to_owned(), connection.session().name.clone()))
            });
            addresses.collect::<Vec<_>>()
        })
        .await;
        for (id, peer, name) in known.into_iter().flatten() {
            for entry in entries.iter_mut().filter(|entry| entry.client == id) {
                if entry.peer.is_empty() {
                    (entry.peer, entry.name) = (peer.clone(), name.clone());
                }
            }
        }
    }
    entries
}
