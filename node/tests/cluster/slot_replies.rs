//! CLUSTER SLOTS, whose reply a worker repeats while the cluster is unchanged.

use crate::common::Reply;
use crate::common::cluster::member;
use crate::common::replication::Server;

#[test]
fn a_change_is_visible_at_once_on_every_worker() {
    let node = member(Server::Ours(4)).node();
    let mut clients: Vec<_> = (0..8).map(|_| node.connect()).collect();
    let mut operator = node.connect();
    for ranges in 1..=20 {
        assert_eq!(operator.run(&format!("CLUSTER ADDSLOTS {}", 2 * ranges)), Reply::ok());
        let host_name = format!("host{ranges}");
        for has_name in [false, true] {
            if has_name {
                let set = format!("CONFIG SET cluster-announce-hostname {host_name}");
                assert_eq!(operator.run(&set), Reply::ok());
            }
            for client in &mut clients {
                let slots = client.run("CLUSTER SLOTS");
                assert_eq!(slots.members().len(), ranges);
                assert_eq!(slots.to_string().contains(&host_name), has_name, "{slots}");
            }
        }
    }
}

#[test]
fn each_client_gets_the_reply_in_its_protocol() {
    let node = member(Server::Ours(1)).node();
    let mut resp2 = node.connect();
    let mut resp3 = node.connect();
    assert!(!resp3.run("HELLO 3").is_error());
    assert_eq!(resp2.run("CLUSTER ADDSLOTS 0"), Reply::ok());
    let has_map = |slots: Reply| {
        let primary = &slots.members()[0].members()[2];
        matches!(primary.members()[3], Reply::Map(_))
    };
    for _ in 0..20 {
        assert!(!has_map(resp2.run("CLUSTER SLOTS")));
        assert!(has_map(resp3.run("CLUSTER SLOTS")));
    }
}
