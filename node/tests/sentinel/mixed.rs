//! Ringfort and Redis sentinels form one quorum, and Ringfort sentinels can monitor Redis nodes.

use crate::common::Node;
use crate::common::replication::Server;
use crate::common::sentinel::{
    DOWN_AFTER_MS, GROUP, Settings, group, wait_for_switch, wait_until_follows, wait_until_met,
    wait_until_writable, watch,
};

const OURS: Server = Server::Ours(1);

/// Kills a monitored primary, and asserts that the only sentinel that detects it, of kind `leader`,
/// gets the votes of two sentinels of kind `others` and completes the failover. `nodes` is the kind
/// of the monitored servers.
#[track_caller]
fn check_leader(leader: Server, others: Server, nodes: Server) {
    let [mut old, one, other] = group(nodes);
    let notices = Settings::with_quorum(1);
    let sleeps = Settings { down_after_ms: DOWN_AFTER_MS * 100, ..notices.clone() };
    let sentinels = [
        watch(leader, old.port(), &notices),
        watch(others, old.port(), &sleeps),
        watch(others, old.port(), &sleeps),
    ];
    let all: Vec<&Node> = sentinels.iter().collect();
    wait_until_met(&all, 2);
    old.signal(9);
    old.wait();
    let port = wait_for_switch(&all, old.port());
    assert!(sentinels[0].log().contains(&format!("+elected-leader master {GROUP}")));
    for sentinel in &sentinels[1..] {
        assert!(sentinel.log().contains("+vote-for-leader"), "{}", sentinel.log());
    }
    let [new, replica] = if one.port() == port { [&one, &other] } else { [&other, &one] };
    wait_until_writable(new);
    wait_until_follows(replica, port);
    old.start_again();
    wait_until_follows(&old, port);
}

#[test]
fn ringfort_sentinel_leads_with_redis_votes() {
    check_leader(OURS, Server::Redis, OURS);
}

#[test]
fn redis_sentinel_leads_with_ringfort_votes() {
    check_leader(Server::Redis, OURS, OURS);
}

#[test]
fn ringfort_sentinels_fail_over_redis_nodes() {
    check_leader(OURS, OURS, Server::Redis);
}
