//! Helpers for measuring replication and snapshots: attaching a replica, generating writes of
//! incompressible values, and sampling peak memory.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::background::BackgroundTask;
use crate::client::{Client, Reply, ask, encode_command, info_field};
use crate::error::Failure;
use crate::generator::Random;
use crate::keys::KeyShape;
use crate::process::tree_pss_bytes;
use crate::server::Server;
use crate::wait::wait_until;

pub const WRITER_PIPELINE: usize = 16;

const SYNC_MAX: Duration = Duration::from_secs(600);
/// The interval between samples of a server's memory usage. It is long because reading the usage
/// blocks the process's page faults.
const MEMORY_INTERVAL: Duration = Duration::from_millis(250);

/// Makes `replica` replicate `primary` by sending it REPLICAOF, without waiting for the sync.
pub fn replicate(replica: &Server, primary: &Server) -> Result<(), Failure> {
    match ask(&mut replica.client()?, &["REPLICAOF", "127.0.0.1", &primary.port.to_string()])? {
        Reply::Simple(_) => Ok(()),
        other => Err(Failure::server(&replica.name, format!("REPLICAOF returned {other:?}"))),
    }
}

/// Waits until the replica has finished its full sync. The timeout counts from `began`.
pub fn wait_for_link(replica: &Server, began: Instant) -> Result<(), Failure> {
    let mut client = replica.client()?;
    while info_field(&client.info("replication")?, "master_link_status") != Some("up") {
        if began.elapsed() > SYNC_MAX {
            return Err(Failure::server(&replica.name, "the link did not come up"));
        }
        thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

/// Waits until a synchronous primary has a quorum and `count` connected members, including itself.
/// Returns at once if it replicates asynchronously.
pub fn wait_for_members(primary: &Server, count: usize) -> Result<(), Failure> {
    let (mut client, count) = (primary.client()?, count.to_string());
    wait_until("all replicas are members", || {
        let info = client.info("replication")?;
        let has_all = info_field(&info, "quorum_connected_members") == Some(&count);
        Ok(info_field(&info, "quorum_status").is_none_or(|status| status == "ok" && has_all))
    })
}

/// Waits until both servers have the same replication offset. The timeout counts from `began`.
pub fn wait_until_caught_up(
    primary: &Server,
    replica: &Server,
    began: Instant,
) -> Result<(), Failure> {
    let (mut source, mut target) = (primary.client()?, replica.client()?);
    loop {
        let written = source.info("replication")?;
        let applied = target.info("replication")?;
        let offset = |info: &str| info_field(info, "master_repl_offset").map(str::to_owned);
        if offset(&written).is_some() && offset(&written) == offset(&applied) {
            return Ok(());
        }
        if began.elapsed() > SYNC_MAX {
            return Err(Failure::server(&replica.name, "the replica did not catch up"));
        }
        thread::sleep(Duration::from_millis(10));
    }
}

/// Returns how long it takes to send `bytes` from a thread on `cpu` through a loopback socket into
/// fresh memory, which is the least that a full sync must do.
pub fn loopback_seconds(bytes: usize, cpu: usize) -> Result<f64, Failure> {
    let transfer = || -> std::io::Result<f64> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let mut sender = TcpStream::connect(listener.local_addr()?)?;
        let (mut receiver, began) = (listener.accept()?.0, Instant::now());
        let sending = thread::spawn(move || {
            let mut cpus = rustix::thread::CpuSet::new();
            cpus.set(cpu);
            rustix::thread::sched_setaffinity(None, &cpus)?;
            let piece = vec![1; 1 << 20];
            (0..bytes.div_ceil(piece.len())).try_for_each(|_| sender.write_all(&piece))
        });
        let mut received = Vec::with_capacity(bytes + (2 << 20));
        receiver.read_to_end(&mut received)?;
        let seconds = began.elapsed().as_secs_f64();
        sending.join().expect("the sender does not panic").map(|()| seconds)
    };
    transfer().map_err(Failure::io("sending through a loopback socket"))
}

/// A source of incompressible values: slices of a buffer of random bytes.
pub struct RandomValues {
    bytes: Vec<u8>,
    length: usize,
}

impl RandomValues {
    pub fn new(length: usize) -> RandomValues {
        let mut random = Random::new(5);
        let bytes = (0..(4 << 20) + length).map(|_| random.below(256) as u8).collect();
        RandomValues { bytes, length }
    }

    pub fn pick(&self, random: &mut Random) -> &[u8] {
        let at = random.below((self.bytes.len() - self.length) as u64) as usize;
        &self.bytes[at..at + self.length]
    }
}

/// Sends `count` pipelined SETs with random values from `values`, and fails unless all replies are
/// OK. `number` supplies the number in each key's name.
pub fn set_batch(
    client: &mut Client,
    values: &RandomValues,
    random: &mut Random,
    count: u64,
    mut number: impl FnMut(&mut Random) -> u64,
) -> Result<(), Failure> {
    let mut request = Vec::with_capacity(count as usize * (values.length + 64));
    let mut key = Vec::new();
    for _ in 0..count {
        key.clear();
        KeyShape::Benchmark.write(number(random), &mut key);
        encode_command(&mut request, &[b"SET", &key, values.pick(random)]);
    }
    client.send(&request).map_err(Failure::io("writing keys"))?;
    for _ in 0..count {
        match client.reply().map_err(Failure::io("writing keys"))? {
            Reply::Simple(text) if text == "OK" => {}
            other => return Err(Failure::Setup(format!("SET returned {other:?}"))),
        }
    }
    Ok(())
}

pub fn fill_randomly(server: &Server, keys: u64, values: &RandomValues) -> Result<(), Failure> {
    let mut client = server.client()?;
    let mut random = Random::new(11);
    let mut next = 0;
    while next < keys {
        let count = 200.min(keys - next);
        set_batch(&mut client, values, &mut random, count, |_| {
            next += 1;
            next - 1
        })?;
    }
    Ok(())
}

/// A background connection that overwrites random keys at full speed.
pub struct Writer {
    task: BackgroundTask<()>,
    written: Arc<AtomicU64>,
}

impl Writer {
    pub fn start(server: &Server, keys: u64, values: RandomValues) -> Result<Writer, Failure> {
        let mut client = server.client()?;
        let written = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&written);
        let task = BackgroundTask::start(move |stop| {
            let mut random = Random::new(17);
            let count = WRITER_PIPELINE as u64;
            while !stop.load(Ordering::Relaxed) {
                set_batch(&mut client, &values, &mut random, count, |random| random.below(keys))?;
                counter.fetch_add(count, Ordering::Relaxed);
            }
            Ok(())
        });
        Ok(Writer { task, written })
    }

    pub fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    pub fn stop(self) -> Result<(), Failure> {
        self.task.finish()
    }
}

