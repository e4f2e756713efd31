//! A script in an AOF, as Redis before 7.0 logs them, that delays the load.

use crate::common::Start;

/// Regression: clients must get LOADING, which they retry, rather than BUSY.
#[test]
fn clients_get_loading_while_a_script_of_the_aof_is_busy() {
    let aof = b"*3\r\n$4\r\nEVAL\r\n$17\r\nwhile true do end\r\n$1\r\n0\r\n";
    for workers in [1, 4] {
        let node = Start::ringfort(workers)
            .option("--appendonly", "yes")
            .option("--busy-reply-threshold", "1")
            .with_file("appendonly.aof", aof)
            .node_after_log_line("Slow script detected");
        let mut client = node.connect();
        for line in ["PING", "GET key", "SET key value", "DBSIZE"] {
            let reply = client.run(line);
            assert!(reply.error().starts_with("LOADING"), "{line}: {reply}");
        }
    }
}
