//! The CPU and network metrics of CLUSTER SLOT-STATS, and HOTKEYS for selected slots.

use crate::common::client::frame;
use crate::common::cluster::{OURS, begin_move, cluster, outcome, wait_until_settled};
use crate::common::replication::{Server, config_set, wait_for_link};
use crate::common::{Client, Reply};

/// The slot of the key `bar`.
const SLOT: i64 = 5061;

fn busiest(client: &mut Client, metric: &str) -> (i64, Reply) {
    let reply = client.run(&format!("CLUSTER SLOT-STATS ORDERBY {metric} LIMIT 1"));
    let entry = reply.members()[0].members();
    (entry[0].integer(), entry[1].clone())
}

#[test]
fn commands_of_all_workers_count_towards_their_slot() {
    let nodes = cluster(&[Server::Ours(4)], &[(OURS, 0)]);
    wait_for_link(&nodes[1]);
    let mut admin = nodes[0].connect();
    assert!(admin.run("CLUSTER SLOT-STATS ORDERBY cpu-usec").is_error());
    config_set(&nodes[0], "cluster-slot-stats-enabled", "yes");
    assert_eq!(admin.run("HOTKEYS START METRICS 1 NET SLOTS 1 5061"), Reply::ok());
    let mut clients = [(); 4].map(|()| nodes[0].connect());
    for client in &mut clients {
        assert_eq!(client.run("SET bar value"), Reply::ok());
    }
    assert!(admin.run("GET foo").is_nothing());

    // Each command is also sent to the replica.
    let (bytes_in, replies) = (4 * frame(&["SET", "bar", "value"]).len() as i64, 4 * 5);
    let (slot, stats) = busiest(&mut admin, "network-bytes-in");
    assert_eq!((slot, stats.field("network-bytes-in").integer()), (SLOT, bytes_in));
    assert_eq!(stats.field("network-bytes-out").integer(), bytes_in + replies);
    assert!(stats.field("cpu-usec").integer() > 0, "{stats}");
    let hot = admin.run("HOTKEYS GET").members()[0].field("by-net-bytes");
    assert_eq!(hot.members(), [Reply::bulk("bar"), Reply::Integer(bytes_in + replies)]);

    assert_eq!(admin.run("CONFIG RESETSTAT"), Reply::ok());
    config_set(&nodes[0], "cluster-slot-stats-enabled", "cpu");
    let (slot, stats) = busiest(&mut admin, "key-count");
    assert_eq!(
        (slot, stats.to_string()),
        (SLOT, r#"["key-count", :1, "cpu-usec", :0]"#.to_owned())
    );
}

#[test]
fn statistics_restart_when_a_slot_leaves_and_returns() {
    let nodes = cluster(&[OURS, OURS], &[]);
    config_set(&nodes[0], "cluster-slot-stats-enabled", "yes");
    let mut client = nodes[0].connect();
    assert!(client.run("GET bar").is_nothing());
    let mut bytes_in = || {
        let reply = client.run(&format!("CLUSTER SLOT-STATS SLOTSRANGE {SLOT} {SLOT}"));
        reply.members()[0].members()[1].field("network-bytes-in").integer()
    };
    assert_eq!(bytes_in(), frame(&["GET", "bar"]).len() as i64);
    for (from, to) in [(&nodes[0], &nodes[1]), (&nodes[1], &nodes[0])] {
        begin_move(from, to, SLOT as u16, SLOT as u16);
        assert_eq!(outcome(from).0, "success");
        wait_until_settled(&[from, to]);
    }
    assert_eq!(bytes_in(), 0);
}
