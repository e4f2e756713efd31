//! Benchmarks the mailboxes between workers: round trips of single messages and batches between two
//! spinning threads.
//!
//! This is the minimum cost of any request to another worker. Both threads poll without sleeping,
//! as busy workers do, so the cost of waking a parked worker is not measured. When run as a test,
//! it only checks the results.

use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use ringfort_net::{Mailbox, mesh};
use std::thread;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The flow-control window of the benchmarked mailboxes between workers, in messages. The server
/// uses the same value.
const WINDOW_MESSAGES: u32 = 1024;

/// The batch sizes to benchmark: messages sent to another thread before its replies are read.
const BATCHES: [u64; 4] = [1, 16, 100, 1000];

/// The message that makes the benchmark's replying thread exit.
const STOP: u64 = u64::MAX;

/// The reply that the benchmark expects to `message`: an arbitrary arithmetic function of it.
fn answer(message: u64) -> u64 {
    message.wrapping_mul(3) + 1
}

/// Runs the benchmark's replying thread: polls `mailbox` and answers each message, until `STOP`
/// arrives.
fn serve(mut mailbox: Mailbox<u64>) {
    loop {
        let mut idle = true;
        while let Some((from, message)) = mailbox.receive_one() {
            if message == STOP {
                return;
            }
            mailbox.send(from, answer(message));
            idle = false;
        }
        mailbox.flush();
        if idle {
            // Two threads on one CPU would otherwise wait out each other's time slices.
            thread::yield_now();
        }
    }
}

/// Receives and checks the replies to `count` consecutive messages, starting at `first`.
fn take_answers(mailbox: &mut Mailbox<u64>, first: u64, count: u64) {
    let mut taken = 0;
    while taken < count {
        let received = mailbox.receive(usize::MAX, |from, message| {
            assert_eq!((from, message), (1, answer(first + taken)));
            taken += 1;
        });
        // Either side may be waiting for the other to free space in the window.
        mailbox.flush();
        if received == 0 {
            thread::yield_now();
        }
    }
    assert_eq!(taken, count);
}

fn there_and_back(criterion: &mut Criterion) {
    let mut mailboxes = mesh::<u64>(2, WINDOW_MESSAGES).expect("two eventfds");
    let other = mailboxes.pop().expect("the second mailbox");
    let mut mailbox = mailboxes.pop().expect("the first mailbox");
    let server = thread::spawn(move || serve(other));
    let mut next = 0;
    let mut group = criterion.benchmark_group("mailbox there and back");
    for count in BATCHES {
        group.throughput(Throughput::Elements(count));
        group.bench_function(format!("{count}"), |b| {
            b.iter(|| {
                (next..next + count).for_each(|message| mailbox.send(1, message));
                mailbox.flush();
                take_answers(&mut mailbox, next, count);
                next += count;
            })
        });
    }
    group.finish();
    mailbox.send(1, STOP);
    mailbox.flush();
    server.join().expect("the other thread panicked");
    assert!(!mailbox.has_work());
}

/// Benchmarks sending from one worker mailbox to another with both ends on one thread, to measure
/// the cost of the queue alone.
fn one_way(criterion: &mut Criterion) {
    let mut mailboxes = mesh::<u64>(2, WINDOW_MESSAGES).expect("two eventfds");
    let mut group = criterion.benchmark_group("mailbox one way");
    for count in BATCHES {
        group.throughput(Throughput::Elements(count));
        group.bench_function(format!("{count}"), |b| {
            b.iter(|| {
                let mut sum = 0;
                (0..count).for_each(|message| mailboxes[0].send(1, message));
                mailboxes[0].flush();
                let received = mailboxes[1].receive(usize::MAX, |_, message| sum += message);
                mailboxes[1].flush();
                assert_eq!((received as u64, sum), (count, count * (count - 1) / 2));
            })
        });
    }
}

criterion_group!(mailbox, there_and_back, one_way);
criterion_main!(mailbox);
