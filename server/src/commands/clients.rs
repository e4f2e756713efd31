//! The CLIENT subcommands that inspect or affect the clients of all workers.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_commands::handlers::blocking::deadline_in_ms;
use ringfort_resp::args::Args;
use ringfort_resp::error::Error;
use ringfort_resp::text::number;
use ringfort_sort::ColdSort;

use crate::commands::client_filter::{ClientFilter, FilterUse};
use crate::connection::state::Unblock;
use crate::features::holds;
use crate::role::client::Client;
use crate::role::close;
use crate::role::operations::Role;
use crate::role::tasks::on_all_workers;
use crate::state::holds::Cause;

fn parse_filter<R: Role>(
    client: &Client<R>,
    args: &Args,
    used: FilterUse,
) -> Result<Arc<ClientFilter>, Error> {
    ClientFilter::parse(args, used, client.worker.borrow().server().settings()).map(Arc::new)
}

/// CLIENT LIST: replies with one line for each matching client of any worker.
pub async fn list<R: Role>(client: &Client<R>, args: &Args<'_>) -> Result<Vec<u8>, Error> {
    let wanted = parse_filter(client, args, FilterUse::List)?;
    let asking = client.id;
    let argument_bytes = args.bytes();
    let on_workers = Arc::clone(&wanted);
    let parts = on_all_workers(&client.worker, move |worker| {
        let now = worker.server().now();
        let connections = worker.server().connections();
        let shown = on_workers.select(connections, asking, now.mono_ms());
        let lines =
            shown.into_iter().filter_map(|index| connections.get(index)).map(|connection| {
                let bytes = if connection.id() == asking { argument_bytes } else { 0 };
                (connection.id(), connection.list_line(now, bytes))
            });
        lines.collect::<Vec<_>>()
    })
    .await;
    let mut lines: Vec<(u64, Vec<u8>)> = parts.into_iter().flatten().collect();
    lines.cold_sort();
    let mut text: Vec<u8> = Vec::new();
    let mut add = |line: &[u8]| {
        text.extend_from_slice(line);
        text.push(b'\n');
    };
    match wanted.ids() {
        // List the clients in the requested order, including repeats.
        Some(ids) => {
            for id in ids {
                if let Ok(place) = lines.binary_search_by_key(id, |(id, _)| *id) {
                    let (_, line) = &lines[place];
                    add(line);
                }
            }
        }
        None => lines.iter().for_each(|(_, line)| add(line)),
    }
    Ok(client.reply(|reply| reply.verbatim("txt", &text)))
}

/// CLIENT KILL: closes the matching clients. The form with only an address replies OK or an error,
/// and the form with filters replies with a count.
pub async fn kill<R: Role>(client: &Client<R>, args: &Args<'_>) -> Result<Vec<u8>, Error> {
    let filter = parse_filter(client, args, FilterUse::Kill)?;
    let killer = client.id;
    // A client that one worker has closed can reconnect to another before that worker has looked.
    // Newer connections are therefore spared, or the command would close the client twice.
    let first_new_id = client.worker.borrow().server().shared().next_client.load(Relaxed);
    let killed: usize = on_all_workers(&client.worker, move |worker| {
        let now_ms = worker.server().now().mono_ms();
        let connections = worker.server().connections();
        let mut found = filter.select(connections, killer, now_ms);
        found.retain(|index| connections.get(*index).is_some_and(|it| it.id() < first_new_id));
        found.iter().for_each(|index| close::kill(worker, *index, killer));
        found.len()
    })
    .await
    .into_iter()
    .sum();
    let is_old_form = args.len() == 3;
    if is_old_form && killed == 0 {
        return Err(Error::new("ERR No such client"));
    }
    Ok(client.reply(|reply| if is_old_form { reply.ok() } else { reply.int(killed as i64) }))
}

/// `CLIENT PAUSE timeout [WRITE|ALL]`. Replies once every worker has started the pause.
pub async fn pause<R: Role>(client: &Client<R>, args: &Args<'_>) -> Result<Vec<u8>, Error> {
    let cause = match args.len() {
        3 => Cause::ClientPauseAll,
        4 if args.is(3, "all") => Cause::ClientPauseAll,
        4 if args.is(3, "write") => Cause::ClientPause,
        4 => return Err(Error::new("ERR CLIENT PAUSE mode must be WRITE or ALL")),
        _ => return Err(wrong_arguments(args)),
    };
    let timeout_ms = deadline_in_ms(&args[2], client.now)?.map_or(0, |end_ms| end_ms - client.now);
    let until_ms = ringfort_net::clock::monotonic_us() / 1000 + timeout_ms as u64;
    let start = move |role: &mut R| holds::start(role, cause, until_ms);
    on_all_workers(&client.worker, start).await;
    Ok(client.reply(|reply| reply.ok()))
}

pub async fn unpause<R: Role>(client: &Client<R>) -> Vec<u8> {
    let end = |role: &mut R| {
        holds::end(role, Cause::ClientPause);
        holds::end(role, Cause::ClientPauseAll);
    };
    on_all_workers(&client.worker, end).await;
    client.reply(|reply| reply.ok())
}

/// Handles `CLIENT UNBLOCK id [TIMEOUT | ERROR]` for a client on any worker. Replies 1 if it was
/// blocked, and 0 otherwise.
pub async fn unblock<R: Role>(client: &Client<R>, args: &Args<'_>) -> Result<Vec<u8>, Error> {
    let how = match args.len() {
        3 => Unblock::Timeout,
        4 if args.is(3, "timeout") => Unblock::Timeout,
        4 if args.is(3, "error") => Unblock::Error,
        4 => return Err(Error::new("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
        _ => return Err(wrong_arguments(args)),
    };
    let id = number::integer(&args[2])?;
    let ended = on_all_workers(&client.worker, move |worker| {
        let server = worker.server_mut();
        let Some(connection) = server.connections_mut().client(id as u64) else { return false };
        let Some(call) = connection.unblock(how) else { return false };
        server.calls_mut().try_finish(call, ())
    })
    .await;
    Ok(client.reply(|reply| reply.int(i64::from(ended.contains(&true)))))
}

fn wrong_arguments(args: &Args) -> Error {
    Error::subcommand_arity("CLIENT", &args[1])
}
