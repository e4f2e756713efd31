//! What applications expect from one server, through a proxy for several.

use std::collections::BTreeSet;
use std::process::Command;
use std::thread;

use crate::common::cluster::{
    OURS, begin_move, cluster, fail_over_to, id, outcome, wait_until_replica_of,
};
use crate::common::proxy::{
    Groups, proxy_for_cluster, proxy_for_groups, proxy_for_servers, wait_until_backend_down,
};
use crate::common::replication::{Server, config_set, follow, wait_for_link, wait_until_caught_up};
use crate::common::tracking::{next_invalidation, read_reply, told, tracking};
use crate::common::{Client, Node, Reply, Start, eventually, transcript};

const KEYS: usize = 600;

fn fill(proxy: &Node) {
    let sets: Vec<_> =
        (0..KEYS).map(|key| vec!["SET".to_owned(), format!("key:{key}"), "1".to_owned()]).collect();
    assert!(proxy.connect().pipeline(&sets).iter().all(|reply| *reply == Reply::ok()));
}

/// Scans through the `proxies` in turn, and calls `disturb` once `found` keys have been found.
#[track_caller]
fn check_scan(proxies: &[Node], found: usize, disturb: impl FnOnce()) {
    let (mut cursor, mut keys, mut disturb) = ("0".to_owned(), BTreeSet::new(), Some(disturb));
    let mut clients: Vec<_> = proxies.iter().map(Node::connect).collect();
    for turn in 0.. {
        let page = clients[turn % proxies.len()].call(&["SCAN", &cursor, "COUNT", "20"]);
        keys.extend(page.members()[1].texts());
        cursor = page.members()[0].text();
        if cursor == "0" {
            break;
        }
        disturb.take_if(|_| keys.len() >= found).into_iter().for_each(|disturb| disturb());
    }
    assert_eq!((keys.len(), disturb.is_none()), (KEYS, true));
}

#[test]
fn scan_finds_all_keys_of_a_cluster_across_failovers_and_migrations() {
    let nodes = cluster(&[OURS; 3], &[(OURS, 0)]);
    let proxies = [0; 2].map(|_| proxy_for_cluster(&nodes, &["timeout 60000"]));
    fill(&proxies[0]);
    wait_until_caught_up(&nodes[0], &nodes[3]);
    check_scan(&proxies, KEYS / 2, || {
        fail_over_to(&nodes[3]);
    });
    // In one of the two directions, the keys move to a node that has been scanned already.
    for (from, to) in [(1, 2), (2, 1)] {
        check_scan(&proxies, KEYS / 2, || {
            begin_move(&nodes[from], &nodes[to], 6000, 10000);
            assert_eq!(outcome(&nodes[from]).0, "success");
        });
    }
    for (from, to) in [(&nodes[1], &nodes[2]), (&nodes[2], &nodes[1])] {
        check_scan(&proxies, KEYS / 2, || {
            let (mut source, mut target) = (from.connect(), to.connect());
            for key in source.run("KEYS *").texts().iter().take(40) {
                let slot = source.call(&["CLUSTER", "KEYSLOT", key]).integer();
                if target.run(&format!("CLUSTER SETSLOT {slot} IMPORTING {}", id(from)))
                    == Reply::ok()
                {
                    source.run(&format!("CLUSTER SETSLOT {slot} MIGRATING {}", id(to)));
                    assert_eq!(
                        source.run(&format!("MIGRATE 127.0.0.1 {} {key} 0 60000", to.port())),
                        Reply::ok()
                    );
                }
            }
        });
    }
}

#[test]
fn scan_finds_all_keys_of_groups_across_failovers_and_moves() {
    let groups = Groups::start(Server::Redis);
    let proxies = [groups.proxy(), groups.proxy()];
    fill(&proxies[0]);
    for (slots, group) in [("100 400", 1), ("100 900", 0)] {
        check_scan(&proxies, KEYS / 3, || {
            assert_eq!(
                proxies[0].connect().run(&format!("PROXY MOVE {slots} {group}")),
                Reply::ok()
            );
        });
    }
    eventually("the slots have moved", || {
        proxies[0]
            .connect()
            .run("PROXY SLOTS")
            .text()
            .contains("slots 0-900: at group 0")
            .then_some(())
    });
    check_scan(&proxies, KEYS / 2, || groups.fail_over(&proxies[0]));
}

