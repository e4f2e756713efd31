use super::*;
use crate::ElementType::*;

fn distance(element: ElementType, metric: Metric, a: &[f64], b: &[f64]) -> f64 {
    let space = Space { element, dimension: a.len(), metric };
    let mut index = VectorIndex::new(space, None);
    let node = index.insert(0, encode(element, a));
    index.distance(&space.probe(&encode(element, b)), node)
}

#[test]
fn distances_are_defined_as_in_redis() {
    for element in [Float32, Float64, BFloat16, Float16, Int8, Uint8] {
        let of = |metric| distance(element, metric, &[3.0, 4.0], &[8.0, 6.0]);
        assert_eq!((of(Metric::L2), of(Metric::InnerProduct)), (29.0, -47.0));
        assert!((of(Metric::Cosine) - 0.04).abs() < 1e-6);
        assert!(distance(element, Metric::Cosine, &[0.0, 0.0], &[1.0, 2.0]).is_nan());
        for seed in 0..20 {
            let values = Random(seed).values(1536);
            assert!(distance(element, Metric::Cosine, &values, &values).abs() < 1e-6);
        }
    }
}

#[test]
fn nan_sorts_last_and_leaves_the_graph_intact() {
    let space = Space { metric: Metric::Cosine, ..SPACE };
    let mut fixture = Fixture::of(VectorIndex::new(space, Some(OPTIONS)), 1);
    for value in [0.0, f64::NAN, f64::INFINITY].repeat(200) {
        fixture.insert(encode(Float32, &[value; SPACE.dimension]));
        (0..3).for_each(|_| fixture.insert_random());
    }
    fixture.settle();
    assert_at_least(fixture.recall(), 0.9);
    let probe = space.probe(&fixture.random.vector(space));
    let (all, _) = fixture.nearest(&probe, usize::MAX);
    assert_eq!((all.len(), all.iter().position(|(_, value)| value.is_nan())), (2400, Some(1800)));
    assert_eq!(fixture.nearest(&space.probe(&[0; 64]), K).0.len(), K);
}
