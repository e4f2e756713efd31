//! The cost of a GET on two workers with one port each, compared with one worker.

use super::{Trial, assign_all_slots};
use crate::client::{Client, Reply, ask, encode_command};
use crate::compare::{Figure, Measurement};
use crate::error::Failure;
use crate::generator::{self, Requests};
use crate::keys::BENCHMARK_KEY_DIGITS;

/// The number of keys per hash tag in the worker port benchmark. Each command in a pipeline uses
/// its own tag.
const KEYS_PER_TAG: u64 = 5_000;
/// The number of client connections that the benchmark opens for the load on each worker.
const CONNECTIONS: usize = 25;
const VALUE: [u8; 64] = [b'x'; 64];
const SLOTS_PER_STRIPE: i64 = 64;

/// Measures the CPU time per GET on Ringfort cluster nodes with one and with two workers. Two
/// concurrent loads each read the keys of one worker, on two workers through that worker's own
/// port. Other servers have no such ports, so they return no results.
pub fn cost(trial: &Trial) -> Measurement {
    if !trial.program.is_ringfort {
        return Ok(Vec::new());
    }
    let cpus = trial.setup.both_cpus();
    let try_start = |workers| {
        assign_all_slots(trial.start(&cpus, workers, &["--cluster-shard-ports", "yes"])?)
    };
    // Worker ports follow the node's port and may be in use, so retry once.
    let start = |workers| try_start(workers).or_else(|_| try_start(workers));
    let nodes = [start(1)?, start(2)?];
    let mut loads = Vec::new();
    for worker in 0..2 {
        let tags = tags_of(&mut nodes[0].client()?, worker, trial.options.pipeline.max(1))?;
        for node in &nodes {
            fill(&mut node.client()?, &tags)?;
        }
        let keys: Vec<Vec<u8>> = tags.iter().map(|tag| [tag, &b"#"[..]].concat()).collect();
        let commands: Vec<[&[u8]; 2]> = keys.iter().map(|key| [&b"GET"[..], key]).collect();
        let commands: Vec<&[&[u8]]> = commands.iter().map(<[_; 2]>::as_slice).collect();
        loads.push(Requests::of_commands(&commands, KEYS_PER_TAG));
    }

    let [one, two] = trial.alternate(|index, window| {
        let node = &nodes[index];
        let run = |requests, worker: u16| {
            let port = if index == 0 { node.port } else { node.port + 1 + worker };
            generator::run_requests(requests, CONNECTIONS, port, Some(node.pid), window / 8, window)
        };
        let [first, second] = std::thread::scope(|scope| {
            let threads = [scope.spawn(|| run(&loads[0], 0)), scope.spawn(|| run(&loads[1], 1))];
            threads.map(|thread| thread.join().expect("a load thread panicked"))
        });
        // Each load has attributed all of the server's CPU time to its own requests.
        Ok(1.0 / (1.0 / first?.cpu_us()? + 1.0 / second?.cpu_us()?))
    })?;
    Ok(vec![
        Figure::cost("worker ports, 1 worker, µs", 2, one),
        Figure::cost("worker ports, 2 workers, µs", 2, two),
        Figure::cost("worker ports, 2 workers / 1 worker", 2, two / one),
    ])
}

/// Returns `count` key prefixes with hash tags that `worker` (0 or 1) owns on a two-worker node.
fn tags_of(client: &mut Client, worker: i64, count: usize) -> Result<Vec<Vec<u8>>, Failure> {
    let mut tags = Vec::new();
    for number in 0.. {
        if tags.len() == count {
            break;
        }
        let tag = format!("{{{number}}}:");
        if let Reply::Integer(slot) = ask(client, &["CLUSTER", "KEYSLOT", &tag])?
            && slot / SLOTS_PER_STRIPE % 2 == worker
        {
            tags.push(tag.into_bytes());
        }
    }
    Ok(tags)
}

fn fill(client: &mut Client, tags: &[Vec<u8>]) -> Result<(), Failure> {
    let failed = || Failure::io("filling a server with keys");
    for number in 0..KEYS_PER_TAG {
        let mut request = Vec::new();
        for tag in tags {
            let digits = format!("{number:0BENCHMARK_KEY_DIGITS$}");
            encode_command(&mut request, &[b"SET", &[tag, digits.as_bytes()].concat(), &VALUE]);
        }
        client.send(&request).map_err(failed())?;
        for _ in tags {
            client.reply().map_err(failed())?;
        }
    }
    Ok(())
}