/// Regression: dashboards that read a proxy see the hash fields that have a TTL or have expired.
#[test]
fn info_sums_the_counts_of_field_ttls() {
    let node = OURS.node();
    let proxy = proxy_for_groups(&[&node], &[]);
    let mut client = proxy.connect();
    assert_eq!(client.run("HSETEX lasting EX 1000 FIELDS 1 f v"), Reply::Integer(1));
    assert_eq!(client.run("HSETEX brief PX 50 FIELDS 1 f v"), Reply::Integer(1));
    eventually("the proxy shows both counts", || {
        let info = client.run("INFO").text();
        let has_counts = info.contains(",subexpiry=1\r") && info.contains("expired_subkeys:1\r");
        has_counts.then_some(())
    });
}

#[test]
fn one_group_takes_commands_on_any_keys() {
    let node = Server::Redis.node();
    config_set(&node, "maxmemory-policy", "allkeys-lru");
    let proxy = proxy_for_groups(&[&node], &[]);
    let mut client = proxy.connect();
    let info = eventually("the node answers in time", || {
        Some(client.run("INFO").text()).filter(|it| !it.contains("\nused_memory:0"))
    });
    assert!(!info.contains("db0:"), "{info}");
    for field in [
        "maxmemory_policy:allkeys-lru",
        "loading:0",
        "cluster_enabled:0",
        "used_memory_human:",
        "keyspace_hits:",
    ] {
        assert!(info.contains(&format!("\n{field}")), "{field}: {info}");
    }
    transcript(
        &mut client,
        r#"> BRPOP a b 0.01
           *-1
           > EVAL "return 1" 2 a b
           :1
           > WATCH c d
           +OK
           > MULTI
           +OK
           > INCR a
           +QUEUED
           > INCR b
           +QUEUED
           > EXEC
           [:1, :1]
           > MULTI
           +OK
           > SCAN 0
           -ERR 'scan' cannot be part of a transaction through a proxy
           > DISCARD
           +OK
           > SWAPDB 0 1
           +OK
           > SELECT 1
           +OK
           > DBSIZE
           :2
           > PROXY MOVE 0 0 0
           -ERR a move takes only the keys of database 0, but database 1 has keys too"#,
    );
}

/// Regression: the move waited for the reply to a command that was blocked on another slot.
#[test]
fn a_blocked_client_does_not_hold_up_the_move_of_other_slots() {
    let nodes = [0; 2].map(|_| OURS.node());
    let proxy = proxy_for_groups(&nodes.each_ref(), &["timeout 60000"]);
    let (mut client, mut waiting) = (proxy.connect(), proxy.connect());
    // `c` and `d` are in the slots 879 and 716.
    waiting.send_command(&["BLPOP", "c", "d", "0"]);
    eventually("it blocks", || (nodes[1].info("blocked_clients") == "1").then_some(()));
    for (slot, key) in [(1023, None), (716, Some("d"))] {
        assert_eq!(client.run(&format!("PROXY MOVE {slot} {slot} 0")), Reply::ok());
        let goal = format!("slot {slot}: at group 0");
        eventually("the slot moves", || {
            client.run("PROXY SLOTS").text().contains(&goal).then_some(())
        });
        key.into_iter().for_each(|key| drop(client.call(&["RPUSH", key, "job"])));
    }
    assert_eq!(waiting.read().texts(), ["d", "job"]);
}

#[test]
fn configuration_of_data_nodes_is_applied_or_refused() {
    let nodes = cluster(&[OURS; 2], &[(OURS, 0)]);
    let proxy = proxy_for_cluster(&nodes, &[]);
    wait_until_caught_up(&nodes[0], &nodes[2]);
    nodes.iter().for_each(|node| config_set(node, "maxmemory-samples", "7"));
    config_set(&nodes[1], "maxmemory", "1gb");
    transcript(
        &mut proxy.connect(),
        r#"> CONFIG SET notify-keyspace-events Ex
           +OK
           > CONFIG SET timeout 5 appendonly yes
           -ERR CONFIG SET 'appendonly' is not available through a proxy...
           > CONFIG SET min-sync-replicas 1
           -ERR CONFIG SET 'min-sync-replicas' is not available through a proxy...
           > CONFIG GET timeout maxmemory-samples cluster-enabled
           ["timeout", "0", "maxmemory-samples", "7", "cluster-enabled", "no"]
           > CONFIG GET maxmemory
           -ERR 'maxmemory' differs between the nodes behind this proxy"#,
    );
    for node in &nodes {
        assert_eq!(node.connect().run("CONFIG GET notify-keyspace-events").texts()[1], "xE");
    }
}

