//! Benchmarks the replication log: appending one event loop iteration's commands, with one or two
//! writers, and reading.
//!
//! This is the cost of every write once a replica is attached. It also compares two ways to reserve
//! space in the log: a lock (the current design) and an atomic add. `reserve` is the best case for
//! the atomic add: it reuses one ring buffer, so it allocates no blocks, inserts no SELECT (which
//! would require ordering before the add), and has no readers. Both variants copy the same bytes.
//! When run as a test, it only checks the results.
//!
//! The table shows the time for each writer to append one batch of commands. It was measured on two
//! virtual CPUs of a shared machine (thin LTO; lowest and highest central estimate of three runs):
//!
//! | commands | lock, 1 writer | reserve, 1 writer | lock, 2 writers | reserve, 2 writers |
//! | --- | --- | --- | --- | --- |
//! | 1 | 24-35 ns | 7-11 ns | 46-86 ns | 13-126 ns |
//! | 16 | 230-358 ns | 74-124 ns | 429-1012 ns | 98-400 ns |
//! | 100 | 1.4-2.1 us | 0.5-0.7 us | 2.6-5.0 us | 0.9-2.3 us |
//!
//! The lock costs at most about 20 ns per batch. The rest is the copy: `lock` writes to newly
//! allocated blocks, while `reserve` writes to one buffer that stays cached. A command costs 14 to
//! 25 ns, and two writers mostly wait for each other's copy. The lock stays unless a machine with
//! many cores shows otherwise. With two threads on two busy CPUs `reserve` varies widely, because a
//! writer that waits to commit may lose a whole time slice.

use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use ringfort_replication::log::{Log, Reader};
use std::cell::UnsafeCell;
use std::hint::black_box;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Barrier};
use std::thread;
use std::time::{Duration, Instant};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// A SET of an 11-byte key and a 32-byte value.
const COMMAND: &[u8] =
    b"*3\r\n$3\r\nSET\r\n$11\r\nkey:0000001\r\n$32\r\nvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvv\r\n";

/// The batch sizes to benchmark: commands appended to the replication log per event loop iteration.
const ROUNDS: [usize; 3] = [1, 16, 100];

const BACKLOG_BYTES: u64 = 1 << 20;

/// The benchmark trims the replication log once per this many appends, because a node also trims it
/// only periodically.
const APPENDS_PER_TRIM: u64 = 64;

/// A replication log implementation under benchmark: appends a batch of commands, and reports the
/// log's end offset.
trait Append: Send + Sync + 'static {
    fn append(&self, number: u64, commands: usize);
    fn end(&self) -> u64;
}

struct Locked(Log);

impl Locked {
    fn new() -> Locked {
        let log = Log::new();
        log.start(0);
        // Both variants write the same bytes.
        log.set_database(0);
        Locked(log)
    }
}

impl Append for Locked {
    fn append(&self, number: u64, commands: usize) {
        self.0.append_propagated((0..commands).map(|_| (0, black_box(COMMAND))));
        if number.is_multiple_of(APPENDS_PER_TRIM) {
            self.0.trim(BACKLOG_BYTES);
        }
    }

    fn end(&self) -> u64 {
        self.0.end()
    }
}

/// A mock replication log, a ring buffer, that is benchmarked against the real one. Writers reserve
/// space with an atomic add instead of a lock, and commit in reservation order.
struct Reserve {
    reserved: AtomicU64,
    committed: AtomicU64,
    bytes: Box<[UnsafeCell<u8>]>,
}

// SAFETY: the ranges that writers reserve do not overlap as long as the uncommitted bytes fit in
// the buffer, which holds for two writers.
unsafe impl Sync for Reserve {}

impl Reserve {
    fn new() -> Reserve {
        let bytes = (0..BACKLOG_BYTES).map(|_| UnsafeCell::new(0)).collect();
        Reserve { reserved: AtomicU64::new(0), committed: AtomicU64::new(0), bytes }
    }
}

