//! Slots move between groups of nodes while clients use them through two proxies.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread;

use crate::common::proxy::{proxy_for_groups, wait_until_backend_down};
use crate::common::replication::{Server, replica_of, wait_until_caught_up};
use crate::common::{Client, Node, Reply, Start, eventually, sentinel};

/// Waits until the proxy reports that all slots are on the backend group with index `group`.
fn wait_until_moved(proxy: &Node, group: usize) {
    eventually("all slots have moved", || {
        let state = proxy.connect().run("PROXY SLOTS").text();
        let slots: Vec<&str> = state.lines().filter(|line| line.starts_with("slots")).collect();
        (slots == [format!("slots 0-1023: at group {group}")]).then_some(())
    });
}

/// Sends one pipeline through a proxy that increments each counter of test client `number`, pushes
/// to a list for each, and reads the counters back. Asserts that every value and list length equals
/// `round`.
fn count(client: &mut Client, number: usize, round: i64) {
    let keys: Vec<String> = (0..40).map(|key| format!("{{{number}:{key}}}")).collect();
    let mut commands: Vec<Vec<String>> = Vec::new();
    for key in &keys {
        commands.push(vec!["INCR".to_owned(), key.clone()]);
        commands.push(vec!["RPUSH".to_owned(), format!("{key}list"), round.to_string()]);
        commands.push(vec!["GET".to_owned(), key.clone()]);
    }
    commands.push(std::iter::once("MGET".to_owned()).chain(keys.iter().cloned()).collect());
    let replies = client.pipeline(&commands);
    let text = Reply::Bulk(round.to_string().into_bytes());
    for (key, answers) in keys.iter().zip(replies.chunks(3)) {
        let number = Reply::Integer(round);
        assert_eq!(answers, [number.clone(), number, text.clone()], "{key}");
    }
    assert_eq!(replies[3 * keys.len()], Reply::Array(vec![text; keys.len()]), "MGET");
}

fn move_back_and_forth(kinds: [Server; 2]) {
    let nodes = kinds.map(Server::node);
    let proxies = [0; 2].map(|_| proxy_for_groups(&[&nodes[0], &nodes[1]], &["timeout 60000"]));
    let stops = Arc::new(AtomicBool::new(false));
    let clients: Vec<_> = (0..6)
        .map(|number| {
            let (mut client, stops) = (proxies[number % 2].connect(), Arc::clone(&stops));
            thread::spawn(move || {
                let mut round = 0;
                while !stops.load(SeqCst) {
                    round += 1;
                    count(&mut client, number, round);
                }
                round
            })
        })
        .collect();
    // One client stays blocked throughout, while its key moves between groups.
    let mut waiting = proxies[0].connect();
    waiting.send_command(&["BLPOP", "waited", "0"]);
    for group in [1, 0, 1] {
        let moved = proxies[group].connect().run(&format!("PROXY MOVE 0 1023 {group}"));
        assert_eq!(moved, Reply::ok());
        wait_until_moved(&proxies[0], group);
        wait_until_moved(&proxies[1], group);
    }
    stops.store(true, SeqCst);
    for (number, client) in clients.into_iter().enumerate() {
        let rounds = client.join().expect("all answers were right");
        assert!(rounds > 3, "client {number} completed only {rounds} rounds");
    }
    assert_eq!(proxies[1].connect().run("RPUSH waited here"), Reply::Integer(1));
    assert_eq!(waiting.read().texts(), ["waited", "here"]);
    assert_eq!(proxies[0].info("proxy_failed_commands"), "0");
    let left = nodes[0].connect().run("KEYS *").texts();
    assert!(left.iter().all(|key| key.starts_with("{ringfort-proxy}")), "{left:?}");
}

#[test]
fn slot_moves_between_redis_groups_are_transparent() {
    move_back_and_forth([Server::Redis; 2]);
}

#[test]
fn slot_moves_between_ringfort_groups_are_transparent() {
    move_back_and_forth([Server::Ours(1); 2]);
}

