//! CLUSTER MIGRATESLOTS bounds the writes that it queues for the target.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::thread;

use crate::common::cluster::{begin_move, cluster, outcome};
use crate::common::replication::{Server, Stopped, config_set, number};
use crate::common::{Client, Node, Reply, eventually};

const KEYS: usize = 200;

/// Writes 2 MB to slot 3300, which the first node owns. With `in_transactions`, each SET has its
/// own MULTI and EXEC. Returns false if the slot has moved.
fn overwrite(client: &mut Client, in_transactions: bool) -> bool {
    let value = "v".repeat(10_000);
    let mut commands = Vec::new();
    for number in 0..KEYS {
        let set = vec!["SET".to_owned(), format!("{{b}}{number}"), value.clone()];
        match in_transactions {
            true => commands.extend([vec!["MULTI".to_owned()], set, vec!["EXEC".to_owned()]]),
            false => commands.push(set),
        }
    }
    let replies = client.pipeline(&commands);
    let refused = replies.iter().find(|reply| reply.is_error());
    assert!(refused.is_none_or(|reply| reply.error().starts_with("MOVED")), "{refused:?}");
    refused.is_none()
}

fn migration_state(node: &Node) -> String {
    node.connect().run("CLUSTER GETSLOTMIGRATIONS").members()[0].field("state").text()
}

/// Fills slot 3300 and starts migrating it from `source` to `target`, with a DEBUG switch that
/// prevents the handover. Returns once the keys are copied; the source then keeps streaming their
/// changes.
fn begin_halted_move(source: &Node, target: &Node) {
    assert!(overwrite(&mut source.connect(), false));
    assert_eq!(source.connect().run("DEBUG SLOTMIGRATION PREVENT-PAUSE 1"), Reply::ok());
    begin_move(source, target, 3000, 4000);
    eventually("the keys are sent", || {
        (migration_state(source) == "waiting-to-pause").then_some(())
    });
}

/// Regression: an outgoing slot migration finishes under continuous writes, and the writes do not
/// pile up in its queues.
#[test]
fn an_export_keeps_up_with_writers() {
    const WRITERS: usize = 4;
    const BATCHES_BEFORE_HANDOVER: usize = 40;
    const BATCHES_MAX: usize = 120;
    for workers in [1, 4] {
        let nodes = cluster(&[Server::Ours(workers), Server::Ours(workers)], &[]);
        let (source, target) = (&nodes[0], &nodes[1]);
        begin_halted_move(source, target);
        let before = number(source, "used_memory");
        let (batches, stops) = (AtomicUsize::new(0), AtomicBool::new(false));
        let (ended, peak) = thread::scope(|scope| {
            for writer in 0..WRITERS {
                let (mut client, batches, stops) = (source.connect(), &batches, &stops);
                scope.spawn(move || {
                    // The bound ends the test if the migration does not.
                    while !stops.load(Relaxed)
                        && overwrite(&mut client, writer == 0)
                        && batches.fetch_add(1, Relaxed) < BATCHES_MAX
                    {}
                });
            }
            let mut peak = 0;
            // A deadline for each batch, so that a slow machine does not fail the test.
            for batch in 1..=BATCHES_BEFORE_HANDOVER {
                eventually("the writers make progress", || {
                    peak = peak.max(number(source, "used_memory"));
                    (batches.load(Relaxed) >= batch).then_some(())
                });
            }
            source.connect().run("DEBUG SLOTMIGRATION PREVENT-PAUSE 0");
            let ended = outcome(source);
            stops.store(true, Relaxed);
            (ended, peak)
        });
        assert_eq!(ended, ("success".to_owned(), String::new()));
        assert!(batches.into_inner() < BATCHES_MAX, "the export ended only after the writes");
        assert!(peak - before < 48 << 20, "{workers} workers: from {before} to {peak} bytes");
        let keys = eventually("the target owns the slot", || {
            Some(target.connect().run("DBSIZE").integer()).filter(|keys| *keys > 0)
        });
        assert_eq!(keys, KEYS as i64);
    }
}

/// Regression: if the target stalls, an outgoing slot migration fails at the output buffer limit,
/// and writes continue.
#[test]
fn an_export_to_a_stalled_target_fails_at_the_output_limit() {
    for (workers, limit, kind) in
        [(1, "8mb 0 0", "hard"), (4, "8mb 0 0", "hard"), (4, "0 8mb 0", "soft")]
    {
        // The third node keeps a majority, and no timeout ends the migration first.
        let nodes = cluster(&[Server::Ours(workers), Server::Ours(1), Server::Ours(1)], &[]);
        let (source, target) = (&nodes[0], &nodes[1]);
        nodes.iter().for_each(|node| config_set(node, "cluster-node-timeout", "60000"));
        config_set(source, "client-output-buffer-limit", &format!("replica {limit}"));
        begin_halted_move(source, target);
        let mut client = source.connect();
        let stopped = Stopped::stop(target);
        for _ in 0..10 {
            assert!(overwrite(&mut client, false));
        }
        assert_eq!(client.run("SET {b}0 last"), Reply::ok());
        let reason = format!(
            "The writes queued for the target exceeded the {kind} limit of \
             client-output-buffer-limit replica (8388608 bytes)"
        );
        assert_eq!(outcome(source), ("failed".to_owned(), reason));
        assert_eq!(client.run("DBSIZE"), Reply::Integer(KEYS as i64));
        drop(stopped);

        assert_eq!(outcome(target).0, "failed");
        client.run("DEBUG SLOTMIGRATION PREVENT-PAUSE 0");
        begin_move(source, target, 3000, 4000);
        assert_eq!(outcome(source), ("success".to_owned(), String::new()));
        eventually("the target serves the last write", || {
            (target.connect().run("GET {b}0") == Reply::bulk("last")).then_some(())
        });
    }
}
