//! INFO: the sections and field names of Redis 7.2, plus a `ringfort` section.
//!
//! Statistics are collected without stopping the workers, so two workers' values may be a few
//! microseconds apart.

mod accounts;
mod gather;
pub mod memory;

use std::fmt::Write;
use std::sync::atomic::Ordering::Relaxed;

use accounts::{Accounts, Balance};
use gather::Summary;
use memory::MemoryFigures;
use ringfort_config::{Config, Percentiles};
use ringfort_engine::locks::all_stripes;
use ringfort_queries::Call;
use ringfort_resp::args::OwnedArgs;
use ringfort_resp::error::Error;
use ringfort_server::holds::Actions;
use ringfort_server::http::{Description, IndexSummary, Observer};
use ringfort_server::info::{self, human};
use ringfort_server::tasks::{Steps, call_on};
use ringfort_server::{RINGFORT_VERSION, fields, lock, process};

use crate::commands::{control_thread, hot_keys, with_stripes};
use crate::worker::{Client, Worker, WorkerHandle};

/// The sections of INFO, in output order. There is no `keysizes` section, because every write would
/// have to update its histograms.
const ALL: [&str; 17] = [
    "server",
    "tls",
    "clients",
    "memory",
    "tier",
    "persistence",
    "stats",
    "replication",
    "cpu",
    "modules",
    "search",
    "commandstats",
    "errorstats",
    "latencystats",
    "cluster",
    "keyspace",
    "ringfort",
];
/// The sections that a plain INFO omits.
const NOT_DEFAULT: [&str; 3] = ["commandstats", "latencystats", "ringfort"];
/// The sections that need no statistics of other workers.
const WITHOUT_SUMMARY: [&str; 6] = ["server", "tls", "replication", "cpu", "modules", "cluster"];
const BY_COMMAND: [&str; 3] = ["commandstats", "errorstats", "latencystats"];

pub async fn run(client: Client, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    let asked = args.args().from(1);
    let is_asked = |name: &str| asked.iter().any(|it| it.eq_ignore_ascii_case(name.as_bytes()));
    let wants_all = is_asked("all") || is_asked("everything");
    let wants_default = asked.is_empty() || is_asked("default");
    let mut wanted = ALL.to_vec();
    wanted.retain(|it| wants_all || is_asked(it) || wants_default && !NOT_DEFAULT.contains(it));
    let is_for_sentinel = {
        let mut worker = client.worker.borrow_mut();
        worker.server_mut().connection(client.index).is_some_and(|it| it.session().is_sentinel())
    };
    let mut summary = summarize(&client.worker, &wanted, Steps::at_once).await;
    if client.inside && wanted.contains(&"keyspace") {
        with_stripes(&client, all_stripes(), |worker| summary.resample_ttls(worker)).await?;
    }
    let text = text(&client.worker, &wanted, &summary, is_for_sentinel, Steps::at_once()).await;
    Ok(client.reply(|reply| reply.verbatim("txt", &text)))
}

/// Collects a data node's status, such as its INFO text, for metrics and the dashboard; see
/// [`ringfort_server::Service::describe`].
pub async fn describe(observer: &impl Observer<Worker>) -> Description {
    let worker = &observer.client().worker;
    let wanted: Vec<&str> =
        ALL.into_iter().filter(|section| !BY_COMMAND.contains(section)).collect();
    let summary = summarize(worker, &wanted, Steps::begin).await;
    let mut description = Description {
        info: text(worker, &wanted, &summary, false, Steps::begin()).await,
        ..Description::default()
    };
    if observer.is_page() && observer.may_run("CONFIG GET save") {
        for (name, value) in worker.borrow().node().config.get(&ringfort_health::DIRECTIVES) {
            let _ =
                write!(description.info, "{}:{}\r\n", name.escape_ascii(), value.escape_ascii());
        }
    }
    if observer.is_page() && observer.may_run("HOTKEYS GET") {
        description.hot_keys = Some(hot_keys::rankings(worker).await);
    }
    if observer.is_page() && observer.may_run("FT._LIST") && observer.may_run("FT.INFO index") {
        description.indexes = index_summaries(observer.client());
    }
    let Some(control) = control_thread(worker) else { return description };
    if observer.may_run("CLUSTER INFO") {
        description.info += &call_on(worker, control, |control| control.info()).await;
    }
    if observer.is_page() && observer.may_run("CLUSTER NODES") {
        let is_tls = observer.client().caller.is_tls;
        description.cluster_nodes =
            Some(call_on(worker, control, move |it| it.nodes(is_tls)).await);
    }
    description
}

