//! Saving and restoring the graph.

use super::*;

/// Saves a clone, and calls `between` after each part.
fn save(fixture: &mut Fixture, mut between: impl FnMut(&mut Fixture)) -> Vec<Vec<u8>> {
    let snapshot = fixture.index.clone();
    let mut label = |owner: u32, out: &mut Vec<u8>| out.extend(owner.to_le_bytes());
    let (mut parts, mut next) = (Vec::new(), Some(0));
    while let Some(from) = next {
        let mut part = Vec::new();
        next = snapshot.save(from, 4096, &mut label, &mut part);
        parts.push(part);
        between(fixture);
    }
    parts
}

/// Restores the vectors of `source`, and ignores invalid parts.
fn restore(source: &Fixture, options: HnswOptions, parts: &[Vec<u8>]) -> Fixture {
    let mut saved = SavedGraph::default();
    parts.iter().for_each(|part| _ = saved.add_part(part));
    let mut fixture = Fixture::of(VectorIndex::restore(SPACE, options, saved), 2);
    assert!(fixture.index.is_empty());
    for &(node, owner) in &source.nodes {
        let vector = SharedSlice::copy_of(source.index.vector(node));
        let node = fixture.index.insert_labelled(owner, vector, &owner.to_le_bytes());
        fixture.nodes.push((node, owner));
    }
    assert!(fixture.index.take_work().is_none());
    fixture.index.end_restore();
    fixture.next_owner = source.next_owner;
    fixture
}

#[test]
fn restored_graph_needs_no_linking() {
    let mut fixture = Fixture::linked(3000);
    for _ in 0..2 {
        let parts = save(&mut fixture, |_| {});
        let restored = restore(&fixture, OPTIONS, &parts);
        assert!(restored.index.unlinked_len() <= 3, "only unreachable nodes are linked again");
        assert!(restored.index.memory_bytes() <= fixture.index.memory_bytes() + 1024);
        assert_at_least(restored.recall(), fixture.recall() - 0.01);
        // The second graph has gaps in its slots.
        (0..1400).for_each(|_| fixture.remove_random());
        fixture.settle();
    }
}

#[test]
fn changed_and_missing_vectors_are_repaired() {
    let mut fixture = Fixture::linked(3000);
    (0..300).for_each(|_| fixture.remove_random());
    let parts = save(&mut fixture, |_| {});
    (0..700).for_each(|_| fixture.remove_random());
    for (node, owner) in &mut fixture.nodes[..500] {
        fixture.index.remove(*node);
        *node = fixture.index.insert(*owner, fixture.random.vector(SPACE));
    }
    let mut restored = restore(&fixture, OPTIONS, &parts);
    assert!((500..505).contains(&restored.index.unlinked_len()));
    restored.settle();
    assert_at_least(restored.recall(), 0.9);
    assert_at_least(restored.self_recall(), 0.995);
}

#[test]
fn graph_may_change_while_it_is_saved() {
    let mut fixture = Fixture::linked(3000);
    let snapshot = fixture.clone();
    let parts = save(&mut fixture, |fixture| {
        (0..20).for_each(|_| fixture.remove_random());
        (0..20).for_each(|_| fixture.insert_random());
        fixture.settle();
    });
    let mut restored = restore(&snapshot, OPTIONS, &parts);
    restored.settle();
    assert_at_least(restored.recall(), 0.88);
    assert_at_least(restored.self_recall(), 0.99);
}

#[test]
fn graph_with_other_parameters_is_ignored() {
    let mut fixture = Fixture::linked(100);
    let parts = save(&mut fixture, |_| {});
    assert_eq!(
        restore(&fixture, HnswOptions { m: 9, ..OPTIONS }, &parts).index.unlinked_len(),
        100
    );
}

#[test]
fn malformed_parts_are_rejected() {
    let parts = save(&mut Fixture::linked(200), |_| {});
    let changed = |at: usize| [&parts[1][..at], &[77], &parts[1][at + 1..]].concat();
    let mut saved = SavedGraph::default();
    assert_eq!(saved.add_part(&parts[0]), Ok(()));
    assert_eq!(saved.add_part(&parts[0]), Err(InvalidGraph::OutOfOrder));
    assert_eq!(saved.add_part(&changed(0)), Err(InvalidGraph::UnknownVersion(77)));
    assert_eq!(saved.add_part(&changed(3)), Err(InvalidGraph::MixedParameters));
    assert_eq!(saved.add_part(&parts[1][..parts[1].len() - 1]), Err(InvalidGraph::Truncated));
    assert_eq!(saved.add_part(&parts[1]), Ok(()));
}

#[test]
fn corrupt_parts_cost_only_recall() {
    let mut fixture = Fixture::linked(400);
    let intact = save(&mut fixture, |_| {});
    let mut random = Random(3);
    for _ in 0..100 {
        let mut parts = intact.clone();
        for _ in 0..1 << random.below(7) {
            let part = &mut parts[random.below(intact.len())];
            let at = random.below(part.len());
            part[at] ^= 1 << random.below(8);
        }
        let mut restored = restore(&fixture, OPTIONS, &parts);
        restored.settle();
        assert_at_least(restored.self_recall(), 0.95);
    }
}
