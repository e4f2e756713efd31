//! Batches that overlap with each other and with changes to the index.

use std::sync::RwLock;

use super::*;

#[test]
fn batches_can_move_to_other_threads() {
    fn check<T: Send + 'static>() {}
    check::<(Work, Done, SavedGraph, Probe)>();
}

#[test]
fn overlapping_batches_link_to_each_other() {
    let sequential = Fixture::linked(3000).recall();
    let mut fixture = Fixture::of(VectorIndex::new(SPACE, Some(OPTIONS)), 1);
    while fixture.nodes.len() < 3000 {
        // Each batch has a snapshot without the later batches' nodes.
        let mut taken = Vec::new();
        for _ in 0..20 {
            (0..25).for_each(|_| fixture.insert_random());
            taken.extend(fixture.index.take_work());
        }
        let done: Vec<_> = taken.into_iter().rev().map(Work::run).collect();
        done.into_iter().for_each(|done| fixture.index.finish(done));
    }
    fixture.settle();
    assert_at_least(fixture.recall(), sequential - 0.02);
    assert_at_least(fixture.self_recall(), 0.995);
}

#[test]
fn batch_outlives_the_whole_graph_that_it_was_taken_from() {
    let mut fixture = Fixture::linked(500);
    (0..20).for_each(|_| fixture.insert_random());
    let late = fixture.index.take_work().unwrap();
    // This removes the entry point, and five of the batch's own nodes.
    fixture.nodes.drain(..505).for_each(|(node, _)| fixture.index.remove(node));
    (0..1000).for_each(|_| fixture.insert_random());
    while let Some(work) = fixture.index.take_work() {
        fixture.index.finish(work.run());
    }
    fixture.index.finish(late.run());
    fixture.settle();
    assert_at_least(fixture.recall(), 0.93);
    assert_at_least(fixture.self_recall(), 0.995);
}

#[test]
fn threads_link_repair_and_search_together() {
    let shared = RwLock::new(Fixture::of(VectorIndex::new(SPACE, Some(OPTIONS)), 1));
    let run = |seed| {
        let mut random = Random(seed);
        for _ in 0..100 {
            let mut fixture = shared.write().unwrap();
            (0..12).for_each(|_| fixture.insert_random());
            (0..5).for_each(|_| fixture.remove_random());
            let batches = [fixture.index.take_work(), fixture.index.take_work()];
            let snapshot = fixture.clone();
            drop(fixture);
            for done in batches.into_iter().flatten().map(Work::run) {
                shared.write().unwrap().index.finish(done);
            }
            let probe = SPACE.probe(&random.vector(SPACE));
            for fixture in [&snapshot, &*shared.read().unwrap()] {
                let (found, all) = (fixture.nearest(&probe, K).0, fixture.exact(&probe));
                assert_eq!(found.len(), K.min(all.len()));
                assert!(found.iter().all(|entry| all.contains(entry)));
            }
        }
    };
    std::thread::scope(|scope| (0..4).for_each(|seed| _ = scope.spawn(move || run(seed))));
    let mut fixture = shared.into_inner().unwrap();
    fixture.settle();
    assert_at_least(fixture.recall(), 0.88);
    assert_at_least(fixture.self_recall(), 0.99);
}
