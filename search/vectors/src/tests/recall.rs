//! The quality of the graph.

use super::*;

#[test]
fn recall_survives_repeated_replacement() {
    let mut fixture = Fixture::linked(3000);
    let fresh = fixture.recall();
    assert_at_least(fresh, 0.9);
    for at_once in [1, 50, 1500] {
        for _ in 0..1500 / at_once {
            (0..at_once).for_each(|_| fixture.remove_random());
            (0..at_once).for_each(|_| fixture.insert_random());
            fixture.settle();
        }
        assert_at_least(fixture.recall(), fresh - 0.02);
        assert_at_least(fixture.self_recall(), 0.995);
    }
}

#[test]
fn recall_survives_removing_almost_everything() {
    for at_once in [19, 11_400] {
        let mut fixture = Fixture::linked(12_000);
        for _ in 0..11_400 / at_once {
            fixture.settle();
            (0..at_once).for_each(|_| fixture.remove_random());
        }
        assert_at_least(fixture.recall(), 0.8);
        fixture.settle();
        assert_at_least(fixture.recall(), 0.94);
        assert_at_least(fixture.self_recall(), 0.995);
    }
}

#[test]
fn equal_vectors_neither_trap_searches_nor_get_lost() {
    // Runs of this length alternate between one vector and random ones.
    for (run, at_once) in [(1, 1), (1, 4000), (2000, 1), (2000, 4000)] {
        let mut fixture = Fixture::of(VectorIndex::new(SPACE, Some(OPTIONS)), 1);
        let repeated = fixture.random.vector(SPACE);
        for number in 0..4000 {
            match number / run % 2 {
                0 => fixture.insert(repeated.clone()),
                _ => fixture.insert_random(),
            }
            if (number + 1) % at_once == 0 {
                fixture.settle();
            }
        }
        for _ in 0..2 {
            assert_at_least(fixture.recall(), 0.88);
            let (found, _) = fixture.nearest(&SPACE.probe(&repeated), 100);
            assert!(found.iter().all(|&(_, distance)| distance == 0.0));
            (0..1000).for_each(|_| fixture.remove_random());
            fixture.settle();
        }
    }
}

#[test]
fn filters_and_ranges_find_most_matches() {
    let mut fixture = Fixture::linked(3000);
    let (mut filtered, mut in_range) = (0, 0);
    for _ in 0..100 {
        let probe = SPACE.probe(&fixture.random.vector(SPACE));
        let all = fixture.exact(&probe);
        let is_even = |owner: u32| owner.is_multiple_of(2);
        let bound = all.iter().filter(|entry| is_even(entry.0)).nth(K - 1).unwrap().1;
        let found = fixture.index.nearest(&probe, K, EF, Some(&is_even), &mut |_| true).unwrap();
        filtered += found.iter().filter(|entry| entry.1 <= bound).count();
        in_range += fixture.index.within(&probe, all[49].1, 0.01, EF, &mut |_| true).unwrap().len();
    }
    assert_at_least(filtered as f64 / 1000.0, 0.95);
    assert_at_least(in_range as f64 / 5000.0, 0.95);
}

#[test]
fn unlinked_vectors_are_found_at_once() {
    let mut fixture = Fixture::linked(1000);
    (0..100).for_each(|_| fixture.insert_random());
    let _unfinished = fixture.index.take_work();
    fixture.nodes.drain(..1000);
    assert_eq!((fixture.index.unlinked_len(), fixture.self_recall()), (100, 1.0));
}
