//! Series and their rules in replicas, files, backups and imports.

use super::{assert_sums_match, create_pairs, pipeline, with_eager_tier, with_rule};
use crate::common::append_only::{assert_survives_a_kill, rewrite, run_all, wait_for_info};
use crate::common::check::{CheckDirectory, fixture};
use crate::common::cluster::{OURS, cluster};
use crate::common::replication::{
    Server, assert_same_data, config_set, digest, follow, number, wait_for_link,
    wait_until_caught_up,
};
use crate::common::{Client, Node, Random, Start, eventually};
use crate::tools::support::{await_line, run, run_in, spawn_in};

/// Appends, corrects and deletes samples of the pairs 0 to 9.
fn write(client: &mut Client, times: std::ops::Range<usize>) {
    let mut random = Random::new(times.start as u64);
    let line = |time: usize| {
        let key = format!("raw:{}", random.below(10));
        let earlier = random.below(time + 1);
        match random.below(10) {
            0 => format!("TS.ADD {key} {earlier} 2.5"),
            1 => format!("TS.DEL {key} {earlier} {}", earlier + 15),
            _ => format!("TS.ADD {key} {time} {earlier}"),
        }
    };
    pipeline(client, times.map(line));
}

fn assert_rules_continue(node: &Node) {
    let mut client = node.connect();
    write(&mut client, 9000..9500);
    (0..10)
        .for_each(|it| assert_sums_match(&mut client, &format!("raw:{it}"), &format!("sums:{it}")));
}

#[test]
fn rules_that_write_during_snapshots_leave_a_replica_and_the_aof_equal() {
    let mut primary = Server::Ours(4).start().option("--appendonly", "yes").node();
    let mut client = primary.connect();
    create_pairs(&mut client, 0..10);
    write(&mut client, 0..3000);
    let replica = Server::Ours(4).start().option("--ts-compaction-policy", "max:1s:1h").node();
    config_set(&primary, "rdb-key-save-delay", "1000000");
    follow(&replica, &primary);
    wait_for_info(&primary, "rdb_bgsave_in_progress", "1");
    write(&mut client, 3000..5000);
    assert_eq!(number(&primary, "rdb_bgsave_in_progress"), 1);
    config_set(&primary, "rdb-key-save-delay", "0");
    wait_for_link(&replica);
    write(&mut client, 5000..7000);
    assert_eq!(rewrite(&mut client), "ok");
    run_all(
        &mut client,
        &["TS.ADD new * 1", "RENAME sums:0 x", "TS.ADD raw:0 7100 1", "RENAME x sums:0"],
    );
    write(&mut client, 7000..9000);
    wait_until_caught_up(&primary, &replica);
    assert_same_data(&[&primary, &replica]);
    assert_eq!(number(&replica, "unexpected_error_replies"), 0);
    assert_survives_a_kill(&mut primary);
    assert_rules_continue(&primary);
}

/// Regression: a write that waited for a cold series gave up the locks of its linked keys.
#[test]
fn a_replica_and_the_aof_apply_rules_to_series_in_the_tier() {
    let mut primary = with_eager_tier().option("--appendonly", "yes").node();
    let replica = with_eager_tier().node();
    follow(&replica, &primary);
    let mut client = primary.connect();
    create_pairs(&mut client, 0..10);
    write(&mut client, 0..500);
    assert_eq!(rewrite(&mut client), "ok");
    for start in [500, 600, 700] {
        wait_until_caught_up(&primary, &replica);
        wait_for_info(&replica, "tier_keys", "20");
        run_all(&mut client, &["MULTI", &format!("TS.ADD raw:0 {start} 1"), "SELECT 0", "EXEC"]);
        write(&mut client, start..start + 100);
    }
    assert_same_data(&[&primary, &replica]);
    assert_survives_a_kill(&mut primary);
}

/// RedisTimeSeries 1.12.2 wrote the file. Each series has the samples 0 to 999, with a quarter of
/// their time as the value. `raw` has a rule for each aggregator, with buckets of 300 milliseconds.
#[test]
fn an_rdb_file_of_redis_is_loaded_with_its_open_buckets() {
    let file = std::fs::read(fixture("released/modules/series.rdb")).unwrap();
    let node = Server::Ours(2).start().with_file("dump.rdb", &file).node();
    let mut client = node.connect();
    for _ in 0..2 {
        let samples = client.run("TS.RANGE raw - +");
        assert_eq!(samples.members()[999].to_string(), "[:999, +249.75]");
        assert_eq!(client.run("TS.RANGE plain - +"), samples);
        let aggregators = client.run("TS.QUERYINDEX source=raw").texts();
        assert_eq!(aggregators.len(), 13);
        for name in aggregators {
            let expected = client.run(&format!("TS.RANGE raw - + AGGREGATION {name} 300"));
            assert_eq!(client.run(&format!("TS.RANGE {name} - + LATEST")), expected, "{name}");
        }
        run_all(&mut client, &["DEBUG RELOAD"]);
    }
}

#[test]
fn a_backup_keeps_the_rules() {
    let source = OURS.node();
    let target = OURS.node();
    let directory = CheckDirectory::new();
    create_pairs(&mut source.connect(), 0..10);
    write(&mut source.connect(), 0..2000);
    run_in(&directory, &format!("backup {} monday", source.address())).is(0, &[]);
    run_in(&directory, &format!("restore monday {}", target.address()))
        .is(0, &["Restored 20 keys"]);
    assert_eq!(digest(&target), digest(&source));
    assert_rules_continue(&target);
}

#[test]
fn an_import_follows_the_corrections_that_have_no_event() {
    let source = Start::ringfort(2).option("--notify-keyspace-events", "EA").node();
    let target = OURS.node();
    let directory = CheckDirectory::new();
    let mut client = source.connect();
    create_pairs(&mut client, 0..10);
    write(&mut client, 0..2000);
    let import = format!("import {} {}", source.address(), target.address());
    let mut tool = spawn_in(&directory, &format!("{import} --follow"));
    await_line(&mut tool, "Following the source's changes");
    run_all(&mut client, &["TS.ADD raw:0 5 100", "TS.DEL raw:1 0 500"]);
    pipeline(
        &mut client,
        with_rule("first", "renamed").into_iter().chain(with_rule("second", "deleted")),
    );
    eventually("the rules are copied", || {
        (target.connect().run("DBSIZE").integer() == 24).then_some(())
    });
    run_all(&mut client, &["RENAME renamed new", "DEL deleted"]);
    tool.signal(libc::SIGINT);
    assert!(tool.wait().success(), "{}", tool.log());
    run(&format!("{import} --verify")).is(0, &["found no differences"]);
    assert_rules_continue(&target);
}

#[test]
fn an_import_or_a_restore_fails_if_a_cluster_cannot_keep_a_rule() {
    let source = OURS.node();
    let target = cluster(&[OURS; 2], &[]);
    create_pairs(&mut source.connect(), 0..1);
    run(&format!("import {} {}", source.address(), target[0].address()))
        .is(1, &["its rule with \"sums:0\" needs the same hash slot"]);
    let directory = CheckDirectory::new();
    run_in(&directory, &format!("backup {} monday", source.address())).is(0, &[]);
    run_in(&directory, &format!("restore monday {} --merge", target[0].address()))
        .is(1, &["not the rules of 2 keys"]);
}
