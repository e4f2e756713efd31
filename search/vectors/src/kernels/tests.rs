//! Compares every kernel that this CPU can run with a plain sum in `f64`.

use proptest::prelude::*;

use super::*;
use crate::ElementType::*;
use crate::element::{widen_bfloat16, widen_float16};

fn decode(element: ElementType, bytes: &[u8]) -> f64 {
    match element {
        Float32 => f32::from_le_bytes(bytes.try_into().unwrap()).into(),
        Float64 => f64::from_le_bytes(bytes.try_into().unwrap()),
        BFloat16 => widen_bfloat16(bytes.try_into().unwrap()).into(),
        Float16 => widen_float16(bytes.try_into().unwrap()).into(),
        Int8 => (bytes[0] as i8).into(),
        Uint8 => bytes[0].into(),
    }
}

fn check<const L2: bool>(element: ElementType, pairs: &[(f64, f64)], offset: usize) {
    let (mut a, mut b) = (vec![0; offset], Vec::new());
    for &(x, y) in pairs {
        element.push(x, &mut a);
        element.push(y, &mut b);
    }
    let a = &a[offset..];
    let terms = a.chunks(element.bytes()).zip(b.chunks(element.bytes())).map(|(x, y)| {
        let (x, y) = (decode(element, x), decode(element, y));
        if L2 { (x - y) * (x - y) } else { x * y }
    });
    let precision = if element == Float64 { 1e-13 } else { 1e-5 };
    let tolerance = precision * terms.clone().map(f64::abs).sum::<f64>();
    let expected: f64 = terms.sum();
    for kernel in supported::<L2>(element) {
        let sum = kernel(a, &[&b])[0];
        assert!((sum - expected).abs() <= tolerance, "{element:?}: {sum}, not {expected}");
        let rows = [a, &b, a, a, &b, &b];
        let alone = rows.map(|row| kernel(row, &[a])[0]);
        for len in 0..=ROWS_MAX {
            assert_eq!(kernel(a, &rows[..len])[..len], alone[..len]);
        }
    }
}

proptest! {
    #[test]
    fn kernels_match_the_plain_sum(
        pairs in prop::collection::vec((-260.0..260.0, -260.0..260.0), 0..300),
        offset in 0..8usize,
    ) {
        for element in [Float32, Float64, BFloat16, Float16, Int8, Uint8] {
            check::<false>(element, &pairs, offset);
            check::<true>(element, &pairs, offset);
        }
    }
}

#[test]
fn long_integer_vectors_do_not_overflow() {
    check::<false>(Uint8, &vec![(255.0, 255.0); 100_000], 0);
    check::<true>(Int8, &vec![(-128.0, 127.0); 100_000], 0);
}
