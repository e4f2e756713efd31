//! A database costs memory in proportion to its keys.

use super::used_memory;
use crate::common::{Reply, Start};

/// Regression: an empty database must use only a few hundred bytes per worker.
#[test]
fn empty_databases_cost_little() {
    const DATABASES: u64 = 10_000;
    for workers in [1, 4] {
        let [few, many] = [16, DATABASES].map(|databases| {
            let node =
                Start::ringfort(workers).option("--databases", &databases.to_string()).node();
            used_memory(&mut node.connect())
        });
        let each = many.saturating_sub(few) / DATABASES;
        assert!(each < 300 * workers as u64, "{each} bytes with {workers} workers");
    }
}

/// Regression: a database with ten keys must use only a few kilobytes, even with several workers.
#[test]
fn small_databases_cost_little() {
    const DATABASES: u64 = 500;
    for workers in [1, 4] {
        let node = Start::ringfort(workers).option("--databases", &DATABASES.to_string()).node();
        let mut client = node.connect();
        let before = used_memory(&mut client);
        for database in 0..DATABASES {
            assert_eq!(client.run(&format!("SELECT {database}")), Reply::ok());
            assert_eq!(client.run("MSET a 1 b 1 c 1 d 1 e 1 f 1 g 1 h 1 i 1 j 1"), Reply::ok());
        }
        let each = used_memory(&mut client).saturating_sub(before) / DATABASES;
        assert!(each < 12_000, "{each} bytes with {workers} workers");
    }
}
