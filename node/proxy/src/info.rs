//! A proxy's INFO reply, aggregated over all workers.

use std::collections::BTreeMap;
use std::fmt::Write;

use ringfort_resp::args::OwnedArgs;
use ringfort_server::info;
use ringfort_server::tasks::{Handle, Steps, join_all, tasks_on_all_workers};
use ringfort_server::{RINGFORT_VERSION, ServerStats, fields};

use super::queries::{self, info_field};
use super::{Client, Connection, Proxy, Stats, all_keys};

const SECTIONS: [&str; 11] = [
    "server",
    "tls",
    "clients",
    "memory",
    "persistence",
    "stats",
    "replication",
    "cpu",
    "cluster",
    "keyspace",
    "proxy",
];

/// The sections that describe the data, and so need the backends' INFO.
const OF_DATA: [&str; 4] = ["memory", "persistence", "stats", "keyspace"];

/// How long the proxy waits for a backend node's INFO. It is short because clients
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
        let mut count = 0;
        let mut blocked = 0;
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
        for number in proxy.places.ejected(proxy.nodes.len()) {
            let state = NodeState { trouble: Some("ejected".to_owned()), ..NodeState::default() };
            nodes.insert(proxy.nodes[number].address.to_string(), state);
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

/// Returns the INFO text for an HTTP client (see [`ringfort_server::Service::describe`]). It
/// describes only the proxy, because the nodes export their own metrics.
pub async fn for_http_client(client: &Client) -> String {
    let is_own = |word: &&str| !["persistence", "cluster", "keyspace"].contains(word);
    let words = ["INFO"].into_iter().chain(SECTIONS).filter(is_own);
    describe(client, &OwnedArgs::new(words.map(str::as_bytes)), None).await
}

pub async fn text(client: &Client, args: &OwnedArgs) -> String {
    if args.args().len() == 2 && args.args().is(1, "backends") {
        return backend_processes(client).await;
    }
    let needs_backends = OF_DATA.iter().any(|section| info::is_wanted(section, &args.args()));
    let backends = if needs_backends { of_backends(client).await } else { Vec::new() };
    describe(client, args, Some(&backends)).await
}

/// Returns INFO BACKENDS, whose lines change if a backend loses its keys. It is not part of other
/// replies, because it waits for slow backends.
async fn backend_processes(client: &Client) -> String {
    let nodes = queries::primaries(client).unwrap_or_default();
    let answers = queries::ask_each(client, &nodes, &[b"INFO", b"all"]).await;
    let mut text = "# Backends\r\n".to_owned();
    for (number, (node, answer)) in nodes.iter().zip(answers).enumerate() {
        let Ok(answer) = answer else { continue };
        let info = queries::text(&answer);
        let run_id = info_field(&info, "run_id").unwrap_or_default();
        let calls = |name| {
            let first = info_field(&info, name)?.split(',').next()?;
            first.strip_prefix("calls=")?.parse::<u64>().ok()
        };
        let names = ["cmdstat_flushall", "cmdstat_flushdb", "cmdstat_swapdb"];
        let flushes: u64 = names.into_iter().filter_map(calls).sum();
        let _ =
            write!(text, "backend_{number}:address={node},run_id={run_id},flushes={flushes}\r\n");
    }
    text
}

/// A backend's reply to INFO, and for a group the number of clients' keys in database 0.
struct BackendInfo {
    text: String,
    keys: Option<u64>,
}

/// Returns the INFO of the backends that answer.
async fn of_backends(client: &Client) -> Vec<BackendInfo> {
    let client = &Client { database: 0, ..client.clone() };
    let ask = async |node| {
        let reply = queries::ask_within(client, &node, &[b"INFO"], PATIENCE_MS).await;
        let text = queries::text(&reply.and_then(queries::checked).ok()?);
        let is_group = client.worker.borrow().shared.connection_name.is_some();
        let keys = if is_group { all_keys::count_keys(client, &[node]).await.ok() } else { None };
        Some(BackendInfo { text, keys: keys.map(|keys| keys[0] as u64) })
    };
    let nodes = queries::primaries(client).unwrap_or_default();
    join_all(nodes.into_iter().map(ask)).await.into_iter().flatten().collect()
}

async fn describe(client: &Client, args: &OwnedArgs, backends: Option<&[BackendInfo]>) -> String {
    let parts = tasks_on_all_workers(&client.worker, WorkerInfo::of).await;
    let all = backends.unwrap_or_default();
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
        "memory" if backends.is_some() => memory(&proxy, all, text),
        "memory" => fields!(text,
            "used_memory": proxy.server.memory_bytes(),
            "maxmemory": 0,
            "maxmemory_policy": "noeviction",
        ),
        // Clients wait while this is 1, although the other backends could serve them.
        "persistence" => fields!(text,
            "loading": u8::from(!all.is_empty() && total(all, "loading") == all.len() as u64),
        ),
        "stats" => {
            stats(&parts, text);
            let names = [
                "expired_keys",
                "expired_subkeys",
                "evicted_keys",
                "keyspace_hits",
                "keyspace_misses",
            ];
            if backends.is_some() {
                for name in names {
                    info::write_field(text, name, &total(all, name));
                }
            }
        }
        "cluster" => fields!(text, "cluster_enabled": 0),
        "cpu" => info::write_cpu(text),
        "keyspace" => {
            for (database, KeyCounts { keys, expires, subexpiry }) in key_counts(all) {
                let _ = write!(text, "db{database}:keys={keys},expires={expires},avg_ttl=0");
                if subexpiry > 0 {
                    let _ = write!(text, ",subexpiry={subexpiry}");
                }
                text.push_str("\r\n");
            }
        }
        // Clients that look for a replica find none.
        "replication" => fields!(text, "role": "master", "connected_slaves": 0),
        _ => nodes(&parts, text),
    })
}

