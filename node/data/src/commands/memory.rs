//! MEMORY STATS, DOCTOR, MALLOC-STATS, PURGE.

use std::sync::atomic::Ordering::Relaxed;

use ringfort_commands::table::NodeCommand;
use ringfort_core::keyspace::debug::{self, DatabaseMemory};
use ringfort_resp::Reply;
use ringfort_resp::error::Error;
use ringfort_server::process;
use ringfort_server::tasks::on_all_workers;

use crate::worker::{Client, Worker};

pub async fn run(client: Client, which: NodeCommand) -> Result<Vec<u8>, Error> {
    match which {
        NodeCommand::MemoryStats => Ok(stats(&client).await),
        NodeCommand::MemoryDoctor => Ok(doctor(&client)),
        NodeCommand::MemoryMallocStats => {
            let worker = client.worker.borrow();
            let mut text =
                String::from("mimalloc; bytes allocated minus bytes freed, per worker:\n");
            for (at, counters) in worker.shared().server.workers.iter().enumerate() {
                text.push_str(&format!("worker {at}: {}\n", counters.memory_bytes.load(Relaxed)));
            }
            let heap = ringfort_heap::usage();
            text.push_str(&format!("data heap allocated: {}\n", heap.allocated_bytes));
            text.push_str(&format!("data heap resident: {}\n", heap.resident_bytes));
            text.push_str(&format!("resident: {}\n", process::resident_bytes()));
            Ok(client.reply(|reply| reply.verbatim("txt", &text)))
        }
        NodeCommand::MemoryPurge => {
            ringfort_server::memory::purge(&client.worker).await;
            Ok(client.reply(|reply| reply.ok()))
        }
        _ => unreachable!("not a MEMORY command"),
    }
}

async fn stats(client: &Client) -> Vec<u8> {
    let parts = on_all_workers(&client.worker, |worker: &mut Worker| {
        let clients_bytes: usize = worker
            .server()
            .connections()
            .iter()
            .map(|(_, connection)| connection.memory_bytes())
            .sum();
        (
            debug::memory_part(worker.keyspace()),
            clients_bytes + worker.server().shared_buffer_bytes(),
        )
    })
    .await;
    let mut databases: Vec<DatabaseMemory> = Vec::new();
    let mut clients_bytes = 0;
    for (part, bytes) in &parts {
        clients_bytes += bytes;
        databases.resize(databases.len().max(part.len()), DatabaseMemory::default());
        databases.iter_mut().zip(part).for_each(|(whole, part)| whole.add(part));
    }
    let worker = client.worker.borrow();
    let used = worker.memory_bytes();
    let peak = worker.shared().peak_memory_bytes.load(Relaxed).max(used as i64) as u64;
    let startup = worker.shared().server.startup_bytes();
    let resident = process::resident_bytes();
    let active = used + ringfort_heap::usage().wasted_bytes() as u64;
    let keys: u64 = databases.iter().map(|database| database.keys as u64).sum();
    let dataset: u64 = databases.iter().map(|database| database.entry_bytes as u64).sum();
    let overhead = used.saturating_sub(dataset);
    let filled: Vec<(usize, &DatabaseMemory)> =
        databases.iter().enumerate().filter(|(_, database)| database.keys > 0).collect();
    let percent = |part: u64, whole: u64| part as f64 / whole.max(1) as f64 * 100.0;
    let ratio = resident as f64 / used.max(1) as f64;
    client.reply(|reply| {
        let int = |reply: &mut Reply, name: &str, value: u64| {
            reply.text(name);
            reply.int(value as i64);
        };
        reply.map(27 + filled.len());
        int(reply, "peak.allocated", peak);
        int(reply, "total.allocated", used);
        int(reply, "startup.allocated", startup);
        int(reply, "replication.backlog", 0);
        int(reply, "clients.slaves", 0);
        int(reply, "clients.normal", clients_bytes as u64);
        int(reply, "cluster.links", 0);
        int(reply, "aof.buffer", worker.node().shared.persistence.append_only.unwritten_bytes());
        int(reply, "lua.caches", 0);
        int(reply, "functions.caches", 0);
        for (at, database) in &filled {
            reply.text(&format!("db.{at}"));
            reply.map(3);
            int(reply, "overhead.hashtable.main", database.table_bytes as u64);
            int(reply, "overhead.hashtable.expires", 0);
            int(reply, "overhead.hashtable.slot-to-keys", 0);
        }
        int(reply, "overhead.total", overhead);
        int(reply, "keys.count", keys);
        int(reply, "keys.bytes-per-key", used.saturating_sub(startup) / keys.max(1));
        int(reply, "dataset.bytes", dataset);
        reply.text("dataset.percentage");
        reply.double(percent(dataset, used.saturating_sub(startup)));
        reply.text("peak.percentage");
        reply.double(percent(used, peak));
        int(reply, "allocator.allocated", used);
        int(reply, "allocator.active", active);
        int(reply, "allocator.resident", active);
        reply.text("allocator-fragmentation.ratio");
        reply.double(active as f64 / used.max(1) as f64);
        int(reply, "allocator-fragmentation.bytes", active - used);
        reply.text("allocator-rss.ratio");
        reply.double(1.0);
        int(reply, "allocator-rss.bytes", 0);
        reply.text("rss-overhead.ratio");
        reply.double(resident as f64 / active.max(1) as f64);
        reply.text("rss-overhead.bytes");
        reply.int(resident as i64 - active as i64);
        reply.text("fragmentation");
        reply.double(ratio);
        reply.text("fragmentation.bytes");
        reply.int(resident as i64 - used as i64);
    })
}

fn doctor(client: &Client) -> Vec<u8> {
    let worker = client.worker.borrow();
    let used = worker.memory_bytes();
    let resident = process::resident_bytes();
    let text = if used < 5 << 20 {
        "The dataset is too small for a memory analysis."
    } else if resident > used + used / 2 {
        "Resident memory is more than 1.5 times the allocated memory. Enable activedefrag to compact it, or run MEMORY PURGE to release free pages."
    } else {
        "No memory problems were found."
    };
    client.reply(|reply| reply.verbatim("txt", text))
}