/// Describes the indexes for which `client` may run FT.INFO.
fn index_summaries(client: &ringfort_server::Client<Worker>) -> Option<Vec<IndexSummary>> {
    let (worker, args) = (client.worker.borrow(), OwnedArgs::new([&b"FT.INFO"[..], b"index"]));
    let node = worker.node();
    let call = Call::new(client, &args, &node.shared.queries, &node.config).ok()?;
    let usable = node.search.indexes.iter().filter(|it| call.check_access(&it.definition).is_ok());
    let summaries = usable.map(|index| {
        let statistics = index.statistics();
        IndexSummary {
            name: index.definition.name.clone(),
            documents: statistics.documents,
            memory_bytes: statistics.memory_bytes(),
            scanned: index.scanned_share(),
            failures: statistics.failures.count,
        }
    });
    Some(summaries.collect())
}

async fn summarize(worker: &WorkerHandle, wanted: &[&str], steps: fn() -> Steps) -> Summary {
    let is_by_command = wanted.contains(&"commandstats") || wanted.contains(&"latencystats");
    let mut summarized = wanted.iter().filter(|section| !WITHOUT_SUMMARY.contains(section));
    let mut summary = match (summarized.next(), summarized.next()) {
        (None, _) => Summary::default(),
        (Some(&"keyspace"), None) => Summary::of_databases(worker, steps()).await,
        _ => Summary::of_node(worker, is_by_command, steps).await,
    };
    if wanted.contains(&"memory") {
        summary.add_cluster_links(worker).await;
    }
    summary
}

async fn text(
    worker: &WorkerHandle,
    wanted: &[&str],
    summary: &Summary,
    is_for_sentinel: bool,
    mut steps: Steps,
) -> String {
    let mut text = String::with_capacity(8 << 10);
    for section in ALL.iter().filter(|section| wanted.contains(section)) {
        if !text.is_empty() {
            text.push_str("\r\n");
        }
        steps.next().await;
        let worker = worker.borrow();
        Info { worker: &worker, config: &worker.node().config, summary, is_for_sentinel }
            .section(section, &mut text);
    }
    text
}

struct Info<'a> {
    worker: &'a Worker,
    config: &'a Config,
    summary: &'a Summary,
    is_for_sentinel: bool,
}

