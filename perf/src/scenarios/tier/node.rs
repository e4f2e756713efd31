//! The measurements of a node with a tier for which memcached has no counterpart.

use std::io::{self, BufRead, BufReader, Write};
use std::thread;
use std::time::Instant;

use super::Data;
use super::cgroup::MemoryLimit;
use super::fio::Fio;
use super::readers::{Connection, DEPTH, Readers};
use super::spinner::Spinner;
use super::steal::CpuTimes;
use crate::client::{Client, expect_ok, info_field};
use crate::compare::{Figure, Measurement, Setup};
use crate::error::Failure;
use crate::generator::Random;
use crate::probe::{Latencies, Probe};
use crate::process::peak_rss_bytes;
use crate::replication::{RandomValues, fill_randomly, set_batch};
use crate::server::Server;
use crate::wait::wait_until;

/// The length of a benchmark's key.
const KEY_BYTES: f64 = 16.0;
/// The length of the mark that ends a diskless payload.
const MARK_BYTES: usize = 40;

/// The fields are dropped in this order, so the process exits first.
pub struct Node {
    pub server: Server,
    _limit: MemoryLimit,
    data: Data,
}

impl Node {
    pub fn start_filled(setup: &Setup, data: Data) -> Result<Node, Failure> {
        let memory = data.memory_bytes.to_string();
        let disk = data.disk_bytes().to_string();
        let node = Node::start(setup, data, &["--maxmemory", &memory, "--tier-size", &disk])?;
        node.fill()?;
        Ok(node)
    }

    fn start(setup: &Setup, data: Data, options: &[&str]) -> Result<Node, Failure> {
        let common = ["--tier-dir", ".", "--repl-diskless-sync-delay", "0"];
        let server = setup.start(&setup.programs[0], &[&common, options].concat())?;
        let limit = MemoryLimit::apply(server.pid, data.cgroup_bytes())?;
        Ok(Node { server, _limit: limit, data })
    }

    fn fill(&self) -> Result<(), Failure> {
        fill_randomly(&self.server, self.data.keys(), &RandomValues::new(self.data.value_bytes))
    }

    pub fn start_readers(&self, seed: u64) -> Result<Readers, Failure> {
        Readers::start(self.data, seed, || Client::connect(self.server.port).map(Connection::Resp))
    }

    pub fn cold_reads(&self) -> Result<f64, Failure> {
        self.number("tier_reads")
    }

    pub fn hot_key_latency(&self, setup: &Setup, fio: &Fio) -> Measurement {
        expect_ok(&mut self.server.client()?, &["SET", "hot", "value"])?;
        let probe = Probe::start_with(&self.server, |_, key| key.extend_from_slice(b"hot"))?;
        thread::sleep(setup.window());
        let idle = Latencies::of(probe.take().at_socket)?;
        let readers = self.start_readers(2)?;
        let cpu_times = CpuTimes::now()?;
        probe.take();
        thread::sleep(setup.window());
        let loaded = Latencies::of(probe.take().at_socket)?;
        let steal_percent = cpu_times.steal_percent_since()?;
        readers.stop()?;
        let spinner = Spinner::start(setup.server_cpu);
        probe.take();
        fio.random_reads_per_second(setup, self.data.value_bytes, DEPTH, setup.load_cpu)?;
        let with_fio = Latencies::of(probe.take().at_socket)?;
        spinner.stop()?;
        probe.stop()?;
        Ok(vec![
            self.data.cost("median on an idle node, µs", 0, idle.p50_us),
            self.data.cost("median during cold reads, µs", 0, loaded.p50_us),
            self.data.cost("steal time during cold reads, %", 1, steal_percent),
            self.data.cost("p99 on an idle node, µs", 0, idle.p99_us),
            self.data.cost("p99 during cold reads, µs", 0, loaded.p99_us),
            self.data.cost("p99 during fio's reads with a busy CPU, µs", 0, with_fio.p99_us),
        ])
    }