#[test]
fn rebalance_gives_each_group_its_share_and_keeps_all_keys() {
    let nodes = [Server::Ours(4), Server::Redis, Server::Ours(1)].map(Server::node);
    let proxy = proxy_for_groups(&nodes.each_ref(), &["timeout 60000"]);
    let mut client = proxy.connect();
    count(&mut client, 0, 1);
    let mut rebalance = |options: &str| match client.run(&format!("PROXY REBALANCE {options}")) {
        reply if reply.is_error() => reply.error().to_owned(),
        reply => reply.text(),
    };
    assert_eq!(rebalance(""), "no further slots need to move\n");
    assert!(rebalance("WEIGHT 3 1").contains("there is no group 3"));
    assert!(rebalance("WEIGHT 0 nan").contains("a weight is a number"));
    assert!(rebalance("WEIGHT 0 0 WEIGHT 1 0 WEIGHT 2 0").contains("needs a weight above 0"));
    let plan = rebalance("WEIGHT 0 0 WEIGHT 1 3 DRYRUN");
    assert_eq!(plan.matches("to group 1").count(), 2, "{plan}");
    assert_eq!(rebalance("WEIGHT 0 0 WEIGHT 1 3"), plan);
    // Moves that have not ended are not planned again.
    assert_eq!(rebalance("WEIGHT 0 0 WEIGHT 1 3"), "no further slots need to move\n");
    rebalance("WEIGHT 0 0 WEIGHT 1 0");
    wait_until_moved(&proxy, 2);
    count(&mut client, 0, 2);
}

/// Regression: a proxy's slot moves in opposite directions between two Redis backends must not
/// deadlock. Redis blocks during MIGRATE, so two nodes that send each other keys would stall until
/// a timeout.
#[test]
fn redis_groups_swap_slots_without_deadlock() {
    let nodes = [0; 2].map(|_| Server::Redis.node());
    let proxy = proxy_for_groups(&[&nodes[0], &nodes[1]], &["timeout 5000"]);
    let mut client = proxy.connect();
    let sets = (0..20_000).map(|key| ["SET".to_owned(), format!("key:{key}"), key.to_string()]);
    let replies = client.pipeline(&sets.map(Vec::from).collect::<Vec<_>>());
    assert!(replies.iter().all(|reply| *reply == Reply::ok()));
    assert_eq!(client.run("PROXY MOVE 0 511 1"), Reply::ok());
    assert_eq!(client.run("PROXY MOVE 512 1023 0"), Reply::ok());
    let mut key = 0;
    eventually("all slots have moved", || {
        for _ in 0..100 {
            key = (key + 7) % 20_000;
            assert_eq!(client.run(&format!("GET key:{key}")).text(), key.to_string());
        }
        let state = client.run("PROXY SLOTS").text();
        let slots: Vec<&str> = state.lines().filter(|line| line.starts_with("slots")).collect();
        (slots == ["slots 0-511: at group 1", "slots 512-1023: at group 0"]).then_some(())
    });
}

/// A proxy's backend group that is configured by its Sentinel name switches to the promoted replica
/// after a failover.
#[test]
fn a_group_follows_its_sentinels() {
    let mut nodes = sentinel::group(Server::Ours(1));
    let settings = sentinel::Settings::with_quorum(1);
    let watcher = sentinel::watch(Server::Ours(1), nodes[0].port(), &settings);
    sentinel::wait_until_met(&[&watcher], 2);
    let lines =
        [format!("group 0 {}", sentinel::GROUP), format!("sentinels {}", watcher.address())];
    let proxy = Start::proxy(&[&lines[..], &["timeout 60000".to_owned()]].concat()).node();
    let mut client = proxy.connect();
    assert_eq!(client.run("SET before failover"), Reply::ok());
    for replica in &nodes[1..] {
        wait_until_caught_up(&nodes[0], replica);
    }
    let old_port = nodes[0].port();
    nodes[0].signal(9);
    nodes[0].wait();
    wait_until_backend_down(&proxy, &nodes[0]);
    assert_eq!(client.run("SET after failover"), Reply::ok());
    assert_eq!(client.run("GET before"), Reply::bulk("failover"));
    assert_ne!(sentinel::primary_port(&watcher), old_port);
}

