//! Compares the version of each function that this CPU uses with the scalar one.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

/// Random bytes, or equal bytes, which take the per-lane counters to their maximum.
fn bytes(len_max: usize) -> impl Strategy<Value = Vec<u8>> {
    let byte = prop_oneof![Just(0), Just(0xff), any::<u8>()];
    let equal = (byte, 0..len_max).prop_map(|(byte, len)| vec![byte; len]);
    prop_oneof![vec(any::<u8>(), 0..len_max), equal]
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn count_ones_matches_scalar(bytes in bytes(2_000)) {
        prop_assert_eq!(count_ones(&bytes), scalar::count_ones(&bytes));
        prop_assert_eq!(count_ones_without_avx512(&bytes), scalar::count_ones(&bytes));
    }

    #[test]
    fn find_other_byte_matches_scalar(skipped: u8, before in 0..600usize, rest in bytes(300)) {
        let bytes = [vec![skipped; before], rest].concat();
        let expected = bytes.iter().position(|&byte| byte != skipped);
        prop_assert_eq!(scalar::find_other_byte(&bytes, skipped), expected);
        prop_assert_eq!(find_other_byte(&bytes, skipped), expected);
    }

    #[test]
    fn pairwise_matches_scalar(mut result in bytes(400), source in bytes(400)) {
        let mut expected = result.clone();
        scalar::pairwise(&mut expected, &source, |left, right| left & !right);
        pairwise(&mut result, &source, |left, right| left & !right);
        prop_assert_eq!(result, expected);
    }

    #[test]
    fn max_with_packed_matches_scalar(mut values in vec(0..64u8, 0..300), packed in bytes(300)) {
        let mut expected = values.clone();
        scalar::max_with_packed(&mut expected, &packed);
        max_with_packed(&mut values, &packed);
        prop_assert_eq!(values, expected);
    }

    #[test]
    fn pack_matches_scalar(values in bytes(300), mut packed in bytes(300)) {
        let mut expected = packed.clone();
        scalar::pack(&values, &mut expected);
        pack(&values, &mut packed);
        prop_assert_eq!(packed, expected);
    }

    #[test]
    fn count_values_matches_scalar(values in bytes(9_000), shift in 0..8) {
        let values: Vec<u8> = values.iter().map(|value| value >> shift).collect();
        let (mut counts, mut expected) = ([1; 64], [1; 64]);
        scalar::count_values(&values, &mut expected);
        count_values(&values, &mut counts);
        prop_assert_eq!(counts, expected);
    }
}
