use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

#[derive(Clone, Debug)]
enum Write {
    Append { count: u64, step: u64 },
    Update(Time),
    Remove { from: Time, len: u64 },
}

fn write() -> impl Strategy<Value = Write> {
    prop_oneof![
        2 => (1..200u64, 1..9u64).prop_map(|(count, step)| Write::Append { count, step }),
        8 => (0..3000u64).prop_map(Write::Update),
        1 => (0..3000u64, 0..1500u64).prop_map(|(from, len)| Write::Remove { from, len }),
    ]
}

fn read(samples: &Samples, times: RangeInclusive<Time>, order: Order) -> Vec<(Time, f64)> {
    let mut all = Vec::new();
    let mut batches = samples.batches(times, order);
    while let Some(batch) = batches.next_batch() {
        let at = if order == Order::OldestFirst { all.len() } else { 0 };
        all.splice(at..at, batch.iter().map(|it| (it.time, it.value)));
    }
    all
}

proptest! {
    #[test]
    fn samples_match_a_map(writes in prop::collection::vec(write(), 1..120), from in 0..3000u64, to in 0..3000u64) {
        let mut samples = Samples::default();
        let mut model = BTreeMap::new();
        for write in writes {
            match write {
                Write::Append { count, step } => {
                    for _ in 0..count {
                        let time = samples.last().map_or(100, |last| last.time + step);
                        samples.append(Sample { time, value: 0.5 });
                        model.insert(time, 0.5);
                    }
                }
                Write::Update(time) => {
                    let Ok(()) = samples.update(time, |old| Ok::<_, Infallible>(old.unwrap_or(0.0) + 1.0));
                    *model.entry(time).or_insert(0.0) += 1.0;
                }
                Write::Remove { from, len } => {
                    let len_before = model.len();
                    model.retain(|time, _| !(from..=from + len).contains(time));
                    prop_assert_eq!(samples.remove(from..=from + len), len_before - model.len());
                }
            }
            prop_assert_eq!(samples.len(), model.len());
            prop_assert_eq!(samples.last().map(|it| it.time), model.keys().next_back().copied());
            prop_assert!(samples.tail.capacity() <= TAIL_LEN);
        }
        for times in [0..=Time::MAX, from..=to] {
            let expected = Vec::from_iter(model.clone().into_iter().filter(|(time, _)| times.contains(time)));
            prop_assert_eq!(&read(&samples, times.clone(), Order::OldestFirst), &expected);
            prop_assert_eq!(&read(&samples, times.clone(), Order::NewestFirst), &expected);
            prop_assert_eq!(samples.count(times, usize::MAX), expected.len());
        }
        prop_assert_eq!(samples.time_at(from as usize), model.keys().nth(from as usize).copied());
        let block_bytes: usize = samples.blocks.range(..).map(|(_, block)| block.memory_bytes()).sum();
        prop_assert_eq!(samples.block_bytes, block_bytes);
    }
}

fn bytes_per_sample(mut value: impl FnMut(u64) -> f64) -> f64 {
    const LEN: u64 = 100_000;
    let mut samples = Samples::default();
    let mut random = 1u64;
    for second in 0..LEN {
        random = random.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        samples
            .append(Sample { time: 1_700_000_000_000 + 1000 * second, value: value(random >> 11) });
    }
    samples.memory_bytes() as f64 / LEN as f64
}

#[test]
fn typical_series_take_less_than_in_redis() {
    let mut counter = 0.0;
    let mut count = |step| {
        counter += step as f64;
        counter
    };
    assert!(bytes_per_sample(|_| 42.0) < 0.33);
    assert!(bytes_per_sample(|random| (random % 10_000) as f64 / 100.0) < 2.5);
    assert!(bytes_per_sample(|random| count(random % 1000)) < 2.0);
    assert!(
        bytes_per_sample(|random| count(if random % 50 == 0 { random >> 40 } else { 0 })) < 0.8
    );
}

/// Redis needs 7.52 bytes for them, which is 1 % less.
#[test]
fn random_doubles_take_less_than_their_own_size() {
    assert!(bytes_per_sample(|random| random as f64 / (1u64 << 53) as f64) < 7.65);
}
