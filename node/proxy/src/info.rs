//! A proxy's INFO reply, aggregated over all workers.

use std::collections::BTreeMap;
use std::fmt::Write;

use ringfort_resp::args::OwnedArgs;
use ringfort_server::info::{self, ProcessInfo};
use ringfort_server::tasks::join_all;
use ringfort_server::tasks::{Handle, Steps, tasks_on_all_workers};
use ringfort_server::{RINGFORT_VERSION, ServerStats, Service, fields};

use super::{Client, Connection, Proxy, Stats, scatter_gather};

const SECTIONS: [&str; 9] =
    ["server", "tls", "clients", "memory", "stats", "replication", "cpu", "keyspace", "proxy"];

/// How long the proxy waits for a backend node's key counts for INFO. It is short because clients
/// send INFO when they connect.
const PATIENCE_MS: u64 = 300;

/// One proxy worker's client counts, statistics and backend connection states, which INFO sums over
/// all workers.
struct WorkerInfo {
    clients: usize,
    blocked_clients: usize,
    listening_clients: usize,
    rate: f64,
    server: ServerStats,
    error_replies: u64,
    stats: Stats,
    /// This worker's open connections, pending commands and last error for each backend node, by
    /// address.
    nodes: BTreeMap<String, NodeState>,
}

#[derive(Default)]
struct NodeState {
    connections: usize,
    waiting: usize,
    /// Why the proxy's last connection to the backend node failed, or `None` if it did not.
    trouble: Option<String>,
}

impl WorkerInfo {
    async fn of(worker: Handle<Proxy>) -> WorkerInfo {
        let (mut count, mut blocked) = (0, 0);
        let look = |connection: &Connection| {
            count += usize::from(connection.kind().is_client());
            blocked += usize::from(connection.blocked_on().is_some());
        };
        Steps::begin().each_connection(&worker, look).await;
        let proxy = worker.borrow();
        let mut nodes: BTreeMap<String, NodeState> = BTreeMap::new();
        for number in proxy.places.nodes() {
            let address = &proxy.nodes[usize::from(number)].address;
            let state = nodes.entry(address.to_string()).or_default();
            let upstreams = proxy.upstreams.iter().flatten();
            for upstream in upstreams.filter(|upstream| upstream.kind.node == number) {
                state.connections += usize::from(upstream.is_open());
                state.waiting += upstream.waiting_len();
                state.trouble =
                    state.trouble.take().or_else(|| upstream.trouble().map(str::to_owned));
            }
        }
        WorkerInfo {
            clients: count,
            blocked_clients: blocked,
            listening_clients: proxy.subscriptions.listeners.clients(),
            rate: proxy.server.meter().rates()[0],
            server: *proxy.server.stats(),
            error_replies: proxy.server.command_stats().error_replies,
            stats: proxy.stats,
            nodes,
        }
    }
}

/// Returns the INFO text for an HTTP client (see [`ringfort_server::Service::describe`]. It omits
/// the keyspace section, because the nodes export their own metrics and sums would count keys
/// twice.
pub async fn for_http_client(client: &Client) -> String {
    let words = ["INFO"].into_iter().chain(SECTIONS).filter(|word| *word != "keyspace");
    text(client, &OwnedArgs::new(words.map(str::as_bytes))).await
}

pub async fn text(client: &Client, args: &OwnedArgs) -> String {
    let parts = tasks_on_all_workers(&client.worker, WorkerInfo::of).await;
    let is_wanted = info::is_wanted("keyspace", &args.args());
    let keyspace = if is_wanted { keyspace(client).await } else { BTreeMap::new() };
    let proxy = client.worker.borrow();
    info::sections(&SECTIONS, &args.args(), |section, text| match section {
        "server" => server(&proxy, text),
        "tls" => proxy.server.shared().certificates.write_info(text),
        "clients" => fields!(text,
            "connected_clients": sum(&parts, |part| part.clients as u64),
            "maxclients": proxy.config.clients.maxclients,
            "blocked_clients": sum(&parts, |part| part.blocked_clients as u64),
            "pubsub_clients": sum(&parts, |part| part.listening_clients as u64),
        ),
        "memory" => fields!(text,
            "used_memory": proxy.server.memory_bytes(),
            "maxmemory": 0,
            "maxmemory_policy": "noeviction",
        ),
        "stats" => stats(&parts, text),
        "cpu" => info::write_cpu(text),
        "keyspace" => {
            for (database, [keys, expires]) in &keyspace {
                let _ = write!(text, "{database}:keys={keys},expires={expires},avg_ttl=0\r\n");
            }
        }
        // Clients that look for a replica find none.
        "replication" => fields!(text, "role": "master", "connected_slaves": 0),
        _ => nodes(&parts, text),
    })
}

