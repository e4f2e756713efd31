//! Compares replies with those captured from Valkey 9.1.2 and Redis 8.0.6 on loopback, using the
//! same node's nodes.conf from that moment.

use ringfort_resp::{Protocol, Reply};

use super::*;
use crate::nodes_conf;
use crate::state::{FailReason, Health, Traffic};

macro_rules! captured {
    ($name:literal) => {
        include_str!(concat!("fixtures/", $name))
    };
}

/// Parses `conf`, a nodes.conf captured from a real Redis or Valkey node, into a healthy cluster
/// state for a test, filling in the link states and offsets.
fn state(conf: &str) -> ClusterState {
    let mut state = nodes_conf::parse(conf.as_bytes(), false).unwrap().unwrap();
    let ids: Vec<NodeId> = state.nodes().map(|node| node.id).collect();
    for id in ids {
        let node = state.node_mut(&id).unwrap();
        node.is_connected = !node.has_failed();
        node.offset = if node.is_replica() { 28 } else { 0 };
    }
    state.health = Health::Ok;
    state
}

fn view(state: &ClusterState, endpoint: Endpoint) -> View<'_> {
    View { state, offset: 28, endpoint, client: Client::default() }
}

fn answer(protocol: Protocol, write: impl FnOnce(&mut Reply)) -> String {
    let mut out = Vec::new();
    write(&mut Reply::new(&mut out, protocol));
    String::from_utf8(out).unwrap()
}

/// Splits and sorts `text`, because Redis and Valkey list nodes and shards in arbitrary order.
fn sorted<'a>(text: &'a str, separator: &str) -> Vec<&'a str> {
    let mut parts: Vec<&str> = text.split(separator).collect();
    parts.sort_unstable();
    parts
}

#[track_caller]
fn check_both(write: impl Fn(&mut Reply), resp2: &str, resp3: &str) {
    assert_eq!(answer(Protocol::Resp2, &write), resp2);
    assert_eq!(answer(Protocol::Resp3, &write), resp3);
}

#[test]
fn nodes_match_valkey() {
    let mut state = state(captured!("valkey9.conf"));
    let resp2 = captured!("valkey9_nodes.resp2");
    let resp3 = captured!("valkey9_nodes.resp3");
    for line in resp2.lines().filter(|line| line.len() > 40) {
        let id = NodeId::parse(&line.as_bytes()[..40]).unwrap();
        let pong_ms = line.split(' ').nth(5).unwrap().parse().unwrap();
        state.node_mut(&id).unwrap().pong_received_ms = Some(pong_ms);
    }
    check_both(|reply| view(&state, Endpoint::Ip).write_nodes(reply), resp2, resp3);
}

#[test]
fn slots_and_shards_match_valkey() {
    let state = state(captured!("valkey9.conf"));
    let view = view(&state, Endpoint::Ip);
    check_both(
        |reply| view.write_slots(reply),
        captured!("valkey9_slots.resp2"),
        captured!("valkey9_slots.resp3"),
    );
    check_both(
        |reply| view.write_shards(reply),
        captured!("valkey9_shards.resp2"),
        captured!("valkey9_shards.resp3"),
    );
}

#[test]
fn slots_match_redis() {
    let state = state(captured!("redis8.conf"));
    check_both(
        |reply| view(&state, Endpoint::Ip).write_slots(reply),
        captured!("redis8_slots.resp2"),
        captured!("redis8_slots.resp3"),
    );
}

#[test]
fn replies_with_a_failed_node_match_valkey() {
    let state = state(captured!("valkey9_failed.conf"));
    let view = View { offset: 0, ..view(&state, Endpoint::Ip) };
    let nodes = answer(Protocol::Resp2, |reply| view.write_nodes(reply));
    assert_eq!(sorted(&nodes, "\n"), sorted(captured!("valkey9_failed_nodes.resp2"), "\n"));
    let slots = answer(Protocol::Resp2, |reply| view.write_slots(reply));
    assert_eq!(slots, captured!("valkey9_failed_slots.resp2"));
    let shards = answer(Protocol::Resp2, |reply| view.write_shards(reply));
    assert_eq!(groups(&shards), groups(captured!("valkey9_failed_shards.resp2")));
}

/// Splits a CLUSTER SHARDS reply into its shards, sorted.
fn groups(shards: &str) -> Vec<&str> {
    sorted(shards, if shards.contains('%') { "%3\r\n$5\r\nslots" } else { "*6\r\n$5\r\nslots" })
}

