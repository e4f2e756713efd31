use proptest::prelude::*;
use ringfort_store::extension::ExtensionValue;

use super::*;
use crate::aggregator::Aggregator;
use crate::buckets::Buckets;
use crate::rule::Rule;

fn fields_of(value: &dyn ExtensionValue) -> Vec<Field> {
    let Some(Saved::Fields(fields)) = value.save().pop() else {
        panic!("it saves its fields lazily")
    };
    fields.collect()
}

/// Compares doubles by their bits.
fn comparable(fields: &[Field]) -> String {
    let exact = |field: &Field| match field {
        Field::Double(number) => Field::Integer(number.to_bits()),
        other => other.clone(),
    };
    format!("{:?}", Vec::from_iter(fields.iter().map(exact)))
}

fn series(aggregator: u64, is_compressed: bool) -> Series {
    let options = Options { is_compressed, ..Options::STANDARD };
    let descriptor = Descriptor::new(b"key", &[], [(&b"room"[..], &b"hall"[..])]);
    let mut series = Series::new(descriptor, options);
    let buckets = Buckets { duration_ms: 700, alignment: 3 };
    let rule = Rule::new(Aggregator::numbered(aggregator).unwrap(), buckets);
    series.set_links(None, &[(b"destination"[..].into(), rule)]);
    series
}

fn samples() -> impl Strategy<Value = Vec<(u64, f64)>> {
    let step = prop_oneof![20 => Just(100u64), 5 => 1..40u64, 1 => 1..1u64 << 40];
    let value = prop_oneof![9 => (0..9).prop_map(|it| 1e9 + f64::from(it)), 1 => any::<f64>(), 1 => Just(f64::NAN)];
    prop::collection::vec((step, value), 0..2500)
}

fn add(series: &mut Series, samples: &[(u64, f64)]) -> String {
    let mut compactions = Vec::new();
    for (step, value) in samples {
        let time = series.samples().last().map_or(0, |last| last.time) + step;
        series
            .add(Sample { time, value: *value }, DuplicatePolicy::Block, &mut compactions)
            .unwrap();
    }
    format!("{compactions:?}")
}

#[test]
fn a_long_series_is_built_while_its_fields_arrive() {
    for is_compressed in [true, false] {
        let mut original = series(1, is_compressed);
        add(&mut original, &vec![(7, 1.5); 20 * CHUNK_LEN]);
        let mut loader = SeriesLoader::begin(TYPE.version);
        let mut waiting = Vec::new();
        for field in fields_of(&original) {
            waiting.push(field);
            let mut fields = Fields::new(waiting.clone());
            loader.take_some(&mut fields).unwrap();
            waiting.drain(..waiting.len() - fields.len());
            assert!(waiting.len() < 40);
        }
        let loaded = loader.finish(&mut Fields::new(waiting)).unwrap();
        assert_eq!(comparable(&fields_of(&*loaded)), comparable(&fields_of(&original)));
    }
}

proptest! {
    #[test]
    fn a_loaded_series_continues_like_the_original(
        aggregator in 1..=15u64,
        is_compressed: bool,
        before in samples(),
        after in samples(),
    ) {
        let mut original = series(aggregator, is_compressed);
        add(&mut original, &before);
        let mut fields = Fields::new(fields_of(&original));
        let mut loaded = load(original.extension_type().version, &mut fields).unwrap();
        prop_assert!(fields.is_empty());
        prop_assert_eq!(add(loaded.downcast_mut().unwrap(), &after), add(&mut original, &after));
        prop_assert_eq!(comparable(&fields_of(&*loaded)), comparable(&fields_of(&original)));
    }

    #[test]
    fn damaged_fields_fail_or_give_a_usable_series(
        aggregator in 1..=15u64,
        is_compressed: bool,
        before in samples(),
        damage in prop::collection::vec((any::<prop::sample::Index>(), prop_oneof![0..70u64, any::<u64>()]), 1..4),
    ) {
        let mut original = series(aggregator, is_compressed);
        add(&mut original, &before);
        let mut fields = fields_of(&original);
        for (index, number) in damage {
            match index.get_mut(&mut fields) {
                Field::Integer(old) => *old = number,
                Field::Double(old) => *old = f64::from_bits(number),
                Field::Bytes(old) => *index.get_mut(old) ^= number as u8,
            }
        }
        if let Ok(mut loaded) = load(original.extension_type().version, &mut Fields::new(fields)) {
            let series: &mut Series = loaded.downcast_mut().unwrap();
            let _ = series.add(Sample { time: 5000, value: 1.0 }, DuplicatePolicy::Last, &mut Vec::new());
            series.remove(100..=90_000, &mut Vec::new());
            let version = series.extension_type().version;
            let again = load(version, &mut Fields::new(fields_of(series))).unwrap();
            prop_assert_eq!(again.downcast_ref::<Series>().unwrap().samples().len(), series.samples().len());
        }
    }
}
