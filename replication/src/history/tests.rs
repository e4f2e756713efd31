use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::identity::{PsyncDecision, PsyncRequest};

const NODES: usize = 3;

fn replid(number: usize) -> Replid {
    Replid::parse(format!("{number:040}").as_bytes()).unwrap()
}

/// Returns a replica at offset 100 of history 1.
fn replica() -> History {
    let mut history = History::new(replid(0), Arc::default());
    history.start_as_replica();
    history.restore(replid(1), 100);
    history
}

#[test]
fn promotion_keeps_the_previous_id_unless_the_data_has_diverged() {
    assert_eq!(replica().promote(replid(2)), Some((replid(1), 101)));
    let mut history = replica();
    assert!(history.note_eviction());
    assert!(!history.note_eviction());
    assert_eq!(history.promote(replid(2)), None);
    assert_eq!(history.condition(), Condition { is_whole: true, ..Condition::default() });
}

#[test]
fn only_a_changed_id_is_reported_after_a_partial_resynchronization() {
    let mut history = replica();
    assert_eq!(history.continue_stream(None, None).replid, None);
    assert_eq!(history.continue_stream(Some(replid(1)), None).replid, None);
    assert_eq!(history.continue_stream(Some(replid(2)), None).replid, Some(replid(2)));
    assert_eq!(history.identity().replid2(), Some((replid(1), 101)));
}

#[test]
fn a_dialect_holds_from_the_resynchronization_that_names_it_until_the_next() {
    let mut history = replica();
    let stack = Some(Dialect::RedisStack);
    assert_eq!(history.continue_stream(None, stack).dialect, stack);
    history.log.append_raw(b"w");
    assert_eq!(history.continue_stream(None, stack).dialect, None);
    assert_eq!(history.continue_stream(None, None).dialect, None);
    history.promote(replid(2));
    assert_eq!(
        history.log_dialect(),
        LogDialect { dialect: Dialect::RedisStack, since: 100, ..LogDialect::default() }
    );

    let point = SyncPoint { replid: replid(3), offset: 7, consistent_at: 7 };
    history.install_sync(point, Dialect::Valkey, false);
    assert_eq!(
        history.log_dialect(),
        LogDialect { dialect: Dialect::Valkey, ..LogDialect::default() }
    );
}

#[test]
fn data_with_omitted_keys_is_whole_only_after_the_log_has_restored_them() {
    let mut history = replica();
    let point = SyncPoint { replid: replid(2), offset: 7, consistent_at: 8 };
    history.mark_inconsistent();
    history.install_sync(point, Dialect::Redis, false);
    assert_eq!(history.condition(), Condition { is_replica: true, ..Condition::default() });
    history.log.append_raw(b"w");
    history.complete_sync(point);
    assert!(history.condition().is_whole);
}

#[test]
fn a_full_sync_clears_the_local_writes_only_of_a_member() {
    for is_member in [false, true] {
        let mut history = replica();
        history.note_local_write();
        let point = SyncPoint { replid: replid(2), offset: 7, consistent_at: 7 };
        history.install_sync(point, Dialect::Redis, is_member);
        assert_eq!(history.condition().has_diverged(), !is_member);
    }
}

/// A node whose data is the list of its writes. A logged write takes one byte.
struct Node {
    history: History,
    data: Vec<usize>,
}

impl Node {
    /// Performs the event `kind`, if the node's role allows it. `step` is unique.
    fn act(&mut self, kind: u8, flag: bool, step: usize) {
        let Node { history, data } = self;
        let condition = history.condition();
        let new = replid(step);
        match (kind, condition.is_replica) {
            (0..=2, false) => {
                data.push(step);
                history.log.append_raw(b"w");
            }
            (3, false) => history.stop_log(new),
            (4 | 5, false) => history.demote(!data.is_empty()),
            (0, true) => {
                data.push(step);
                history.note_local_write();
            }
            (1, true) => {
                data.pop();
                history.note_eviction();
            }
            (2, true) if flag => {
                data.push(step);
                history.mark_inconsistent();
                history.lose_data(new);
            }
            (4 | 5, true) => {
                history.begin_promotion();
                history.promote(new);
            }
            (6, _) if history.log.is_active() && !condition.has_diverged() => {
                let stored = history.identity().replid();
                let offset = history.log.end();
                *history = History::new(new, Arc::default());
                if flag {
                    history.start_as_replica();
                }
                history.restore(stored, offset);
            }
            _ => {}
        }
    }

    fn synchronize(&mut self, primary: &mut Node, is_member: bool, step: usize) {
        let log = Arc::clone(&primary.history.log);
        if !log.is_active() {
            primary.history.start_log(replid(step));
        }
        let asked = PsyncRequest {
            replid: self.history.identity().replid().to_string(),
            next: self.history.log.end() as i64 + 1,
            failover: false,
        };
        let identity = primary.history.identity();
        let offset = log.end();
        if let PsyncDecision::Continue { from } =
            identity.decide(&asked, Some(log.first()..=offset))
        {
            self.history.continue_stream(Some(identity.replid()), None);
            for write in &primary.data[primary.data.len() - (offset - from) as usize..] {
                self.data.push(*write);
                self.history.log.append_raw(b"w");
            }
        } else {
            let point = SyncPoint { replid: identity.replid(), offset, consistent_at: offset };
            self.history.install_sync(point, Dialect::Redis, is_member);
            self.data.clone_from(&primary.data);
        }
    }

    fn position(&self) -> (Replid, u64) {
        (self.history.identity().replid(), self.history.log.end())
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..Default::default()
    })]

    #[test]
    fn an_id_and_an_offset_name_one_state_of_the_data(
        events in prop::collection::vec((0..NODES, 0u8..14, any::<bool>()), 0..600),
    ) {
        let mut nodes: [Node; NODES] = std::array::from_fn(|at| {
            Node { history: History::new(replid(at), Arc::default()), data: Vec::new() }
        });
        let mut states = std::collections::BTreeMap::new();
        for (step, (other, kind, flag)) in (NODES..).zip(events) {
            nodes.swap(step % NODES, other);
            let [node, peer, _] = &mut nodes;
            if kind < 7 {
                node.act(kind, flag, step);
            } else if node.history.condition().is_replica && !peer.history.condition().is_replica {
                node.synchronize(peer, flag, step);
                prop_assert_eq!(node.position(), peer.position());
                prop_assert!(node.history.condition().is_whole);
            }
            for node in &nodes {
                let condition = node.history.condition();
                if condition.has_diverged() || condition.is_inconsistent {
                    prop_assert!(condition.is_replica);
                } else if node.history.log.is_active() {
                    let state = states.entry(node.position()).or_insert_with(|| node.data.clone());
                    prop_assert_eq!(&*state, &node.data);
                }
            }
        }
    }
}
