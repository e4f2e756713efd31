//! SCAN over all backends. [`ringfort_routing::scan`] explains the cursor.

use ringfort_core::keyspace::scan::ScanOptions;
use ringfort_net::clock::monotonic_us;
use ringfort_resp::args::Args;
use ringfort_resp::error::Error;
use ringfort_resp::{RemoteError, Value};
use ringfort_routing::cluster_slots::Address;
use ringfort_routing::scan::{Cursor, Layout, cluster_layout};
use ringfort_server::tasks::join_all;

use super::Client;
use super::all_keys::is_clients;
use super::queries::{
    ask_each, ask_within, await_refresh, checked, info_field, primaries, text, timeout_ms, write,
};
use super::routing::RoutingTable;

const INFO: &[&[u8]] = &[b"INFO", b"server"];

pub async fn run(client: &Client, args: &Args<'_>) -> Result<Vec<u8>, Error> {
    let number = ScanOptions::parse(args)?.cursor;
    let deadline_us = monotonic_us() + timeout_ms(client) * 1000;
    loop {
        let may_recover = client.worker.borrow().shared.backends.replaces_nodes();
        match attempt(client, number, args).await {
            Err(_) if may_recover && monotonic_us() < deadline_us => {}
            result => return result?,
        }
        await_refresh(client).await;
    }
}

/// Scans a part of one node. Another attempt may succeed after the outer error.
async fn attempt(
    client: &Client,
    number: u64,
    args: &Args<'_>,
) -> Result<Result<Vec<u8>, Error>, Error> {
    let nodes = primaries(client)?;
    let mut cursor = match number {
        0 => {
            let (layout, processes) = survey(client, &nodes).await?;
            Cursor::first(&layout, &processes)
        }
        _ => Cursor::decode(number, nodes.len()),
    };
    let node = &nodes[cursor.node];
    let position = cursor.position.to_string();
    let mut words: Vec<&[u8]> = args.iter().collect();
    words[1] = position.as_bytes();
    // Both commands leave together on one connection, so one process answers them.
    let ask = |words| ask_within(client, node, words, timeout_ms(client));
    let mut answers = join_all([ask(INFO), ask(&words)]).await.into_iter();
    let mut next_answer = || answers.next().expect("two commands");
    let process = run_id(&next_answer()?);
    let page = checked(next_answer()?);
    let page = match page {
        Err(error) if RemoteError::of(error.0.as_bytes()) != RemoteError::Loading => {
            return Ok(Err(error));
        }
        page => page?,
    };
    let invalid = || Error::text(format!("ERR the node {node} sent an invalid SCAN reply"));
    let [next, keys] = page.members() else { return Ok(Err(invalid())) };
    let next = match cursor.advance(&process, text(next).parse().map_err(|_| invalid())?) {
        true => {
            let (layout, processes) = survey(client, &primaries(client)?).await?;
            cursor.next_pass(&layout, &processes)
        }
        false => Some(cursor),
    };
    let Some(next) = next.map_or(Some(0), Cursor::encode) else {
        let text = format!("ERR the node {node} has cursors that are too long for a proxy");
        return Ok(Err(Error::text(text)));
    };
    Ok(Ok(client.reply(|reply| {
        reply.array(2);
        reply.text(&next.to_string());
        let keys: Vec<&Value> = keys.members().iter().filter(|key| is_clients(key)).collect();
        reply.array_of(keys, write);
    })))
}

/// A backend that refuses INFO has an empty ID.
fn run_id(info: &Value) -> String {
    info_field(&text(info), "run_id").unwrap_or_default().to_owned()
}

/// Returns the current layout and the run IDs of `nodes`. Fails if other nodes may have keys.
async fn survey(client: &Client, nodes: &[Address]) -> Result<(Layout, Vec<String>), Error> {
    let ask = |node| ask_within(client, node, INFO, timeout_ms(client));
    let infos = join_all(nodes.iter().map(ask)).await;
    let processes =
        infos.into_iter().map(|info| Ok(run_id(&info?))).collect::<Result<_, Error>>()?;
    let is_cluster = client.worker.borrow().places.has_slots();
    let layout = if is_cluster {
        let replies = ask_each(client, nodes, &[b"CLUSTER", b"NODES"]).await.into_iter();
        cluster_layout(&replies.map(|reply| Ok(text(&reply?))).collect::<Result<Vec<_>, Error>>()?)
    } else {
        let proxy = client.worker.borrow();
        match &proxy.places {
            RoutingTable::Groups(map, _) => map.layout(proxy.server.now().mono_ms()),
            _ => Some(Layout::default()),
        }
    };
    let unknown = "ERR SCAN cannot continue: a node that may have keys is unreachable, or is importing its first slot";
    Ok((layout.ok_or(Error::new(unknown))?, processes))
}