    /// Overwrites twice the data at random. Only the second half counts, in which the collector
    /// has reached its steady state.
    pub fn overwrites(&self) -> Measurement {
        let mut random = Random::new(17);
        self.overwrite_once(&mut random)?;
        let written_before = self.number("tier_written_bytes")?;
        let began = Instant::now();
        self.overwrite_once(&mut random)?;
        let seconds = began.elapsed().as_secs_f64();
        let written = self.number("tier_written_bytes")? - written_before;
        let space = self.number("tier_used_bytes")? / self.number("tier_live_bytes")?;
        let sent = self.data.bytes() as f64;
        Ok(vec![
            self.data.cost("disk space per live byte", 2, space),
            self.data.cost("bytes written per byte of values set", 2, written / sent),
            Figure::rate(self.data.label("values set, MB/s"), 0, sent / 1e6 / seconds),
        ])
    }

    fn overwrite_once(&self, random: &mut Random) -> Result<(), Failure> {
        const BATCH: u64 = 64;
        let mut client = self.server.client()?;
        let values = RandomValues::new(self.data.value_bytes);
        let keys = self.data.keys();
        for _ in 0..keys / BATCH {
            set_batch(&mut client, &values, random, BATCH, |random| random.below(keys))?;
        }
        Ok(())
    }

    pub fn full_sync(&self) -> Measurement {
        let began = Instant::now();
        let bytes = discard_full_sync(self.server.port).map_err(Failure::io("SYNC"))?;
        let seconds = began.elapsed().as_secs_f64();
        if bytes < self.data.bytes() {
            return Err(Failure::server(&self.server.name, format!("sent only {bytes} bytes")));
        }
        let peak = peak_rss_bytes(self.server.pid)? as f64;
        Ok(vec![
            Figure::rate(self.data.label("MB/s"), 0, bytes as f64 / 1e6 / seconds),
            self.data.cost(
                "peak RSS per byte of maxmemory",
                2,
                peak / self.data.memory_bytes as f64,
            ),
        ])
    }

    /// Fills a node that keeps no value in memory.
    pub fn memory_per_cold_key(setup: &Setup, data: Data) -> Measurement {
        let disk = data.disk_bytes().to_string();
        let memory = data.memory_bytes.to_string();
        let options = ["--maxmemory", &memory, "--tier-size", &disk, "--tier-eager", "yes"];
        let node = Node::start(setup, data, &options)?;
        let before = node.counted_bytes()?;
        node.fill()?;
        let keys = data.keys() as f64;
        wait_until("all values are cold", || Ok(node.number("tier_keys")? == keys))?;
        let per_key = (node.counted_bytes()? - before) / keys;
        Ok(vec![data.cost("bytes per cold key beyond its name", 1, per_key - KEY_BYTES)])
    }

    /// Returns the memory in use, without the tier's buffers.
    fn counted_bytes(&self) -> Result<f64, Failure> {
        let info = self.server.client()?.info("memory")?;
        self.number_in(&info, "mem_counted_for_evict")
    }

    fn number(&self, field: &str) -> Result<f64, Failure> {
        self.number_in(&self.server.client()?.info("tier")?, field)
    }

    fn number_in(&self, info: &str, field: &str) -> Result<f64, Failure> {
        let number = info_field(info, field).and_then(|text| text.parse().ok());
        number.ok_or_else(|| Failure::server(&self.server.name, format!("INFO lacks {field}")))
    }
}

/// Asks for a diskless full sync, and returns the number of bytes up to its final mark.
fn discard_full_sync(port: u16) -> io::Result<u64> {
    let mut stream = Client::open(port)?;
    stream.write_all(b"REPLCONF capa eof rdb-only 1\r\nSYNC\r\n")?;
    let mut reader = BufReader::with_capacity(1 << 20, stream);
    let mut header = String::new();
    while !header.starts_with("$EOF:") {
        header.clear();
        if reader.read_line(&mut header)? == 0 || header.starts_with('-') {
            return Err(io::Error::other(format!("no payload: {header}")));
        }
    }
    let mark = header.trim_start_matches("$EOF:").trim_end().as_bytes();
    let mut tail = Vec::new();
    let mut bytes = 0;
    while !tail.ends_with(mark) {
        let received = reader.fill_buf()?;
        let length = received.len();
        if length == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        tail.drain(..tail.len().saturating_sub(MARK_BYTES));
        tail.extend_from_slice(&received[length.saturating_sub(MARK_BYTES)..]);
        reader.consume(length);
        bytes += length as u64;
    }
    Ok(bytes)
}