impl Info<'_> {
    fn section(&self, name: &str, text: &mut String) {
        info::write_title(text, name);
        match name {
            "server" => self.server(text),
            "tls" => self.worker.shared().server.certificates.write_info(text),
            "clients" => self.clients(text),
            "memory" => self.memory(text),
            "tier" => crate::tier::write_info(
                self.worker,
                &self.summary.tier,
                &self.summary.keyspace,
                text,
            ),
            "persistence" => ringfort_persistence::info::write_section(
                self.worker,
                self.summary.keyspace.dirty,
                text,
            ),
            "stats" => self.stats(text),
            "replication" => {
                ringfort_links::info::write_section(self.worker, self.is_for_sentinel, text)
            }
            "cpu" => info::write_cpu(text),
            "modules" => ringfort_commands::modules::write_info(text),
            "search" => crate::search::write_info(self.worker, text),
            "commandstats" => self.command_stats(text),
            "errorstats" => self.error_stats(text),
            "latencystats" => self.latency_stats(text),
            "cluster" => {
                fields!(text, "cluster_enabled": u8::from(self.worker.node().cluster.is_some()));
            }
            "keyspace" => self.keyspace(text),
            "ringfort" => self.ringfort(text),
            _ => {}
        }
    }

    fn server(&self, text: &mut String) {
        self.config.write_process_info(self.worker, text);
        fields!(text, "availability_zone": self.config.valkey.availability_zone.to_string());
        if let Some(deadline_ms) = lock(&self.worker.node().shared.shutdown).deadline_ms {
            let left_ms = deadline_ms.saturating_sub(self.worker.server().now().mono_ms());
            fields!(text, "shutdown_in_milliseconds": left_ms);
        }
        self.listeners(text);
        fields!(text, "ringfort_version": RINGFORT_VERSION);
    }

    fn listeners(&self, text: &mut String) {
        let network = &self.config.network;
        let mut listeners = Vec::new();
        let binds: String = network.bind.hosts().map(|it| format!(",bind={}", it.name)).collect();
        if network.port != 0 {
            listeners.push(format!("name=tcp{binds},port={}", network.port));
        }
        if !network.unixsocket.is_empty() {
            listeners.push(format!("name=unix,bind={}", network.unixsocket.as_path().display()));
        }
        if let port @ 1.. = self.config.tls.tls_port {
            listeners.push(format!("name=tls{binds},port={port}"));
        }
        for (at, listener) in listeners.iter().enumerate() {
            let _ = write!(text, "listener{at}:{listener}\r\n");
        }
    }

    fn clients(&self, text: &mut String) {
        fields!(text,
            "connected_clients": self.summary.clients,
            "cluster_connections": 0,
            "maxclients": self.config.clients.maxclients,
            "client_recent_max_input_buffer": self.summary.input_bytes_max,
            "client_recent_max_output_buffer": self.summary.output_bytes_max,
            "blocked_clients": self.summary.blocked_clients,
            "tracking_clients": self.summary.tracking.clients,
            "pubsub_clients": self.summary.pubsub_clients,
            "watching_clients": self.summary.watching_clients,
            "active_clients": self.summary.active_clients,
            "clients_in_timeout_table": 0,
            "total_watched_keys": self.summary.watched_keys,
            "total_blocking_keys": self.summary.waited_keys,
            "total_blocking_keys_on_nokey": self.summary.waited_keys_of_groups,
        );
        info::write_pause(text, self.worker.server().holds());
    }

    fn memory(&self, text: &mut String) {
        let shared = &self.worker.node().shared;
        let MemoryFigures { accounts, peak, resident, active, backlog, replicas } =
            MemoryFigures::of(self.worker, self.summary);
        let Accounts { used_bytes: used, allocated_bytes: allocated, .. } = accounts;
        let startup = shared.server.startup_bytes();
        let dataset = self.summary.dataset_bytes as u64;
        let overhead = used.saturating_sub(dataset);
        let system = process::system_memory_bytes();
        let container = ringfort_config::cgroup::memory_limit().unwrap_or(0);
        let limit = self.config.memory.maxmemory.bytes();
        let ratio = if used > 0 { resident as f64 / used as f64 } else { 0.0 };
        let excess = resident as i64 - used as i64;
        // Scripts and functions run in the same Lua states.
        let machines =
            self.summary.scripts_bytes + self.worker.shared().stateful_libraries.memory_bytes();
        let machines = machines as u64;
        let (scripts, functions) =
            (shared.engine.scripts.figures(), shared.engine.functions.current());
        fields!(text,
            "used_memory": used,
            "used_memory_human": human(used),
            "used_memory_rss": resident,
            "used_memory_rss_human": human(resident),
            "used_memory_peak": peak,
            "used_memory_peak_human": human(peak),
            "used_memory_peak_time": shared.engine.peak_memory_time_s.load(Relaxed),
            "used_memory_peak_perc": format!("{:.2}%", used as f64 / peak.max(1) as f64 * 100.0),
            "used_memory_overhead": overhead,
            "used_memory_startup": startup,
            "used_memory_dataset": dataset,
            "used_memory_dataset_perc":
                format!("{:.2}%", dataset as f64 / used.saturating_sub(startup).max(1) as f64 * 100.0),
            "allocator_allocated": allocated,
            "allocator_active": active,
            "allocator_resident": active,
            "total_system_memory": system,
            "total_system_memory_human": human(system),
            "container_memory_limit": container,
            "container_memory_limit_human": human(container),
            "used_memory_lua": machines,
            "used_memory_vm_eval": machines,
            "used_memory_lua_human": human(machines),
            "used_memory_scripts_eval": scripts.text_bytes,
            "number_of_cached_scripts": scripts.scripts,
            "number_of_functions": functions.function_count(),
            "number_of_libraries": functions.libraries.size(),
            "used_memory_vm_functions": 0,
            "used_memory_vm_total": machines,
            "used_memory_vm_total_human": human(machines),
            "used_memory_functions": functions.source_bytes(),
            "used_memory_scripts": scripts.text_bytes + functions.source_bytes(),
            "used_memory_scripts_human": human((scripts.text_bytes + functions.source_bytes()) as u64),
            "maxmemory": limit,
            "maxmemory_human": human(limit),
            "maxmemory_policy": self.config.memory.maxmemory_policy.word(),
            "allocator_frag_ratio": format!("{:.2}", active as f64 / allocated.max(1) as f64),
            "allocator_frag_bytes": active - allocated,
            "allocator_rss_ratio": "1.00",
            "allocator_rss_bytes": 0,
            "rss_overhead_ratio": format!("{:.2}", resident as f64 / active.max(1) as f64),
            "rss_overhead_bytes": resident as i64 - active as i64,
            "mem_fragmentation_ratio": format!("{ratio:.2}"),
            "mem_fragmentation_bytes": excess,
            "mem_not_counted_for_evict": used.saturating_sub(accounts.counted_bytes),
            "mem_replication_backlog": backlog,
            "mem_total_replication_buffers": backlog + replicas,
            "mem_clients_slaves": replicas,
            "mem_clients_normal": self.summary.clients_bytes,
            "mem_cluster_links": self.summary.cluster_links_bytes,
            "mem_aof_buffer": shared.persistence.aof().unwritten_bytes(),
            "mem_allocator": "mimalloc",
            "active_defrag_running": self.summary.defrag_cpu_percent,
            "lazyfree_pending_objects": self.summary.detached_tables,
            "lazyfreed_objects": 0,
            "mem_counted_for_evict": accounts.counted_bytes,
        );
        for (at, Balance { name, bytes, is_counted }) in accounts.all.iter().enumerate() {
            let counted = u8::from(*is_counted);
            let _ = write!(text, "mem_account{at}:name={name},bytes={bytes},counted={counted}\r\n");
        }
    }

    fn stats(&self, text: &mut String) {
        let summary = self.summary;
        let keyspace = &summary.keyspace;
        let [commands, input, output, iterations, busy_us] = summary.rates;
        let counters = self.worker.node().shared.replication.counters();
        fields!(text,
            "total_connections_received": summary.total(|worker| worker.server.connections_received),
            "total_commands_processed": summary.total(|worker| worker.server.commands),
            "instantaneous_ops_per_sec": commands.round() as u64,
            "total_net_input_bytes": summary.total(|worker| worker.server.input_bytes),
            "total_net_output_bytes": summary.total(|worker| worker.server.output_bytes),
            "total_net_repl_input_bytes": counters.input_bytes.load(Relaxed),
            "total_net_repl_output_bytes": counters.output_bytes.load(Relaxed),
            "instantaneous_input_kbps": format!("{:.2}", input / 1024.0),
            "instantaneous_output_kbps": format!("{:.2}", output / 1024.0),
            "instantaneous_input_repl_kbps": "0.00",
            "instantaneous_output_repl_kbps": "0.00",
            "rejected_connections": summary.total(|worker| worker.server.connections_rejected),
            "sync_full": counters.sync_full.load(Relaxed),
            "sync_partial_ok": counters.sync_partial_ok.load(Relaxed),
            "sync_partial_err": counters.sync_partial_err.load(Relaxed),
            "expired_keys": keyspace.expired_keys,
            "expired_fields": keyspace.expired_fields,
            "expired_subkeys": keyspace.expired_fields,
            "expired_subkeys_active": keyspace.expired_fields_active,
            "expired_keys_active": keyspace.expired_keys_active,
            "expired_stale_perc": "0.00",
            "expired_time_cap_reached_count": keyspace.expired_time_cap_reached,
            "expire_cycle_cpu_milliseconds": keyspace.expire_cycle_cpu_us / 1000,
            "evicted_keys": keyspace.evicted_keys,
            "evicted_clients": summary.total(|worker| worker.server.evicted_clients),
            "evicted_scripts": self.worker.shared().scripts.figures().evicted,
            "total_eviction_exceeded_time": 0,
            "current_eviction_exceeded_time": 0,
            "keyspace_hits": keyspace.keyspace_hits,
            "keyspace_misses": keyspace.keyspace_misses,
            "pubsub_channels": summary.pubsub.channels,
            "pubsub_patterns": summary.pubsub.patterns,
            "pubsubshard_channels": summary.pubsub.shard_channels,
            "latest_fork_usec": 0,
            "total_forks": 0,
            "migrate_cached_sockets": 0,
            "slave_expires_tracked_keys": summary.own_expiries,
            "active_defrag_hits": keyspace.defrag.hits,
            "active_defrag_misses": keyspace.defrag.misses,
            "active_defrag_key_hits": keyspace.defrag.key_hits,
            "active_defrag_key_misses": keyspace.defrag.key_misses,
            "total_active_defrag_time": keyspace.defrag.cpu_us / 1000,
            "current_active_defrag_time": summary.defrag_running_ms,
            "tracking_total_keys": summary.tracking.keys,
            "tracking_total_items": summary.tracking.items,
            "tracking_total_prefixes": summary.tracking.prefixes,
            "unexpected_error_replies": self.worker.node().shared.stream.unexpected_errors.load(Relaxed),
            "total_error_replies": summary.total(|worker| worker.error_replies),
            "dump_payload_sanitizations": 0,
            "total_reads_processed": summary.total(|worker| worker.enters),
            "total_writes_processed": summary.total(|worker| worker.server.iterations),
            "io_threaded_reads_processed": 0,
            "io_threaded_writes_processed": 0,
            "reply_buffer_shrinks": 0,
            "reply_buffer_expands": 0,
            "eventloop_cycles": summary.total(|worker| worker.server.iterations),
            "eventloop_duration_sum": summary.total(|worker| worker.server.busy_us),
            "eventloop_duration_cmd_sum": summary.total(|worker| worker.commands_ns) / 1000,
            "instantaneous_eventloop_cycles_per_sec": iterations.round() as u64,
            "instantaneous_eventloop_duration_usec":
                (if iterations > 0.0 { busy_us / iterations } else { 0.0 }).round() as u64,
            "client_query_buffer_limit_disconnections":
                summary.total(|worker| worker.server.query_limit_disconnections),
            "client_output_buffer_limit_disconnections":
                summary.total(|worker| worker.server.output_limit_disconnections),
        );
        info::write_denied(text, summary.workers.iter().map(|worker| &worker.server));
    }

    fn command_stats(&self, text: &mut String) {
        for (spec, counter) in self.summary.commands.commands() {
            let us = counter.ns / 1000;
            let each = if counter.calls > 0 {
                counter.ns as f64 / 1000.0 / counter.calls as f64
            } else {
                0.0
            };
            let _ = write!(
                text,
                "cmdstat_{}:calls={},usec={us},usec_per_call={each:.2},rejected_calls={},failed_calls={}\r\n",
                spec.name, counter.calls, counter.rejected, counter.failed
            );
        }
    }

    fn error_stats(&self, text: &mut String) {
        for (code, count) in &self.summary.commands.errors {
            // Scripts can return arbitrary error codes.
            let code = code.replace(['#', ':'], "_");
            let _ = write!(text, "errorstat_{code}:count={count}\r\n");
        }
    }

    fn latency_stats(&self, text: &mut String) {
        let percentiles = &self.config.monitoring.latency_tracking_info_percentiles.0;
        for (spec, counter) in self.summary.commands.commands() {
            if counter.histogram.is_empty() {
                continue;
            }
            let _ = write!(text, "latency_percentiles_usec_{}:", spec.name);
            for (at, percent) in percentiles.iter().enumerate() {
                let comma = if at > 0 { "," } else { "" };
                let us = counter.percentile_ns(*percent) as f64 / 1000.0;
                let _ = write!(text, "{comma}p{}={us:.3}", Percentiles::text(*percent));
            }
            text.push_str("\r\n");
        }
    }

    fn keyspace(&self, text: &mut String) {
        for (at, database) in self.summary.databases.iter().enumerate() {
            if database.keys > 0 {
                let (keys, expires, ttl) =
                    (database.keys, database.expires, database.average_ttl_ms);
                let _ = write!(text, "db{at}:keys={keys},expires={expires},avg_ttl={ttl}");
                // Valkey 9 and Redis 7.4 each have a name for this. Omit both when it is zero, so that
                // the line matches Redis 7.2.
                if database.with_field_expiries > 0 {
                    let hashes = database.with_field_expiries;
                    let _ = write!(text, ",keys_with_volatile_items={hashes},subexpiry={hashes}");
                }
                text.push_str("\r\n");
            }
        }
    }

    /// Appends the fields of INFO's `ringfort` section, which Redis does not have: lock, event
    /// loop, snapshot and replication statistics, and one line per worker.
    fn ringfort(&self, text: &mut String) {
        let summary = self.summary;
        fields!(text,
            "ringfort_version": RINGFORT_VERSION,
            "shards": self.worker.server().workers(),
            // Deprecated: a worker never forwards a command to another one.
            "hops": 0,
            "hop_batches": 0,
            "claim_waits": summary.total(|worker| worker.stats.lock_waits),
            "whole_node_locks": summary.node_locks.values().sum::<u64>(),
            "long_commands": summary.total(|worker| worker.stats.long_commands),
            "script_busy": u8::from(self.worker.shared().restrictions.forbid(Actions::SCRIPT_KEYS)),
            "multi_shard_commands": summary.total(|worker| worker.stats.transactions),
            "ring_rounds": summary.total(|worker| worker.server.iterations),
            "ring_enters": summary.total(|worker| worker.enters),
            "sleeps": summary.total(|worker| worker.server.sleeps),
            // Deprecated: the former name of `sleeps`.
            "parks": summary.total(|worker| worker.server.sleeps),
            "connections_moved": summary.total(|worker| worker.server.connections_moved),
            "spins": summary.total(|worker| worker.server.spins),
            "spins_fruitful": summary.total(|worker| worker.server.spins_fruitful),
        );
        for (at, (command, count)) in summary.node_locks.iter().enumerate() {
            let _ = write!(text, "whole_node_lock{at}:command={command},count={count}\r\n");
        }
        ringfort_links::info::write_own_fields(self.worker, self.summary.handed_over_bytes, text);
        let uptime_us =
            (ringfort_net::clock::wall_clock_ms() - self.worker.shared().server.started_ms).max(1)
                * 1000;
        for (at, worker) in summary.workers.iter().enumerate() {
            let _ = write!(
                text,
                "core{at}:commands={},claim_waits={},rounds={},enters={},sleeps={},spin_share={:.4},keys={},clients={},\
                 memory={},log_offset={},hops=0\r\n",
                worker.server.commands,
                worker.stats.lock_waits,
                worker.server.iterations,
                worker.enters,
                worker.server.sleeps,
                worker.server.spin_us as f64 / uptime_us as f64,
                worker.keys,
                worker.clients,
                worker.memory_bytes,
                worker.log_offset
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::human;

    #[test]
    fn byte_counts_are_human_readable() {
        for (bytes, text) in
            [(0, "0B"), (1023, "1023B"), (1536, "1.50K"), (5 << 20, "5.00M"), (3 << 30, "3.00G")]
        {
            assert_eq!(human(bytes), text);
        }
    }
}