/// Commands such as WATCH, SUBSCRIBE and PUBLISH work even as the first that a proxy sends on a
/// connection to a backend node that does not know this proxy yet.
#[test]
fn any_command_works_as_the_first_on_a_connection() {
    let nodes = [0; 2].map(|_| Server::Redis.node());
    let proxy = proxy_for_groups(&[&nodes[0], &nodes[1]], &[]);
    let (mut client, mut listener) = (proxy.connect(), proxy.connect());
    for key in ["a", "b", "c", "d"] {
        assert_eq!(client.call(&["WATCH", key]), Reply::ok());
        client.run("MULTI");
        client.call(&["INCR", key]);
        assert_eq!(client.run("EXEC"), Reply::Array(vec![Reply::Integer(1)]), "{key}");
        assert_eq!(listener.call(&["SUBSCRIBE", key]).members()[1].text(), key);
        assert_eq!(client.call(&["PUBLISH", key, "hi"]), Reply::Integer(1), "{key}");
        assert_eq!(listener.read().texts(), ["message", key, "hi"]);
    }
    assert_eq!(client.run("DBSIZE"), Reply::Integer(4));
    assert_eq!(client.run("KEYS *").members().len(), 4);
}

/// Regression: on shutdown a proxy must release the leases that it holds on its backend nodes, so
/// that slot moves do not wait for them to expire.
#[test]
fn proxy_releases_its_leases_on_shutdown() {
    let nodes = [Server::Redis, Server::Ours(1)].map(Server::node);
    let mut proxies = [0; 2].map(|_| proxy_for_groups(&[&nodes[0], &nodes[1]], &[]));
    let leases = |node: &Node| node.connect().run("HLEN {ringfort-proxy}:leases").integer();
    for node in &nodes {
        eventually("both proxies have leases", || (leases(node) == 2).then_some(()));
    }
    let mut client = proxies[1].connect();
    assert_eq!(client.run("SET a 1"), Reply::ok());
    proxies[1].signal(15);
    assert_eq!(proxies[1].wait().code(), Some(0));
    assert_eq!(client.read_to_close(), b"");
    assert_eq!(nodes.each_ref().map(leases), [1, 1]);
}

/// The hash tags of the proxy's slot migration tests. Only their slots are assigned, which keeps
/// the proxy's scripts short enough to block a slot for migration in time on a loaded machine.
const TAGS: [&str; 4] = ["t", "u", "v", "w"];

/// Starts a proxy with `workers` workers and one backend group for each of the two `nodes`. The
/// first group owns the slots of the hash tags in [`TAGS`], and the second owns none.
fn proxy_for_tags(nodes: &[Node; 2], workers: usize) -> Node {
    let slots = TAGS.map(|tag| (crc32fast::hash(tag.as_bytes()) % 1024).to_string()).join(" ");
    let lines = [
        format!("group 0 {} {slots}", nodes[0].address()),
        format!("group 1 {}", nodes[1].address()),
        "timeout 30000".to_owned(),
    ];
    Start::proxy(&lines).option("--shards", &workers.to_string()).node()
}

fn wait_until_tags_moved(proxy: &Node, group: usize) {
    let (mut client, place) = (proxy.connect(), format!(": at group {group}\n"));
    eventually("all slots have moved", || {
        (client.run("PROXY SLOTS").text().matches(&place).count() == TAGS.len()).then_some(())
    });
}

fn key_name(number: usize) -> String {
    format!("{{{}}}{number}", TAGS[number % TAGS.len()])
}

/// Sets `keys` numbered keys, spread over the hash tags in [`TAGS`], each to its own number.
fn fill(client: &mut Client, keys: usize) {
    let set = |key| vec!["SET".to_owned(), key_name(key), key.to_string()];
    let replies = client.pipeline(&(0..keys).map(set).collect::<Vec<_>>());
    assert!(replies.iter().all(|reply| *reply == Reply::ok()));
}

fn check_filled(client: &mut Client, keys: usize) {
    let value = |reply: &Reply| reply.text().parse::<usize>().expect("a number");
    let gets: Vec<_> = (0..keys).map(|key| vec!["GET".to_owned(), key_name(key)]).collect();
    assert!(client.pipeline(&gets).iter().map(value).eq(0..keys));
    let mget: Vec<_> = std::iter::once("MGET".to_owned()).chain((0..keys).map(key_name)).collect();
    assert!(client.call(&mget).members().iter().map(value).eq(0..keys));
}

