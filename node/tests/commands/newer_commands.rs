//! The behaviour of newer commands that needs a running node: blocking, and cluster mode.

use crate::common::cluster::{OURS, member};
use crate::common::{Client, Node, Reply, eventually};

/// Sends `line` on a new connection, and waits until it is the only blocked client.
fn block(node: &Node, line: &str) -> Client {
    let mut client = node.connect();
    client.send_command(&line.split(' ').collect::<Vec<_>>());
    eventually("the client blocks", || (node.info("blocked_clients") == "1").then_some(()));
    client
}

#[test]
fn blmovem_waits_for_exactly_enough_elements() {
    let node = Node::ringfort(4);
    let mut waiting = block(&node, "BLMOVEM a b LEFT RIGHT 0 EXACTLY 3 BULK");
    let mut client = node.connect();
    client.run("RPUSH a 1 2");
    assert_eq!(client.run("LLEN a"), Reply::Integer(2));
    client.run("RPUSH a 3 4");
    assert_eq!(waiting.read().texts(), ["1", "2", "3"]);
    assert_eq!(client.run("BLMOVEM a b LEFT RIGHT 0.01 EXACTLY 2 OBO"), Reply::NullArray);
}

#[test]
fn a_blocked_claim_is_served_by_a_release_or_by_time() {
    let node = Node::ringfort(4);
    let mut client = node.connect();
    for line in ["XADD s 1 f v", "XGROUP CREATE s g 0", "XREADGROUP GROUP g c STREAMS s >"] {
        client.run(line);
    }
    let entry = |reply: Reply| reply.members()[0].members()[1].members()[0].members().to_vec();
    let mut waiting = block(&node, "XREADGROUP GROUP g d BLOCK 0 CLAIM 1000000 STREAMS s >");
    client.run("XNACK s g FAIL IDS 1 1");
    assert_eq!(entry(waiting.read())[3], Reply::Integer(1));
    let claimed = entry(client.run("XREADGROUP GROUP g e BLOCK 0 CLAIM 250 STREAMS s >"));
    assert!(claimed[2].integer() >= 250 && claimed[3].integer() == 2, "{claimed:?}");
    assert_eq!(client.run("XPENDING s g").to_string(), r#"[:1, "1-0", "1-0", [["e", "1"]]]"#);
}

/// Regression: a blocked XREAD with `+` gets the last entry that remains after a transaction, also
/// if it lists the stream with another ID first.
#[test]
fn a_blocked_xread_gets_the_last_remaining_entry() {
    let node = Node::ringfort(4);
    let mut client = node.connect();
    client.run("XADD emptied MAXLEN 0 1 f v");
    for (key, streams) in
        [("absent", "absent +"), ("emptied", "emptied +"), ("twice", "twice twice 9 +")]
    {
        let mut waiting = block(&node, &format!("XREAD BLOCK 0 STREAMS {streams}"));
        client.run("MULTI");
        for id in 2..=4 {
            client.run(&format!("XADD {key} {id} f v"));
        }
        client.run(&format!("XDEL {key} 4"));
        client.run("EXEC");
        assert_eq!(waiting.read().to_string(), format!(r#"[["{key}", [["3-0", ["f", "v"]]]]]"#));
    }
}

#[test]
fn sort_patterns_in_a_cluster_must_stay_in_the_slot() {
    let node = member(OURS).node();
    let mut client = node.connect();
    client.run("CLUSTER ADDSLOTSRANGE 0 16383");
    eventually("the cluster is up", || (!client.run("RPUSH l 1 2").is_error()).then_some(()));
    client.run("MSET {l}w1 9 {l}w2 3");
    assert_eq!(client.run("SORT l BY {l}w* GET # GET {l}w*").texts(), ["2", "3", "1", "9"]);
    for (patterns, option) in
        [("BY w*", "BY"), ("BY {other}w*", "BY"), ("BY *{l}", "BY"), ("BY {l}w* GET l*", "GET")]
    {
        let reply = client.run(&format!("SORT_RO l {patterns}"));
        let expected = format!("ERR {option} option of SORT denied in Cluster mode when keys");
        assert!(reply.error().starts_with(&expected), "{patterns}: {reply}");
    }
}