#[test]
fn info_has_valkey_fields_and_failure_reasons() {
    let mut state = state(captured!("valkey9_failed.conf"));
    state.traffic = Traffic {
        sent: [25, 12, 2, 1, 0, 0, 0, 0, 0, 0, 0, 0],
        received: [10, 9, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0],
    };
    state.health = Health::Failed(FailReason::SlotsUncovered);
    state.why_no_failover = "its data is too old".into();
    let bus = BusStats { bytes_sent: 96_008, bytes_received: 48_672, ..BusStats::default() };
    let (_, captured) = captured!("valkey9_failed_info.resp2").split_once("\r\n").unwrap();
    let ours = "ringfort_cluster_fail_reason:some slots have no working owner\r\n\
                ringfort_uncovered_slots:8002\r\n\
                ringfort_no_failover_reason:its data is too old\r\n";
    assert_eq!(info(&state, &bus), captured.trim_end().to_owned() + "\r\n" + ours);
}

#[test]
fn endpoints_follow_the_preferred_type() {
    let state = state(captured!("valkey9_endpoints.conf"));
    let by_name = View { offset: 0, ..view(&state, Endpoint::HostName) };
    let unknown = View { endpoint: Endpoint::Unknown, ..by_name };
    for (view, slots, shards) in [
        (
            by_name,
            [captured!("valkey9_hostname_slots.resp2"), captured!("valkey9_hostname_slots.resp3")],
            [
                captured!("valkey9_hostname_shards.resp2"),
                captured!("valkey9_hostname_shards.resp3"),
            ],
        ),
        (
            unknown,
            [captured!("valkey9_unknown_slots.resp2"), captured!("valkey9_unknown_slots.resp3")],
            [captured!("valkey9_unknown_shards.resp2"), captured!("valkey9_unknown_shards.resp3")],
        ),
    ] {
        check_both(|reply| view.write_slots(reply), slots[0], slots[1]);
        for (protocol, expected) in [Protocol::Resp2, Protocol::Resp3].into_iter().zip(shards) {
            let answered = answer(protocol, |reply| view.write_shards(reply));
            assert_eq!(groups(&answered), groups(expected));
        }
    }
}

#[test]
fn redirections_name_the_endpoint_that_the_client_can_reach() {
    let state = state(captured!("valkey9_endpoints.conf"));
    let node = state.owner(ringfort_resp::slot::Slot::new(12_182).unwrap()).unwrap();
    let slot = Slot::new(1).unwrap();
    let redirect = |endpoint| view(&state, endpoint).address(node).of(slot, Client::default());
    assert_eq!(redirect(Endpoint::Ip), "127.0.0.9:11112");
    assert_eq!(redirect(Endpoint::HostName), "two.example:11112");
    assert_eq!(redirect(Endpoint::Unknown), ":11112");
    let by_ipv6 = Client { is_ipv6: true, is_tls: false };
    assert_eq!(view(&state, Endpoint::Ip).address(node).of(slot, by_ipv6), "::1:11112");
}

#[test]
fn replicas_are_listed_by_their_primary_only() {
    let state = state(captured!("valkey9.conf"));
    let view = view(&state, Endpoint::Ip);
    let ask = |id: &str| {
        let mut out = Vec::new();
        let asked = view.write_replicas(&mut Reply::new(&mut out, Protocol::Resp2), id.as_bytes());
        asked.map(|()| String::from_utf8(out).unwrap()).map_err(|error| error.0.into_owned())
    };
    let primary = "f14115eb5d594e5bd48c68677aa487e8ef1033bd";
    let replica = "ea3d405d88b5291dd4dea1975e33061e48e1fff5";
    let line =
        format!("{replica} 127.0.0.1:21113@41113 slave {primary} 0 1797533121360 0 connected");
    assert_eq!(ask(primary), Ok(format!("*1\r\n${}\r\n{line}\r\n", line.len())));
    assert_eq!(ask(replica), Err("ERR The specified node is not a master".into()));
    assert_eq!(ask("x"), Err("ERR Unknown node x".into()));
}

#[test]
fn links_report_their_send_buffers() {
    let node = state(captured!("valkey9.conf")).myself().id;
    let link =
        Link { node, is_inbound: false, created_unix_ms: 1_797_533_118_537, waiting_bytes: 48 };
    let expected = format!(
        "*1\r\n%6\r\n$9\r\ndirection\r\n$2\r\nto\r\n$4\r\nnode\r\n$40\r\n{node}\r\n$11\r\ncreate-time\r\n\
         :1797533118537\r\n$6\r\nevents\r\n$2\r\nrw\r\n$21\r\nsend-buffer-allocated\r\n:48\r\n\
         $16\r\nsend-buffer-used\r\n:48\r\n"
    );
    assert_eq!(answer(Protocol::Resp3, |reply| write_links(reply, &[link])), expected);
}
