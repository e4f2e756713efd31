//! MEMORY STATS, DOCTOR, MALLOC-STATS, PURGE.

use std::sync::atomic::Ordering::Relaxed;

use ringfort_commands::table::NodeCommand;
use ringfort_resp::error::Error;
use ringfort_server::process;

use crate::commands::info;
use crate::worker::Client;

pub async fn run(client: Client, which: NodeCommand) -> Result<Vec<u8>, Error> {
    match which {
        NodeCommand::MemoryStats => Ok(info::memory::stats(&client).await),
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