impl Append for Reserve {
    fn append(&self, _number: u64, commands: usize) {
        let length = (commands * COMMAND.len()) as u64;
        let start = self.reserved.fetch_add(length, Ordering::Relaxed);
        let mut at = start;
        for _ in 0..commands {
            let mut rest = black_box(COMMAND);
            while !rest.is_empty() {
                let place = (at % BACKLOG_BYTES) as usize;
                let (now, later) = rest.split_at(rest.len().min(self.bytes.len() - place));
                let target = self.bytes[place..place + now.len()].as_ptr();
                // SAFETY: the atomic add reserved this range for this thread until it commits.
                unsafe {
                    UnsafeCell::raw_get(target).copy_from_nonoverlapping(now.as_ptr(), now.len());
                }
                at += now.len() as u64;
                rest = later;
            }
        }
        while self.committed.load(Ordering::Acquire) != start {
            // The previous writer may have been descheduled.
            thread::yield_now();
        }
        self.committed.store(at, Ordering::Release);
    }

    fn end(&self) -> u64 {
        self.committed.load(Ordering::Acquire)
    }
}

/// Runs `writers` threads that each append `appends` batches of `commands` commands to `log`.
/// Returns the slowest thread's time.
fn timed(log: &Arc<impl Append>, writers: u64, appends: u64, commands: usize) -> Duration {
    let before = log.end();
    let barrier = Arc::new(Barrier::new(writers as usize));
    let threads: Vec<_> = (0..writers)
        .map(|_| {
            let (log, barrier) = (log.clone(), barrier.clone());
            thread::spawn(move || {
                barrier.wait();
                let start = Instant::now();
                (0..appends).for_each(|number| log.append(number, commands));
                start.elapsed()
            })
        })
        .collect();
    let times = threads.into_iter().map(|thread| thread.join().expect("a writer thread panicked"));
    let longest = times.max().expect("a writer");
    let written = log.end() - before;
    assert_eq!(written, writers * appends * (commands * COMMAND.len()) as u64);
    longest
}

fn appends(criterion: &mut Criterion) {
    let (locked, reserve) = (Arc::new(Locked::new()), Arc::new(Reserve::new()));
    for writers in [1, 2] {
        let mut group = criterion.benchmark_group(format!("log append {writers} writers"));
        for commands in ROUNDS {
            // One benchmark iteration appends one batch per writer.
            group.throughput(Throughput::Bytes(writers * (commands * COMMAND.len()) as u64));
            group.bench_function(format!("lock/{commands}"), |b| {
                b.iter_custom(|appends| timed(&locked, writers, appends, commands))
            });
            group.bench_function(format!("reserve/{commands}"), |b| {
                b.iter_custom(|appends| timed(&reserve, writers, appends, commands))
            });
        }
        group.finish();
    }
    assert!(locked.0.backlog_bytes() <= BACKLOG_BYTES + (1 << 20));
}

/// Reads to the end of the replication log, at most `max` bytes per read, and returns the total
/// bytes read.
fn drain(mut reader: Reader, max: usize) -> usize {
    let mut count = 0;
    while let Some(bytes) = reader.read(max) {
        count += black_box(bytes).len();
    }
    count
}

fn reads(criterion: &mut Criterion) {
    let log = Locked::new();
    let rounds = 1000;
    (1..=rounds).for_each(|number| log.append(number, 10));
    let first = log.0.first();
    let backlog = log.0.backlog_bytes();
    let mut group = criterion.benchmark_group("log read");
    group.throughput(Throughput::Bytes(backlog));
    for max in [1024, 16 * 1024, usize::MAX] {
        let name = if max == usize::MAX { "a block".into() } else { max.to_string() };
        group.bench_function(format!("backlog by {name}"), |b| {
            b.iter(|| {
                let reader = log.0.reader_at(first).expect("the first offset");
                assert_eq!(drain(reader, max) as u64, backlog);
            })
        });
    }
    group.finish();
    let mut reader = log.0.reader_at(log.0.end()).expect("the end");
    log.append(1, 1);
    assert_eq!(&reader.read(usize::MAX).expect("the appended command is readable")[..], COMMAND);
}

criterion_group!(benches, appends, reads);
criterion_main!(benches);
