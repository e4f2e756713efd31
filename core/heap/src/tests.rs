//! Tests of the whole allocator, installed as this test program's global allocator.

use std::sync::{Mutex, MutexGuard, PoisonError, mpsc};

use super::*;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

const MB: usize = 1 << 20;

/// Locks a global mutex so that the tests run one at a time, because they all measure the
/// process-wide heap.
fn exclusive() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}

fn on_worker<R: Send>(f: impl FnOnce() -> R + Send) -> R {
    let work = || {
        register_worker();
        let result = f();
        flush_cache();
        result
    };
    std::thread::scope(|threads| threads.spawn(work).join().unwrap())
}

fn next(random: &mut u64) -> usize {
    *random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
    (*random >> 33) as usize
}

fn value(bytes: usize, fill: u8) -> Vec<u8> {
    let _scope = Scope::data();
    vec![fill; bytes]
}

fn is_intact(value: &[u8]) -> bool {
    value[1..] == value[..value.len() - 1]
}

fn is_data(value: &[u8]) -> bool {
    system::owns(value.as_ptr().addr())
}

fn is_misplaced(value: &[u8]) -> bool {
    is_worth_moving(value.as_ptr().addr(), Layout::for_value(value))
}

fn purged_usage() -> Usage {
    schedule_all_pages();
    while purge_step() {}
    usage()
}

#[test]
fn the_scope_and_the_size_choose_the_heap() {
    let _turn = exclusive();
    on_worker(|| {
        let (mut data, mut buffer) = (value(100, 1), vec![2; 100]);
        assert!(is_data(&data) && !is_data(&buffer));
        data.resize(5000, 1);
        let scope = Scope::data();
        buffer.resize(5000, 2);
        drop(scope);
        assert!(is_data(&data) && !is_data(&buffer));
        buffer.resize(MB, 2);
        assert!(is_data(&buffer) && is_intact(&buffer));
        buffer.reserve_exact(100 * MB);
        assert!(!is_data(&buffer) && is_intact(&buffer));
    });
}

#[test]
fn a_block_counts_with_its_allocated_size() {
    let _turn = exclusive();
    on_worker(|| {
        for (bytes, allocated) in [(1, 8), (17, 24), (1001, 1008), (70_001, 70_016)] {
            // The first block of a size may grow the heap's indexes.
            drop(value(bytes, 0));
            let before = thread_bytes();
            let block = value(bytes, 0);
            assert_eq!(thread_bytes() - before, allocated);
            drop(block);
            assert_eq!(thread_bytes(), before);
        }
    });
}

#[test]
fn reused_blocks_are_zeroed_and_aligned_on_request() {
    let _turn = exclusive();
    #[repr(align(64))]
    #[derive(Clone)]
    struct Line(u8);
    on_worker(|| {
        let _scope = Scope::data();
        for lines in 1..200 {
            drop(value(64 * lines, 0xff));
            assert!(vec![0u8; 64 * lines].iter().all(|&byte| byte == 0));
            let (_odd, aligned) = (value(2064, 1), vec![Line(7); lines]);
            assert!(aligned.as_ptr().is_aligned() && aligned[lines - 1].0 == 7);
        }
    });
}

#[test]
fn blocks_stay_intact_while_threads_free_each_others() {
    let _turn = exclusive();
    prepare_for_workers(16);
    let before = usage().allocated_bytes;
    let (senders, receivers): (Vec<_>, Vec<_>) = (0..4).map(|_| mpsc::channel::<Vec<u8>>()).unzip();
    std::thread::scope(|threads| {
        for (number, receiver) in receivers.into_iter().enumerate() {
            let senders = senders.clone();
            threads.spawn(move || {
                // One thread works without a cache.
                if number > 0 {
                    register_worker();
                }
                let (mut random, mut kept) = (number as u64, vec![vec![0]; 500]);
                for step in 0..50_000 {
                    let bytes = 1 + next(&mut random) % (1 << (3 + next(&mut random) % 13));
                    senders[next(&mut random) % 4].send(value(bytes, step as u8)).unwrap();
                    for mut block in receiver.try_iter() {
                        if block.len() % 8 == 0 {
                            block.resize(block.len() + 40, block[0]);
                        }
                        let old = std::mem::replace(&mut kept[next(&mut random) % 500], block);
                        assert!(is_intact(&old));
                    }
                    if step % 5000 == 0 {
                        purged_usage();
                    }
                }
                drop(senders);
                assert!(receiver.iter().chain(kept).all(|block| is_intact(&block)));
                flush_cache();
            });
        }
        drop(senders);
    });
    // The other tests of this program may hold a few large buffers.
    assert!(usage().allocated_bytes < before + MB);
}

/// Regression: memory that one worker allocated and another freed is reused, although the first
/// worker is idle.
#[test]
fn workers_reuse_each_others_memory() {
    let _turn = exclusive();
    let before = purged_usage().resident_bytes;
    let mut cache: Vec<_> = on_worker(|| (0..20_000).map(|_| value(1000, 1)).collect());
    for mut random in 0..4 {
        on_worker(|| (0..20_000).for_each(|_| cache[next(&mut random) % 20_000] = value(1000, 2)));
    }
    assert!(usage().resident_bytes < before + 24 * MB);
}

#[test]
fn large_blocks_spread_over_the_arenas_without_wasting_memory() {
    let _turn = exclusive();
    prepare_for_workers(64);
    let (before, mut random) = (purged_usage().resident_bytes, 1);
    let new = |random: &mut u64| value(2100 + next(random) % 4000, 1);
    let mut cache: Vec<_> = on_worker(|| (0..10_000).map(|_| new(&mut random)).collect());
    for _ in 0..4 {
        on_worker(|| {
            (0..10_000).for_each(|_| cache[next(&mut random) % 10_000] = new(&mut random))
        });
    }
    let mut blocks = [0; 16];
    cache.iter().for_each(|value| blocks[system::arena_of(value.as_ptr().addr())] += 1);
    assert!(blocks.iter().all(|count| (1..cache.len() / 6).contains(count)), "{blocks:?}");
    let bytes = cache.iter().map(Vec::len).sum::<usize>();
    assert!(usage().resident_bytes < before + bytes + bytes / 10);
    drop(cache);
    assert!(purged_usage().resident_bytes < before + MB);
}

#[test]
fn one_pass_of_defragmentation_empties_sparse_slabs() {
    let _turn = exclusive();
    let before = purged_usage().resident_bytes;
    on_worker(|| {
        let mut random = 1;
        let mut values: Vec<_> = (0..40_000).map(|index| value(1000, index as u8)).collect();
        (1..values.len()).for_each(|index| values.swap(index, next(&mut random) % index));
        values.truncate(10_000);
        values.shrink_to_fit();
        assert!(purged_usage().resident_bytes > before + 30 * MB);
        Scope::compacting(|| {
            for value in values.iter_mut().filter(|value| is_misplaced(value)) {
                *value = value.clone();
            }
            assert!(!values.iter().any(|value| is_misplaced(value)));
        });
        assert!(purged_usage().resident_bytes < before + 11 * MB);
        assert!(values.iter().all(|value| is_intact(value)));
    });
}