/// Regression: while slots move between groups, proxy workers that migrate the same key on demand
/// at the same time must not lose it.
#[test]
fn slots_move_between_nodes_with_four_workers_while_clients_read() {
    const KEYS: usize = 300;
    let nodes = [0; 2].map(|_| Node::ringfort(4));
    let proxy = proxy_for_tags(&nodes, 4);
    fill(&mut proxy.connect(), KEYS);
    let stops = Arc::new(AtomicBool::new(false));
    let readers = [0; 4].map(|_| {
        let (mut client, stops) = (proxy.connect(), Arc::clone(&stops));
        thread::spawn(move || {
            while !stops.load(SeqCst) {
                check_filled(&mut client, KEYS);
            }
        })
    });
    for group in [1, 0, 1] {
        assert_eq!(proxy.connect().run(&format!("PROXY MOVE 0 1023 {group}")), Reply::ok());
        wait_until_tags_moved(&proxy, group);
    }
    stops.store(true, SeqCst);
    readers.into_iter().for_each(|reader| reader.join().expect("all values were right"));
    check_filled(&mut proxy.connect(), KEYS);
}

/// Regression: slots that a proxy has moved stay moved when the backend nodes evict the keys that
/// store the slot map.
#[test]
fn the_slot_map_survives_eviction() {
    let nodes = [Server::Redis, Server::Ours(1)].map(Server::node);
    let mut proxy = proxy_for_tags(&nodes, 1);
    fill(&mut proxy.connect(), 100);
    assert_eq!(proxy.connect().run("PROXY MOVE 0 1023 1"), Reply::ok());
    wait_until_tags_moved(&proxy, 1);
    let evict = |command: &str| nodes.iter().for_each(|node| drop(node.connect().run(command)));

    // A running proxy restores everything.
    evict("DEL {ringfort-proxy}:slots {ringfort-proxy}:state {ringfort-proxy}:leases");
    for node in &nodes {
        let records = || node.connect().run("HLEN {ringfort-proxy}:slots").integer();
        eventually("the map is restored", || (records() == TAGS.len() as i64).then_some(()));
    }

    for warning in ["No group stores a slot map", "has lost the slot map"] {
        assert!(proxy.wait_for_log(warning));
    }

    // With no proxy running, the map is restored from the nodes' second copy.
    proxy.signal(9);
    proxy.wait();
    evict("DEL {ringfort-proxy}:slots");
    let mut proxy = proxy_for_tags(&nodes, 1);
    check_filled(&mut proxy.connect(), 100);
    wait_until_tags_moved(&proxy, 1);

    // Without any copy, it is rebuilt from the keys.
    proxy.signal(9);
    proxy.wait();
    evict("DEL {ringfort-proxy}:slots {ringfort-proxy}:state {ringfort-proxy}:leases");
    let proxy = proxy_for_tags(&nodes, 1);
    check_filled(&mut proxy.connect(), 100);
    wait_until_tags_moved(&proxy, 1);
}

/// Regression: when the target of a proxy's slot move runs out of memory or dies, the source serves
/// the keys that it still has, and the operator can move the slots back. Runs with backends of kind
/// `server` and a proxy with `workers` workers.
fn move_to_a_full_group(server: Server, workers: usize) {
    const KEYS: usize = 20;
    let mut nodes = [server; 2].map(Server::node);
    let proxy = proxy_for_tags(&nodes, workers);
    let mut client = proxy.connect();
    fill(&mut client, KEYS);
    assert_eq!(client.run("MSET {t}here 1 {t}there 2"), Reply::ok());
    assert_eq!(client.run("SADD {t}set member"), Reply::Integer(1));
    let set_maxmemory = |node: &Node, bytes: &str| {
        assert_eq!(node.connect().call(&["CONFIG", "SET", "maxmemory", bytes]), Reply::ok());
    };
    let start_move = |client: &mut Client| {
        assert_eq!(client.run("PROXY MOVE 0 1023 1"), Reply::ok());
        let is_stuck = |text: String| text.contains("blocked by") && text.contains("OOM");
        eventually("the move is stuck", || {
            is_stuck(client.run("PROXY SLOTS").text()).then_some(())
        });
    };
    set_maxmemory(&nodes[1], "1");
    start_move(&mut client);

    // Simulate that one key has moved and the source is full too. The key is written directly,
    // because the move must stay stuck.
    let put = "redis.call('DEL', KEYS[1]) return redis.call('SET', KEYS[1], 2)";
    assert_eq!(nodes[1].connect().call(&["EVAL", put, "1", "{t}there"]), Reply::ok());
    assert_eq!(nodes[0].connect().run("DEL {t}there"), Reply::Integer(1));
    set_maxmemory(&nodes[0], "1");
    check_filled(&mut client, KEYS);
    let values = vec![Reply::bulk("1"), Reply::bulk("2"), Reply::NullBulk];
    assert_eq!(client.run("MGET {t}here {t}there {t}none"), Reply::Array(values));
    assert_eq!(client.run("SUNION {t}set {t}none").texts(), ["member"]);
    assert_eq!(proxy.connect_resp3().run("GET {t}here"), Reply::bulk("1"));

    set_maxmemory(&nodes[0], "0");
    assert_eq!(client.run("PROXY MOVE 0 1023 0"), Reply::ok());
    wait_until_tags_moved(&proxy, 0);
    check_filled(&mut client, KEYS);
    assert_eq!(client.run("INCR {t}there"), Reply::Integer(3));

    start_move(&mut client);
    nodes[1].signal(9);
    nodes[1].wait();
    check_filled(&mut client, KEYS);
    eventually("the lease ends", || {
        client.run("PROXY SLOTS").text().contains("no lease").then_some(())
    });
    check_filled(&mut client, KEYS);
}

