//! Redis 6 replicates TTLs as durations.

use super::redis_stack::{frames, send};
use super::valkey_json::{link, primary_with};
use crate::common::append_only::{appending, kill, last_file, wait_for_rewrite};
use crate::common::eventually;
use crate::common::fake_primary::snapshot;

/// Regression: loading a replica's AOF does not restart a TTL.
#[test]
fn the_aof_has_the_times_of_relative_ttls() {
    let mut rdb = snapshot();
    rdb.splice(9..9, *b"\xfa\x09redis-ver\x066.2.14");
    let primary = primary_with(rdb);
    primary.become_redis("6.2.14");
    let mut replica = appending("always").node();
    link(&replica, &primary);
    wait_for_rewrite(&mut replica.connect());
    let writes = ["SET a v EX 1000", "PING", "SETEX b 1000 v", "SET c v", "EXPIRE c 1000"];
    send(&primary, &replica, &frames(&writes));
    eventually("the AOF has the last write", || {
        std::fs::read_to_string(last_file(&replica)).ok()?.contains("EXPIRE").then_some(())
    });
    kill(&mut replica);
    let killed_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    replica.start_again();
    for key in ["a", "b", "c"] {
        let time_ms = replica.connect().call(&["PEXPIRETIME", key]).integer();
        assert!((killed_ms..=killed_ms + 1_000_000).contains(&time_ms), "{key}: {time_ms}");
    }
}
