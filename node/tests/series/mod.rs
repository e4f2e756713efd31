//! Time series in running nodes. `commands/type-tests` compares single commands with Redis.

mod clients;
mod copies;
mod node;
mod shards;

use std::ops::Range;

use crate::common::client::words;
use crate::common::replication::Server;
use crate::common::{Client, Reply, Start};

/// Sends the `lines` in pipelines, and asserts that neither they nor their samples fail.
fn pipeline(client: &mut Client, lines: impl IntoIterator<Item = String>) {
    let commands: Vec<_> = lines.into_iter().map(|line| words(&line)).collect();
    for batch in commands.chunks(500) {
        for reply in client.pipeline(batch) {
            let has_failed_sample =
                matches!(&reply, Reply::Array(all) if all.iter().any(Reply::is_error));
            assert!(!reply.is_error() && !has_failed_sample, "{reply}");
        }
    }
}

/// Starts a node that moves every value to its tier at once.
fn with_eager_tier() -> Start {
    let start = Server::Ours(4).start().option("--tier-dir", env!("CARGO_TARGET_TMPDIR"));
    let start = start.option("--tier-size", "256mb").option("--tier-eager", "yes");
    start.option("--tier-min-value-size", "0")
}

/// Creates the series `raw`, and a rule that writes its sums of ten milliseconds to `sums`.
fn with_rule(raw: &str, sums: &str) -> [String; 3] {
    [
        format!("TS.CREATE {raw} DUPLICATE_POLICY sum LABELS kind raw"),
        format!("TS.CREATE {sums} LABELS kind sums"),
        format!("TS.CREATERULE {raw} {sums} AGGREGATION sum 10"),
    ]
}

/// Creates `raw:N` and `sums:N` for each N. They are mostly in different stripes.
fn create_pairs(client: &mut Client, numbers: Range<usize>) {
    pipeline(client, numbers.flat_map(|it| with_rule(&format!("raw:{it}"), &format!("sums:{it}"))));
}

#[track_caller]
fn assert_sums_match(client: &mut Client, raw: &str, sums: &str) {
    let expected = client.run(&format!("TS.RANGE {raw} - + AGGREGATION sum 10"));
    assert!(!expected.members().is_empty());
    assert_eq!(client.run(&format!("TS.RANGE {sums} - + LATEST")), expected, "{sums}");
}