#[test]
fn a_move_to_a_full_group_of_redis_keeps_keys_readable() {
    move_to_a_full_group(Server::Redis, 1);
}

#[test]
fn a_move_to_a_full_group_of_ringfort_keeps_keys_readable() {
    move_to_a_full_group(Server::Ours(4), 4);
}

/// Regression: when a proxy migrates the keys of a multi-key command and the target replies BUSYKEY
/// for one of them, the keys that the target refused must stay on the source.
#[test]
fn a_busy_key_does_not_take_other_keys_with_it() {
    let nodes = [0; 2].map(|_| Server::Redis.node());
    let proxy = proxy_for_tags(&nodes, 1);
    let (mut client, mut target) = (proxy.connect(), nodes[1].connect());
    assert_eq!(client.run("MSET {t}busy 1 {t}refused 2"), Reply::ok());
    assert_eq!(target.run("ACL SETUSER default -restore"), Reply::ok());
    assert_eq!(client.run("PROXY MOVE 0 1023 1"), Reply::ok());
    eventually("the move is stuck", || {
        client.run("PROXY SLOTS").text().contains("NOPERM").then_some(())
    });
    // A MIGRATE that timed out leaves the key in both groups.
    assert_eq!(target.run("SET {t}busy 1"), Reply::ok());
    assert_eq!(target.call(&["ACL", "SETUSER", "default", "(+restore ~{t}busy)"]), Reply::ok());
    assert_eq!(client.run("MGET {t}busy {t}refused").texts(), ["1", "2"]);
}

/// Regression: SORT does not run at the target of a move, which lacks the keys of its patterns.
#[test]
fn sort_with_patterns_waits_until_its_slot_has_moved() {
    let nodes = [0; 2].map(|_| Server::Redis.node());
    let proxy = proxy_for_tags(&nodes, 1);
    let mut client = proxy.connect();
    let mut target = nodes[1].connect();
    assert_eq!(client.run("RPUSH {t}list 1"), Reply::Integer(1));
    assert_eq!(client.run("SET {t}name:1 one"), Reply::ok());
    let only_the_list = ["ACL", "SETUSER", "default", "-restore", "(+restore ~{t}list)"];
    assert_eq!(target.call(&only_the_list), Reply::ok());
    assert_eq!(client.run("PROXY MOVE 0 1023 1"), Reply::ok());
    eventually("the move is stuck", || {
        client.run("PROXY SLOTS").text().contains("NOPERM").then_some(())
    });
    let sort = "SORT {t}list GET {t}name:*";
    let impatient = proxy_for_groups(&nodes.each_ref(), &["timeout 500"]);
    eventually("SORT is refused", || {
        let reply = impatient.connect().run(sort);
        reply.error().contains("while its slot is moving").then_some(())
    });
    assert_eq!(target.run("ACL SETUSER default +restore"), Reply::ok());
    assert_eq!(client.run(sort).texts(), ["one"]);
}