#[derive(Default)]
struct KeyCounts {
    keys: u64,
    /// The keys with a TTL.
    expires: u64,
    /// The hashes in which a field has a TTL.
    subexpiry: u64,
}

/// Sums the backends' counts, for each database that has keys.
fn key_counts(backends: &[BackendInfo]) -> BTreeMap<u32, KeyCounts> {
    let mut databases: BTreeMap<u32, KeyCounts> = BTreeMap::new();
    for BackendInfo { text, keys: of_clients } in backends {
        for (number, counts) in
            text.lines().filter_map(|line| line.strip_prefix("db")?.split_once(':'))
        {
            let count =
                |name| counts.split(',').find_map(|field| field.strip_prefix(name)?.parse().ok());
            let Ok(number) = number.parse() else { continue };
            let Some(keys) = count("keys=") else { continue };
            let sums = databases.entry(number).or_default();
            sums.keys += if number == 0 { of_clients.unwrap_or(keys) } else { keys };
            sums.expires += count("expires=").unwrap_or(0);
            let subexpiry = count("subexpiry=").or_else(|| count("keys_with_volatile_items="));
            sums.subexpiry += subexpiry.unwrap_or(0);
        }
    }
    databases.retain(|_, counts| counts.keys > 0);
    databases
}

fn values<'b>(backends: &'b [BackendInfo], name: &'b str) -> impl Iterator<Item = &'b str> {
    backends.iter().filter_map(move |backend| info_field(&backend.text, name))
}

fn total(backends: &[BackendInfo], name: &str) -> u64 {
    values(backends, name).filter_map(|value| value.parse::<u64>().ok()).sum()
}

fn memory(proxy: &Proxy, backends: &[BackendInfo], text: &mut String) {
    let is_unlimited = values(backends, "maxmemory").any(|bytes| bytes == "0");
    for name in ["used_memory", "used_memory_rss", "maxmemory"] {
        let bytes = if name == "maxmemory" && is_unlimited { 0 } else { total(backends, name) };
        info::write_field(text, name, &bytes);
        info::write_field(text, &format!("{name}_human"), &info::human(bytes));
    }
    // Job queues check that no key can be evicted.
    let evicting = values(backends, "maxmemory_policy").find(|policy| *policy != "noeviction");
    fields!(text,
        "maxmemory_policy": evicting.unwrap_or("noeviction"),
        "proxy_used_memory": proxy.server.memory_bytes(),
    );
}

fn sum(parts: &[WorkerInfo], of: impl Fn(&WorkerInfo) -> u64) -> u64 {
    parts.iter().map(of).sum()
}

fn server(proxy: &Proxy, text: &mut String) {
    proxy.config.write_process_info(proxy, text);
    fields!(text,
        "availability_zone": proxy.config.valkey.availability_zone.to_string(),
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
        let connections = node.connections;
        let waiting = node.waiting;
        let _ = write!(
            text,
            "proxy_node_{number}:address={address},connections={connections},waiting={waiting},state={trouble}\r\n"
        );
    }
}
