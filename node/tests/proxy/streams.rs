//! A blocking XREAD with `$`, for which the proxy looks up the stream's last ID.

use crate::common::cluster::{OURS, cluster};
use crate::common::proxy::{proxy_for_cluster, proxy_for_groups};
use crate::common::replication::{Server, number};
use crate::common::{Node, Reply, eventually};

fn wait_until_blocked(node: &Node) {
    eventually("the read blocks", || (node.info("blocked_clients") == "1").then_some(()));
}

/// Regression: the lookup does not download the stream's last entry.
#[test]
fn the_last_entry_stays_at_the_backend() {
    const ENTRY_BYTES: usize = 2 << 20;
    for kind in [OURS, Server::Redis] {
        let node = kind.node();
        let proxy = proxy_for_groups(&[&node], &["timeout 60000"]);
        let mut client = proxy.connect();
        let value = "x".repeat(ENTRY_BYTES);
        assert_eq!(client.call(&["XADD", "s", "1-1", "f", &value]).text(), "1-1");
        let sent_before = number(&node, "total_net_output_bytes");
        for _ in 0..3 {
            assert_eq!(client.run("XREAD BLOCK 10 STREAMS s $"), Reply::NullArray);
        }
        let sent_bytes = number(&node, "total_net_output_bytes") - sent_before;
        assert!(sent_bytes < ENTRY_BYTES as i64, "the node has sent {sent_bytes} bytes");
    }
}

/// Regression: `$` stands for the last ID of a stream even if that entry is gone, also if the
/// backend refuses scripts.
#[test]
fn a_recreated_stream_delivers_no_lower_id() {
    for rule in ["+eval_ro", "-eval_ro"] {
        let node = OURS.node();
        let mut producer = node.connect();
        assert_eq!(producer.call(&["ACL", "SETUSER", "default", rule]), Reply::ok());
        let proxy = proxy_for_groups(&[&node], &["timeout 60000"]);
        assert_eq!(producer.run("XADD s MAXLEN 0 5-1 f v").text(), "5-1");
        let mut reader = proxy.connect();
        reader.send(b"XREAD BLOCK 0 STREAMS s $\r\n");
        wait_until_blocked(&node);
        assert_eq!(producer.run("DEL s"), Reply::Integer(1));
        assert_eq!(producer.run("XADD s 1-1 f v").text(), "1-1");
        assert_eq!(producer.run("XADD s 6-1 f v").text(), "6-1");
        assert_eq!(reader.read().to_string(), r#"[["s", [["6-1", ["f", "v"]]]]]"#, "{rule}");
    }
}

/// Regression: the read keeps waiting although the lookup times out at a stalled backend.
#[test]
fn a_read_outlasts_a_stalled_lookup() {
    let mut nodes = cluster(&[OURS], &[]);
    let proxy = proxy_for_cluster(&nodes, &["timeout 3000"]);
    let mut reader = proxy.connect();
    assert_eq!(reader.run("XADD s 1-1 f v").text(), "1-1");
    nodes[0].signal(libc::SIGSTOP);
    reader.send(b"XREAD BLOCK 0 STREAMS s $\r\n");
    eventually("the lookup fails", || (proxy.info("proxy_failed_commands") != "0").then_some(()));
    nodes[0].signal(libc::SIGCONT);
    wait_until_blocked(&nodes[0]);
    let mut producer = nodes[0].connect();
    eventually("the node accepts writes", || {
        (!producer.run("XADD s 2-1 f v").is_error()).then_some(())
    });
    assert_eq!(reader.read().to_string(), r#"[["s", [["2-1", ["f", "v"]]]]]"#);
}