/// Regression: PROXY KEEP does not reply OK if the keys are moving and it cancels nothing.
#[test]
fn keep_is_refused_once_keys_are_moving() {
    let nodes = [0; 2].map(|_| Server::Redis.node());
    let proxy = proxy_for_tags(&nodes, 1);
    let mut client = proxy.connect();
    let mut target = nodes[1].connect();
    assert_eq!(client.run("SET {t}key 1"), Reply::ok());
    assert_eq!(client.run("PROXY KEEP 0 1023"), Reply::ok());
    assert_eq!(target.run("ACL SETUSER default -restore"), Reply::ok());
    assert_eq!(client.run("PROXY MOVE 0 1023 1"), Reply::ok());
    eventually("the move is stuck", || {
        client.run("PROXY SLOTS").text().contains("NOPERM").then_some(())
    });
    // KEEP succeeds as long as it cancels the move of a slot that has not started.
    let refusal = eventually("KEEP is refused", || {
        let reply = client.run("PROXY KEEP 0 1023");
        reply.is_error().then_some(reply)
    });
    assert!(refusal.error().contains("already moving; to return them, use PROXY MOVE"));

    assert_eq!(client.run("PROXY MOVE 0 1023 0"), Reply::ok());
    wait_until_tags_moved(&proxy, 0);
    assert_eq!(client.run("PROXY KEEP 0 1023"), Reply::ok());
    assert_eq!(client.run("GET {t}key"), Reply::bulk("1"));
}

/// Regression: WAIT counts the replicas of the group to which a written key has moved.
#[test]
fn wait_follows_a_write_to_its_new_group() {
    let nodes = [0; 2].map(|_| Server::Ours(1).node());
    let _source_replica = replica_of(&nodes[0], Server::Ours(1));
    let proxy = proxy_for_tags(&nodes, 1);
    let mut client = proxy.connect();
    assert_eq!(client.run("SET {t}key 1"), Reply::ok());
    assert_eq!(client.run("WAIT 1 0"), Reply::Integer(1));
    assert_eq!(client.run("SET {t}key 2"), Reply::ok());
    assert_eq!(client.run("PROXY MOVE 0 1023 1"), Reply::ok());
    wait_until_tags_moved(&proxy, 1);
    assert_eq!(client.run("WAIT 1 100"), Reply::Integer(0));
    let target_replica = replica_of(&nodes[1], Server::Ours(1));
    assert_eq!(client.run("WAIT 1 0"), Reply::Integer(1));
    assert_eq!(target_replica.connect().run("GET {t}key").text(), "2");
}

/// Regression: a script does not run at the target of a move, which lacks its undeclared keys.
#[test]
fn only_a_script_with_undeclared_keys_waits_until_its_slot_has_moved() {
    let nodes = [0; 2].map(|_| Server::Redis.node());
    let proxy = proxy_for_tags(&nodes, 1);
    let mut client = proxy.connect();
    let mut target = nodes[1].connect();
    assert_eq!(client.run("MSET {t}queue 1 {t}queue:id 41"), Reply::ok());
    let only_the_queue = ["ACL", "SETUSER", "default", "-restore", "(+restore ~{t}queue)"];
    assert_eq!(target.call(&only_the_queue), Reply::ok());
    assert_eq!(client.run("PROXY MOVE 0 1023 1"), Reply::ok());
    eventually("the move is stuck", || {
        client.run("PROXY SLOTS").text().contains("NOPERM").then_some(())
    });
    let declared = ["EVAL", "return redis.call('INCR', KEYS[1])", "1", "{t}queue"];
    assert_eq!(client.call(&declared), Reply::Integer(2));
    let undeclared = ["EVAL", "return redis.call('INCR', KEYS[1] .. ':id')", "1", "{t}queue"];
    let impatient = proxy_for_groups(&nodes.each_ref(), &["timeout 500"]);
    eventually("the script is refused", || {
        let reply = impatient.connect().call(&undeclared);
        reply.error().contains("while its slot is moving").then_some(())
    });
    let trusting = proxy_for_groups(&nodes.each_ref(), &["trust-scripts yes"]);
    let unproven = ["EVAL", "return redis.call('INCR', KEYS[1] .. '')", "1", "{t}queue"];
    assert_eq!(trusting.connect().call(&unproven), Reply::Integer(3));
    assert_eq!(target.run("ACL SETUSER default +restore"), Reply::ok());
    assert_eq!(client.call(&undeclared), Reply::Integer(42));
}