/// The peak memory usage of a server and its child processes during a benchmark: proportional set
/// size with and without the replication log, and the log's size. Each field is a separate maximum.
#[derive(Clone, Copy, Debug, Default)]
pub struct PeakMemory {
    pub pss_bytes: u64,
    pub pss_without_log_bytes: u64,
    pub log_bytes: u64,
}

pub struct MemorySampler {
    task: BackgroundTask<PeakMemory>,
}

impl MemorySampler {
    pub fn start(server: &Server) -> Result<MemorySampler, Failure> {
        let mut client = server.client()?;
        let pid = server.pid;
        let task = BackgroundTask::start(move |stop| {
            let mut peak = PeakMemory::default();
            loop {
                let last = stop.load(Ordering::Relaxed);
                let log_bytes =
                    info_field(&client.info("memory")?, "mem_total_replication_buffers")
                        .and_then(|text| text.parse().ok())
                        .unwrap_or(0);
                let pss_bytes = tree_pss_bytes(pid)?;
                let without = pss_bytes.saturating_sub(log_bytes);
                peak = PeakMemory {
                    pss_bytes: peak.pss_bytes.max(pss_bytes),
                    pss_without_log_bytes: peak.pss_without_log_bytes.max(without),
                    log_bytes: peak.log_bytes.max(log_bytes),
                };
                if last {
                    return Ok(peak);
                }
                thread::sleep(MEMORY_INTERVAL);
            }
        });
        Ok(MemorySampler { task })
    }

    pub fn stop(self) -> Result<PeakMemory, Failure> {
        self.task.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_differ_and_have_the_requested_length() {
        let values = RandomValues::new(100);
        let mut random = Random::new(1);
        let one = values.pick(&mut random).to_vec();
        assert_eq!(one.len(), 100);
        assert_ne!(one, values.pick(&mut random));
    }
}