/// Returns, by database name such as `db0`, the number of keys and the number of keys with a TTL,
/// summed over the backend nodes that answer.
async fn keyspace(client: &Client) -> BTreeMap<String, [u64; 2]> {
    let nodes = scatter_gather::nodes(client).unwrap_or_default();
    let ask = OwnedArgs::new([&b"INFO"[..], b"keyspace"]);
    let answers =
        nodes.iter().map(|node| scatter_gather::ask_within(client, node, &ask, PATIENCE_MS));
    let mut databases: BTreeMap<String, [u64; 2]> = BTreeMap::new();
    for answer in join_all(answers).await.into_iter().flatten() {
        let text = String::from_utf8_lossy(answer.bytes().unwrap_or_default()).into_owned();
        for (database, counts) in text.lines().filter_map(|line| line.split_once(':')) {
            let counts = counts.split(',').filter_map(|count| count.split_once('='));
            let sums = databases.entry(database.to_owned()).or_default();
            for (name, count) in counts {
                let count = count.parse().unwrap_or(0);
                match name {
                    "keys" => sums[0] += count,
                    "expires" => sums[1] += count,
                    _ => {}
                }
            }
        }
    }
    databases
}

fn sum(parts: &[WorkerInfo], of: impl Fn(&WorkerInfo) -> u64) -> u64 {
    parts.iter().map(of).sum()
}

fn server(proxy: &Proxy, text: &mut String) {
    let config = &proxy.config;
    let process = ProcessInfo {
        shared: proxy.server.shared(),
        mode: proxy.mode().0,
        supervised: config.process.supervisor(),
        port: config.port_or_other(false),
        hz: config.process.hz,
        file: config.file.as_deref(),
        has_several_workers: proxy.server.workers() > 1,
    };
    info::write_process(text, &process);
    fields!(text,
        "availability_zone": config.valkey.availability_zone,
        "ringfort_version": RINGFORT_VERSION,
        "ringfort_role": "proxy",
    );
}

fn stats(parts: &[WorkerInfo], text: &mut String) {
    fields!(text,
        "total_connections_received": sum(parts, |part| part.server.connections_received),
        "total_commands_processed": sum(parts, |part| part.server.commands),
        "instantaneous_ops_per_sec": parts.iter().map(|part| part.rate).sum::<f64>().round() as u64,
        "total_net_input_bytes": sum(parts, |part| part.server.input_bytes),
        "total_net_output_bytes": sum(parts, |part| part.server.output_bytes),
        "rejected_connections": sum(parts, |part| part.server.connections_rejected),
        "total_error_replies": sum(parts, |part| part.error_replies),
    );
    ringfort_server::info::write_denied(text, parts.iter().map(|part| &part.server));
}

fn nodes(parts: &[WorkerInfo], text: &mut String) {
    fields!(text,
        "proxy_forwarded_commands": sum(parts, |part| part.stats.forwarded),
        "proxy_commands_sent_again": sum(parts, |part| part.stats.sent_again),
        "proxy_failed_commands": sum(parts, |part| part.stats.failed),
    );
    let mut nodes: BTreeMap<&str, NodeState> = BTreeMap::new();
    for (address, state) in parts.iter().flat_map(|part| &part.nodes) {
        let whole = nodes.entry(address).or_default();
        whole.connections += state.connections;
        whole.waiting += state.waiting;
        whole.trouble = whole.trouble.take().or_else(|| state.trouble.clone());
    }
    for (number, (address, node)) in nodes.iter().enumerate() {
        let trouble = node.trouble.as_deref().unwrap_or("ok").replace(['\r', '\n', ','], " ");
        let (connections, waiting) = (node.connections, node.waiting);
        let _ = write!(
            text,
            "proxy_node_{number}:address={address},connections={connections},waiting={waiting},state={trouble}\r\n"
        );
    }
}