/// Regression: a group that is added raises the same keyspace events as the others.
#[test]
fn a_new_group_gets_the_setting_for_keyspace_events() {
    let nodes = [0; 2].map(|_| Server::Redis.node());
    assert_eq!(nodes[0].connect().run("CONFIG SET notify-keyspace-events Ex"), Reply::ok());
    let _proxy = proxy_for_groups(&nodes.each_ref(), &[]);
    eventually("the new group has the setting", || {
        let reply = nodes[1].connect().run("CONFIG GET notify-keyspace-events");
        (reply.texts()[1] == "xE").then_some(())
    });
}

/// Regression: a group that refuses SCAN is not taken for an empty one when the slot map is built.
#[test]
fn a_slot_map_waits_for_a_group_that_has_keys_and_refuses_scan() {
    let nodes = [0; 2].map(|_| Server::Redis.node());
    assert_eq!(nodes[1].connect().run("SET {t}key moved"), Reply::ok());
    for node in &nodes {
        assert_eq!(node.connect().run("ACL SETUSER default -scan"), Reply::ok());
    }
    let lines = [
        format!("group 0 {} 0-1023", nodes[0].address()),
        format!("group 1 {}", nodes[1].address()),
        "timeout 30000".to_owned(),
    ];
    let mut proxy = Start::proxy(&lines).node_after_log_line("group 1 may have keys");
    assert_eq!(nodes[1].connect().run("ACL SETUSER default +scan"), Reply::ok());
    assert!(proxy.wait_for_log("except for 1 whose keys are at other groups"));
    let mut client = eventually("the proxy listens", || proxy.try_connect().ok());
    assert_eq!(client.run("GET {t}key").text(), "moved");
}

/// Regression: during a move, a proxy asks for a script that it has not seen, and holds an unproven
/// script although its declared key has no hash tag.
#[test]
fn a_moving_slot_needs_the_source_of_every_script() {
    let nodes = [0; 2].map(|_| Server::Redis.node());
    let proxy = proxy_for_tags(&nodes, 1);
    let mut client = proxy.connect();
    assert_eq!(client.run("MSET t 1 {t}:id 41"), Reply::ok());
    let only_declared = ["ACL", "SETUSER", "default", "-restore", "(+restore ~t)"];
    assert_eq!(nodes[1].connect().call(&only_declared), Reply::ok());
    let load = ["SCRIPT", "LOAD", "return redis.call('INCR', KEYS[1])"];
    let [id, _] = nodes.each_ref().map(|node| node.connect().call(&load).text());
    assert_eq!(client.run("PROXY MOVE 0 1023 1"), Reply::ok());
    eventually("the move is stuck", || {
        client.run("PROXY SLOTS").text().contains("NOPERM").then_some(())
    });
    let by_id = format!("EVALSHA {id} 1 t");
    assert!(client.run(&by_id).error().starts_with("NOSCRIPT"));
    assert_eq!(client.call(&load).text(), id);
    assert_eq!(client.run(&by_id), Reply::Integer(2));
    let undeclared = ["EVAL", "return redis.call('INCR', '{' .. KEYS[1] .. '}:id')", "1", "t"];
    let impatient = proxy_for_groups(&nodes.each_ref(), &["timeout 500"]);
    eventually("the script is refused", || {
        let reply = impatient.connect().call(&undeclared);
        reply.error().contains("while its slot is moving").then_some(())
    });
}

#[test]
fn a_rebuilt_slot_map_warns_of_slots_with_keys_at_several_groups() {
    let nodes = [0; 2].map(|_| Server::Ours(1).node());
    assert_eq!(nodes[0].connect().run("SET {t}first 1"), Reply::ok());
    assert_eq!(nodes[1].connect().run("SET {t}second 2"), Reply::ok());
    let mut proxy = proxy_for_groups(&nodes.each_ref(), &[]);
    assert!(proxy.wait_for_log("1 slots have keys at several groups"));
    assert_eq!(proxy.connect().run("EXISTS {t}first {t}second").integer(), 1);
}
