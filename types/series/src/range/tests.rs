use std::collections::BTreeMap;

use proptest::prelude::*;
use ringfort_resp::args::OwnedArgs;
use ringfort_store::Descriptor;

use super::*;
use crate::options::Options;
use crate::samples::Samples;

fn series(samples: impl IntoIterator<Item = (Time, f64)>) -> Series {
    let mut stored = Samples::default();
    samples.into_iter().for_each(|(time, value)| stored.append(Sample { time, value }));
    Series::new(Descriptor::new(b"key", &[], []), Options::STANDARD).with_samples(stored)
}

fn run(series: &Series, line: &str, order: Order) -> Result<Vec<(Time, Vec<f64>)>, Error> {
    let args = OwnedArgs::new(line.split_whitespace().map(str::as_bytes));
    let unknown = |_: &mut Words| panic!("{line} has an unknown option");
    let query = RangeQuery::parse(&mut Words::new(&args.args(), 0), 1, order, unknown)?;
    let mut rows = Vec::new();
    query.rows(0, series, None, &|_| Ok(()))?.for_each(|time, values| {
        rows.push((time, values.to_vec()));
        Ok(())
    })?;
    Ok(rows)
}

fn text(series: &Series, line: &str) -> String {
    let rows = run(series, line, Order::OldestFirst).unwrap();
    Vec::from_iter(rows.iter().map(|(time, values)| format!("{time}:{values:.3?}"))).join(" ")
}

#[test]
fn empty_buckets_lie_between_the_first_and_the_last_sample() {
    let series = series([(10, 1.0), (15, 3.0), (42, 10.0)]);
    assert_eq!(
        text(&series, "- + AGGREGATION twa 10 EMPTY"),
        "10:[2.824] 20:[5.593] 30:[8.185] 40:[9.741]"
    );
    assert_eq!(
        text(&series, "25 35 AGGREGATION sum,last,max 10 BUCKETTIMESTAMP ~ EMPTY"),
        "25:[0.000, 3.000, NaN] 35:[0.000, 3.000, NaN]"
    );
    assert_eq!(text(&series, "50 90 AGGREGATION sum 10 EMPTY"), "");
}

#[test]
fn billions_of_empty_buckets_are_refused_unless_a_count_limits_them() {
    let series = series([(0, 1.0), (1 << 40, 2.0)]);
    for order in [Order::OldestFirst, Order::NewestFirst] {
        assert!(
            run(&series, "- + AGGREGATION sum 1 EMPTY", order)
                .unwrap_err()
                .0
                .contains("empty buckets")
        );
        assert_eq!(run(&series, "- + COUNT 3 AGGREGATION sum 1 EMPTY", order).unwrap().len(), 3);
        assert_eq!(run(&series, "- + AGGREGATION sum 1", order).unwrap().len(), 2);
    }
}

proptest! {
    #[test]
    fn both_orders_have_the_rows_of_a_simple_model(
        samples in prop::collection::btree_map(0..9000u64, prop_oneof![5 => (0..9).prop_map(f64::from), 1 => Just(f64::NAN)], 0..600),
        from in 0..5000u64,
        to in 2000..9500u64,
        duration in prop_oneof![1..9u64, 1..3000u64],
        alignment in 0..50u64,
        empty in prop::sample::select(&["", "EMPTY"]),
    ) {
        let series = series(samples.clone());
        let line = format!("{from} {to} ALIGN {alignment} AGGREGATION countall,sum,last,twa {duration} {empty}");
        let rows = run(&series, &line, Order::OldestFirst).unwrap();
        let mut reversed = run(&series, &line, Order::NewestFirst).unwrap();
        reversed.reverse();
        prop_assert_eq!(format!("{rows:?}"), format!("{reversed:?}"));
        let start = |time: Time| time.saturating_sub((time + 50 * duration - alignment) % duration);
        let mut model = BTreeMap::<Time, [f64; 2]>::new();
        if let (Some(first), Some(last), "EMPTY") = (samples.keys().min(), samples.keys().max(), empty) {
            model.extend((from.max(*first)..=to.min(*last)).map(|time| (start(time), [0.0; 2])));
        }
        for (time, value) in samples.into_iter().filter(|(time, _)| (from..=to).contains(time)) {
            let [count, sum] = model.entry(start(time)).or_default();
            *count += 1.0;
            *sum += if value.is_nan() { 0.0 } else { value };
        }
        let found = BTreeMap::from_iter(rows.iter().map(|(time, row)| (*time, [row[0], row[1]])));
        prop_assert_eq!(found, model);
    }
}