#[test]
fn subscribers_are_counted_as_clients_and_survive_a_dead_backend() {
    let mut nodes = [0; 2].map(|_| OURS.node());
    let lines = nodes.each_ref().map(|node| format!("server {}", node.address()));
    let proxy = Start::proxy(&lines).option("--shards", "4").node();
    let (mut client, mut subscribers) = (proxy.connect(), [0; 5].map(|_| proxy.connect()));
    subscribers.iter_mut().for_each(|it| drop(it.run("SUBSCRIBE a")));
    assert_eq!(client.run("PUBSUB NUMSUB b a").to_string(), r#"["b", :0, "a", :5]"#);
    for (left, subscriber) in (0..5).rev().zip(&mut subscribers) {
        subscriber.run("UNSUBSCRIBE");
        while subscriber.run("PING") != Reply::Simple("PONG".to_owned()) {}
        assert_eq!(client.run("PUBLISH a 1"), Reply::Integer(left));
    }
    nodes[0].signal(9);
    nodes[0].wait();
    let mut channels = (0..).map(|number| format!("channel{number}"));
    let channel = channels.find(|it| !client.call(&["PUBLISH", it, "1"]).is_error()).unwrap();
    let mut subscriber = proxy.connect();
    assert!(!subscriber.call(&["SUBSCRIBE", &channel]).is_error());
    assert_eq!(client.call(&["PUBLISH", &channel, "2"]), Reply::Integer(1));
    assert_eq!(subscriber.read().texts(), ["message", &channel, "2"]);
}

#[test]
fn scripts_are_loaded_where_they_are_missing() {
    let mut nodes = cluster(&[OURS; 3], &[(OURS, 0)]);
    nodes.iter().for_each(|node| config_set(node, "cluster-require-full-coverage", "no"));
    nodes.iter().for_each(|node| config_set(node, "cluster-node-timeout", "600000"));
    wait_until_caught_up(&nodes[0], &nodes[3]);
    let [proxy, other] = [0; 2].map(|_| proxy_for_cluster(&nodes, &["reads replica"]));
    let mut client = proxy.connect();
    // The keys `b`, `c` and `a` are on the first, the second and the third node.
    let sha = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    let transaction = [vec!["MULTI"], vec!["EVALSHA", sha, "1", "c"], vec!["EXEC"]];
    assert!(client.pipeline(&transaction)[2].to_string().contains("NOSCRIPT"));
    assert_eq!(client.call(&["EVAL", "return 1", "1", "b"]), Reply::Integer(1));
    assert_eq!(client.pipeline(&transaction)[2].to_string(), "[:1]");
    assert_eq!(client.call(&["EVALSHA_RO", sha, "1", "b"]), Reply::Integer(1));
    assert_eq!(client.run("SCRIPT FLUSH"), Reply::ok());
    assert!(client.call(&["EVALSHA", sha, "1", "a"]).error().starts_with("NOSCRIPT"));
    nodes[2].signal(9);
    nodes[2].wait();
    let sha = client.call(&["SCRIPT", "LOAD", "return 2"]).text();
    assert_eq!(client.call(&["SCRIPT", "EXISTS", &sha]).to_string(), "[:1]");
    assert_eq!(other.connect().call(&["EVALSHA_RO", &sha, "1", "b"]), Reply::Integer(2));
}

/// Regression: the proxy passed on the former primary's READONLY error.
#[test]
fn flushall_follows_a_failover() {
    let nodes = cluster(&[OURS; 3], &[(OURS, 0)]);
    let proxy = proxy_for_cluster(&nodes, &["timeout 60000"]);
    fill(&proxy);
    wait_until_caught_up(&nodes[0], &nodes[3]);
    fail_over_to(&nodes[3]);
    wait_until_replica_of(&nodes[0], &nodes[3]);
    transcript(&mut proxy.connect(), "> FLUSHALL\n+OK\n> DBSIZE\n:0");
}

fn check_blocked_clients_follow(proxy: &Node, old: &Node, fail_over: impl FnOnce()) {
    let [mut client, mut popping, mut reading] = [0; 3].map(|_| proxy.connect());
    // This tag is in slot 3300 of a cluster, and in slot 1017 of groups.
    assert_eq!(client.run("XGROUP CREATE {b}stream g $ MKSTREAM"), Reply::ok());
    popping.send(b"BLPOP {b}list 0\r\n");
    reading.send(b"XREADGROUP GROUP g c BLOCK 0 STREAMS {b}stream >\r\n");
    eventually("both block", || (old.info("blocked_clients") == "2").then_some(()));
    fail_over();
    assert_eq!(client.run("RPUSH {b}list job"), Reply::Integer(1));
    assert_eq!(client.run("XADD {b}stream 1-1 f v").text(), "1-1");
    assert_eq!(popping.read().texts(), ["{b}list", "job"]);
    assert!(reading.read().to_string().contains("1-1"));
}

#[test]
fn blocked_clients_follow_an_orderly_failover() {
    let nodes = cluster(&[OURS; 3], &[(OURS, 0)]);
    wait_until_caught_up(&nodes[0], &nodes[3]);
    check_blocked_clients_follow(&proxy_for_cluster(&nodes, &["timeout 60000"]), &nodes[0], || {
        fail_over_to(&nodes[3]);
    });
    let groups = Groups::start(OURS);
    let proxy = groups.proxy();
    check_blocked_clients_follow(&proxy, &groups.nodes[0], || groups.fail_over(&proxy));
}

/// Regression: XREAD with `$` gets the entries that the new primary received before the
/// proxy resent the command.
#[test]
fn a_blocked_xread_misses_no_entry_in_a_failover() {
    let mut nodes = cluster(&[OURS], &[(OURS, 0)]);
    let proxy = proxy_for_cluster(&nodes[1..], &["timeout 60000"]);
    let [mut client, mut after_last, mut of_empty] = [0; 3].map(|_| proxy.connect());
    assert_eq!(client.run("XADD filled 1-1 f v").text(), "1-1");
    after_last.send(b"XREAD BLOCK 0 STREAMS filled $\r\n");
    of_empty.send(b"XREAD BLOCK 0 STREAMS empty $\r\n");
    eventually("both block", || (nodes[0].info("blocked_clients") == "2").then_some(()));
    wait_until_caught_up(&nodes[0], &nodes[1]);
    nodes[0].signal(libc::SIGSTOP);
    let mut producer = nodes[1].connect();
    assert_eq!(producer.run("CLUSTER FAILOVER TAKEOVER"), Reply::ok());
    for key in ["filled", "empty"] {
        eventually("the new primary accepts writes", || {
            (!producer.run(&format!("XADD {key} 2-1 f v")).is_error()).then_some(())
        });
        assert_eq!(producer.run(&format!("XADD {key} 3-1 f v")).text(), "3-1");
    }
    for reader in [&mut after_last, &mut of_empty] {
        let reply = reader.read().to_string();
        assert!(reply.contains("2-1") && !reply.contains("1-1"), "{reply}");
    }
}

#[test]
fn pops_on_several_backends_deliver_each_element_once() {
    const LISTS: [&str; 4] = ["a", "b", "c", "d"];
    let nodes = cluster(&[OURS; 3], &[]);
    let lines = [format!("cluster {}", nodes[0].address()), "timeout 60000".to_owned()];
    let proxies = ["1", "4"].map(|workers| Start::proxy(&lines).option("--shards", workers).node());
    let mut client = proxies[0].connect();
    // Neither of these clients may take an element.
    let [mut gone, mut unblocked] = [0; 2].map(|_| proxies[0].connect());
    let id = unblocked.run("CLIENT ID").integer();
    [&mut gone, &mut unblocked].into_iter().for_each(|it| it.send(b"BLPOP a b 0\r\n"));
    eventually("both block", || (proxies[0].info("blocked_clients") == "2").then_some(()));
    drop(gone);
    assert_eq!(client.run(&format!("CLIENT UNBLOCK {id}")), Reply::Integer(1));
    assert_eq!(unblocked.read(), Reply::NullArray);
    eventually("both leave", || (proxies[0].info("blocked_clients") == "0").then_some(()));

    let consume = |mut client: Client| {
        let pops = std::iter::repeat_with(move || client.run("BRPOP a b c d end 0").texts());
        pops.take_while(|it| it[0] != "end")
            .map(|it| it[1].parse().unwrap())
            .collect::<Vec<usize>>()
    };
    let consumers =
        [0, 0, 1, 1].map(|at| proxies[at].connect()).map(|it| thread::spawn(move || consume(it)));
    for number in 0..400 {
        client.call(&["LPUSH", LISTS[number % 4], &number.to_string()]);
        if number == 200 {
            begin_move(&nodes[0], &nodes[1], 3300, 3300);
        }
    }
    eventually("the lists are empty", || {
        (client.run("EXISTS a b c d") == Reply::Integer(0)).then_some(())
    });
    client.run("LPUSH end 1 2 3 4");
    let mut all: Vec<_> = consumers.into_iter().flat_map(|it| it.join().unwrap()).collect();
    all.sort();
    assert_eq!(all, (0..400).collect::<Vec<_>>());

    unblocked.send(b"BLPOP a b 0\r\n");
    eventually("it blocks", || (proxies[0].info("blocked_clients") == "1").then_some(()));
    transcript(&mut client, "> SET a text\n+OK\n> RPUSH b job\n:1");
    assert_eq!(unblocked.read().texts(), ["b", "job"]);

    client.run("DEL a");
    client.run("XADD a 1-1 old 1");
    unblocked.send(b"XREAD BLOCK 0 STREAMS a b $ $\r\n");
    eventually("it blocks", || (proxies[0].info("blocked_clients") == "1").then_some(()));
    client.run("XADD a 2-1 new 1");
    assert_eq!(unblocked.read().to_string(), r#"[["a", [["2-1", ["new", "1"]]]]]"#);
}

/// Regression: the proxy went on to the second key, and popped its element for nobody.
#[test]
fn a_pop_ends_if_its_client_leaves_during_an_attempt() {
    let mut nodes = [0; 2].map(|_| OURS.node());
    let proxy = proxy_for_servers(&nodes.each_ref(), &["timeout 60000"]);
    fill(&proxy);
    let [first, second] = nodes.each_ref().map(|node| node.connect().run("RANDOMKEY").text());
    let (mut client, mut leaving) = (proxy.connect(), proxy.connect());
    client.call(&["DEL", &first, &second]);
    nodes[0].signal(19);
    leaving.send_command(&["BLPOP", &first, &second, "0"]);
    leaving.shutdown_write();
    assert_eq!(client.call(&["BLPOP", &second, "0.3"]), Reply::NullArray);
    client.call(&["RPUSH", &second, "job"]);
    nodes[0].signal(18);
    assert_eq!(leaving.read_to_close(), b"");
    assert_eq!(client.call(&["LLEN", &second]), Reply::Integer(1));
}

#[test]
fn caches_are_flushed_when_a_server_is_ejected() {
    let mut nodes = [0; 2].map(|_| OURS.node());
    let proxy = proxy_for_servers(&nodes.each_ref(), &["eject yes", "timeout 600000"]);
    let mut client = tracking(proxy.connect_resp3(), "");
    nodes[0].signal(19);
    assert!(client.read().members()[1].is_nothing());
}

#[test]
fn wait_counts_the_replicas_of_the_backends_that_were_written_to() {
    for kind in [OURS, Server::Redis] {
        let [mut primary, mut replica, single] = [0; 3].map(|_| kind.node());
        follow(&replica, &primary);
        wait_for_link(&replica);
        let proxy = proxy_for_groups(&[&single, &primary], &[]);
        // `c` is at the second group, and `near` at the first.
        let mut client = proxy.connect();
        transcript(&mut client, "> SET c 1\n+OK\n> WAIT 1 0\n:1\n> WAIT 2 10\n:1");
        assert_eq!(replica.connect().run("GET c").text(), "1");
        transcript(
            &mut proxy.connect(),
            "> MSET c 1 near 1\n+OK\n> WAIT 1 10\n:0\n> WAIT 1 -1\n-ERR timeout is negative",
        );
        replica.signal(19);
        primary.connect().run("SET other writer");
        transcript(
            &mut client,
            "> WATCH near\n+OK\n> UNWATCH\n+OK\n> BLPOP {near}list 0.001\n*-1\n> WAIT 1 0\n:1",
        );
        transcript(&mut client, "> SET c 2\n+OK\n> WAIT 1 50\n:0");
        primary.signal(9);
        primary.wait();
        wait_until_backend_down(&proxy, &primary);
        transcript(&mut client, "> WAIT 1 0\n-ERR WAIT cannot confirm the writes to...");
    }
}

#[test]
fn tracking_covers_writes_that_bypass_the_proxy_and_failures_of_backends() {
    let mut nodes = [Server::Redis.node(), OURS.node()];
    let lines = nodes.each_ref().map(|node| format!("server {}", node.address()));
    let proxy = Start::proxy(&lines).option("--shards", "4").node();
    fill(&proxy);
    let keys = nodes.each_ref().map(|node| node.connect().run("RANDOMKEY").text());
    let mut client = tracking(proxy.connect_resp3(), "");
    for (node, key) in nodes.iter().zip(&keys) {
        // The proxy flushes the cache instead if a node is slow.
        let names = eventually("a key is invalidated", || {
            client.send_command(&["GET", key]);
            read_reply(&mut client);
            node.connect().call(&["MSET", key, "2", "unread", "2"]);
            Some(told(&mut client)).filter(|names| !names.contains('*'))
        });
        assert_eq!(names, *key);
    }
    nodes[0].signal(9);
    nodes[0].wait();
    assert!(client.read().members()[1].is_nothing(), "the cache is not flushed");
}

/// Regression: the reply to SORT_RO with a pattern is invalidated at once, because the keys that it
/// has read are unknown.
#[test]
fn a_sort_with_patterns_is_not_cached() {
    let node = OURS.node();
    let proxy = proxy_for_groups(&[&node], &["timeout 60000"]);
    assert_eq!(proxy.connect().run("RPUSH list 1"), Reply::Integer(1));
    let mut client = tracking(proxy.connect_resp3(), "");
    // The proxy flushes the cache instead if the node is slow.
    let names = eventually("no flush interferes", || {
        client.send_command(&["SORT_RO", "list", "GET", "name:*"]);
        read_reply(&mut client);
        Some(told(&mut client)).filter(|names| !names.contains('*'))
    });
    assert_eq!(names, "list");
}

/// Regression: a client gets invalidations while it is blocked in a pop.
#[test]
fn a_blocked_pop_holds_back_no_invalidation() {
    let node = OURS.node();
    let proxy = proxy_for_servers(&[&node], &["timeout 60000"]);
    let mut client = tracking(proxy.connect_resp3(), "");
    client.send_command(&["GET", "cached"]);
    read_reply(&mut client);
    client.send_command(&["BLPOP", "jobs", "0"]);
    eventually("it blocks", || (node.info("blocked_clients") == "1").then_some(()));
    let mut writer = node.connect();
    assert_eq!(writer.run("SET cached 1"), Reply::ok());
    let names = next_invalidation(&mut client);
    assert!(names == "cached" || names == "*", "{names}");
    assert_eq!(writer.run("RPUSH jobs job"), Reply::Integer(1));
    assert_eq!(read_reply(&mut client).1.texts(), ["jobs", "job"]);
}

fn run(program: &str, script: &str, ports: &[&Node], environment: &[(&str, &str)]) {
    let mut command = Command::new(program);
    command
        .arg(format!("{}/{script}", env!("CARGO_MANIFEST_DIR")))
        .envs(environment.iter().copied());
    let output = command.args(ports.iter().map(|node| node.port().to_string())).output();
    let output = output.unwrap_or_else(|error| panic!("{program}, see `make tools`: {error}"));
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn client_side_caches_work() {
    let node = Node::ringfort(4);
    let proxy =
        Start::proxy(&[format!("server {}", node.address())]).option("--shards", "4").node();
    run("/usr/bin/python3", "python/cache.py", &[&proxy, &node], &[]);
    run("node", "javascript/caches.js", &[&proxy, &node], &[]);
}

#[test]
fn job_queues_work_with_one_group() {
    let node = Node::ringfort(4);
    let proxy = proxy_for_groups(&[&node], &["timeout 60000"]);
    run("node", "javascript/bullmq.js", &[&proxy], &[]);
    run("ruby", "ruby/sidekiq_jobs.rb", &[&proxy], &[]);
}

#[test]
fn job_queues_work_in_a_cluster_with_a_hash_tag() {
    let nodes = cluster(&[OURS; 3], &[]);
    let proxy = proxy_for_cluster(&nodes, &["timeout 60000"]);
    run("node", "javascript/bullmq.js", &[&proxy], &[("QUEUE_PREFIX", "{bull}")]);
    run("ruby", "ruby/sidekiq_jobs.rb", &[&proxy], &[("NAMESPACE", "{sidekiq}")]);
}
