//! Every kind of key change invalidates the clients that cache the key, and only those that may
//! read it.

use crate::common::append_only::{run_all, wait_for_info};
use crate::common::cluster::{self, begin_move, cluster};
use crate::common::replication::{Server, follow, number, wait_for_link};
use crate::common::sentinel::{Settings, watch};
use crate::common::tracking::{caching, listen, next_invalidation, told, tracking};
use crate::common::users::{logged_in, set_ann};
use crate::common::{Node, Reply, eventually};

#[test]
fn every_kind_of_change_wakes_idle_clients_in_every_mode() {
    for workers in [1, 4] {
        let node = Node::ringfort(workers);
        let (mut writer, elsewhere) = (node.connect(), Node::ringfort(1));
        let migrate = format!("MIGRATE 127.0.0.1 {} key 0 60000", elsewhere.port());
        for (change, expected) in [
            (&["SET key new"][..], "key"),
            (&["RENAME key other"], "key"),
            (&["MULTI", "DBSIZE", "DEL key", "EXEC"], "key"),
            (&["EVAL \"redis.call('DEL', 'key')\" 0"], "key"),
            (&[&migrate], "key"),
            (&["CONFIG SET maxmemory-policy allkeys-lru maxmemory 1"], "key"),
            (&["FLUSHALL"], "*"),
            (&["FLUSHDB ASYNC"], "*"),
            (&["SWAPDB 0 1"], "*"),
            (&["DEBUG RELOAD"], "*"),
        ] {
            run_all(&mut writer, &["CONFIG SET maxmemory 0", "FLUSHALL", "SET key old"]);
            let mut listener = node.connect();
            let _redirects = caching(&node, &listen(&mut listener), &["key"]);
            let clients =
                ["", "OPTOUT NOLOOP", "BCAST PREFIX k"].map(|it| caching(&node, it, &["key"]));
            run_all(&mut writer, change);
            for mut client in clients.into_iter().chain([listener]) {
                assert_eq!(
                    [next_invalidation(&mut client), told(&mut client)],
                    [expected, ""],
                    "{change:?}"
                );
            }
        }
    }
}

#[test]
fn keys_and_fields_that_expire_are_invalidated_in_spite_of_noloop() {
    let node = Node::ringfort(4);
    for expire in ["PEXPIRE key 1", "HPEXPIRE key 1 FIELDS 1 a"] {
        let mut client = tracking(node.connect(), "NOLOOP");
        run_all(&mut client, &["MULTI", "HSET key a 1 b 2", expire, "HGETALL key", "EXEC"]);
        assert_eq!(next_invalidation(&mut client), "key");
    }
}

#[test]
fn replica_invalidates_on_full_sync_and_replicated_writes() {
    for kind in [Server::Ours(2), Server::Redis] {
        let (primary, replica) = (kind.node(), Node::ringfort(4));
        let mut client = caching(&replica, "", &["key"]);
        follow(&replica, &primary);
        wait_for_link(&replica);
        assert!(told(&mut client).starts_with('*'));
        assert!(client.run("GET key").is_nothing());
        run_all(&mut primary.connect(), &["SET key new"]);
        assert_eq!(next_invalidation(&mut client), "key");
    }
}

/// Migrating a slot invalidates its tracked keys, even missing ones. Clients also cache the absence
/// of a key, and no DEL would invalidate that.
#[test]
fn slot_migration_invalidates_existing_and_missing_keys() {
    let ours = Server::Ours(2);
    let nodes = cluster(&[ours, ours], &[(ours, 0)]);
    let mut admin = nodes[0].connect();
    run_all(&mut admin, &["SET {b}there 1", "WAIT 1 0"]);
    let mut clients = [&nodes[0], &nodes[2]].map(|node| tracking(node.connect(), ""));
    for client in &mut clients {
        run_all(client, &["READONLY", "MGET {b}there {b}missing", "GET {c}stays"]);
    }
    let mut broadcast = tracking(nodes[0].connect(), "BCAST PREFIX {b}m");
    let [b, c] = ["b", "c"].map(|tag| admin.call(&["CLUSTER", "KEYSLOT", tag]).integer() as u16);
    begin_move(&nodes[0], &nodes[1], b, b);
    assert_eq!(next_invalidation(&mut broadcast), "*");
    for client in &mut clients {
        let mut names = [next_invalidation(client), next_invalidation(client)];
        names.sort();
        assert_eq!(names, ["{b}missing", "{b}there"]);
        assert_eq!(told(client), "");
    }
    // From now on, new keys of this slot are created on the other node.
    cluster::wait_until_no_migration(&nodes[0]);
    run_all(&mut admin, &[&format!("CLUSTER SETSLOT {c} MIGRATING {}", cluster::id(&nodes[1]))]);
    assert_eq!(next_invalidation(&mut clients[0]), "{c}stays");
}

#[test]
fn a_broadcast_names_only_keys_that_its_user_may_read() {
    let node = Node::ringfort(4);
    let mut admin = node.connect();
    for (rules, expected) in [
        ("+@all ~*", "a1 a2 b1"),
        ("+@all %R~a* %W~b*", "a1 a2"),
        ("+@all ~* db=0", "a1 b1"),
        ("+@connection +set ~*", ""),
        ("+@connection +get|a2 ~*", "a2"),
        ("+@connection ~a* (+get ~b*)", "b1"),
    ] {
        set_ann(&mut admin, &format!("reset on >secret {rules}"));
        let mut client = tracking(logged_in(&node, "ann"), "BCAST");
        let mut listener = node.connect();
        let _redirects =
            tracking(logged_in(&node, "ann"), &format!("BCAST {}", listen(&mut listener)));
        run_all(&mut admin, &["MSET a1 1 b1 1", "SELECT 1", "SET a2 1", "SELECT 0"]);
        assert_eq!([told(&mut client), told(&mut listener)], [expected; 2], "{rules}");
    }
}

#[test]
fn redirect_target_gets_a_flush_for_a_key_it_may_not_read() {
    let node = Node::ringfort(4);
    let mut admin = node.connect();
    set_ann(&mut admin, "on >secret +@all &* ~a");
    for mode in ["", "BCAST"] {
        let mut listener = logged_in(&node, "ann");
        let _redirects = caching(&node, &format!("{mode} {}", listen(&mut listener)), &["a", "b"]);
        run_all(&mut admin, &["MSET a 1 b 1"]);
        assert_eq!(told(&mut listener), "* a");
    }
}

#[test]
fn losing_key_permission_flushes_the_cache_and_stops_invalidations() {
    let node = Node::ringfort(4);
    let mut admin = node.connect();
    for mode in ["", "BCAST"] {
        set_ann(&mut admin, "reset on >secret +@all ~a ~b");
        let mut client = tracking(logged_in(&node, "ann"), mode);
        client.run("MGET a b");
        set_ann(&mut admin, ">another ~c -set");
        assert_eq!(told(&mut client), "");
        set_ann(&mut admin, "resetkeys ~a");
        let mut logs_in = caching(&node, mode, &["a", "b"]);
        assert_eq!(logs_in.run("AUTH ann secret"), Reply::ok());
        assert_eq!([next_invalidation(&mut client), next_invalidation(&mut logs_in)], ["*"; 2]);
        run_all(&mut admin, &["MSET a 1 b 1"]);
        assert_eq!([told(&mut client), told(&mut logs_in)], ["a"; 2]);
    }
}

#[test]
fn the_table_keeps_its_limit_and_forgets_clients_that_are_gone() {
    let node = Node::ringfort(4);
    run_all(&mut node.connect(), &["CONFIG SET tracking-table-max-keys 100"]);
    let mut clients = [0, 1, 2].map(|_| tracking(node.connect(), ""));
    for (number, client) in clients.iter_mut().enumerate() {
        let keys: String = (0..2000).map(|key| format!(" {number}:{key}")).collect();
        assert_eq!(client.run(&format!("EXISTS{keys}")).integer(), 0);
    }
    assert_eq!(number(&node, "tracking_total_keys"), 100);
    assert_eq!(clients.iter_mut().map(|it| told(it).split(' ').count()).sum::<usize>(), 5900);
    let [mut switches_off, mut resets, closes] = clients;
    switches_off.run("CLIENT TRACKING OFF");
    resets.run("RESET");
    drop((closes, tracking(node.connect(), "BCAST PREFIX a")));
    for field in ["clients", "total_keys", "total_items", "total_prefixes"] {
        wait_for_info(&node, &format!("tracking_{field}"), "0");
    }
}

#[test]
fn stalled_client_gets_a_flush_instead_of_unbounded_invalidations() {
    let node = Node::ringfort(2);
    let (mut client, mut writer) = (tracking(node.connect(), "BCAST"), node.connect());
    let name = format!("{{tag}}{}", "x".repeat(1 << 20));
    (0..100).for_each(|_| assert_eq!(writer.call(&["SET", &name, "1"]), Reply::ok()));
    run_all(&mut writer, &["SET last 1"]);
    assert!(number(&node, "used_memory") < 80 << 20);
    let mut messages = std::iter::repeat_with(|| next_invalidation(&mut client));
    assert_eq!(messages.find(|names| *names != name).unwrap(), "*");
    told(&mut client);
    run_all(&mut writer, &["SET again 1"]);
    assert_eq!(told(&mut client), "again");
}

/// Regression: client tracking invalidation messages must not count against `maxmemory`. They can
/// be larger than the evicted key, so each eviction would cause more until the cache was empty.
#[test]
fn invalidations_of_evicted_keys_cause_no_further_evictions() {
    for workers in [1, 4] {
        let node = Node::ringfort(workers);
        let mut admin = node.connect();
        run_all(&mut admin, &[&format!("DEBUG POPULATE 40000 {}", "x".repeat(200))]);
        let mut clients = [0; 20].map(|_| tracking(node.connect(), "BCAST"));
        let limit = number(&node, "mem_counted_for_evict") - 200_000;
        let policy = "maxmemory-policy allkeys-random maxmemory-eviction-tenacity 100";
        run_all(&mut admin, &[&format!("CONFIG SET {policy} maxmemory {limit}")]);
        for client in &mut clients {
            run_all(&mut admin, &["SET key value"]);
            told(client);
        }
        let evicted = number(&node, "evicted_keys");
        assert!((500..10_000).contains(&evicted), "{evicted} keys evicted with {workers} workers");
    }
}

#[test]
fn a_redirection_breaks_with_its_connection_and_can_be_renewed() {
    let node = Node::ringfort(4);
    let (mut first, mut second, mut writer) = (node.connect(), node.connect(), node.connect());
    let id = first.run("CLIENT ID").integer();
    let mut client = caching(&node, &listen(&mut first), &["a", "b"]);
    run_all(&mut writer, &[&format!("CLIENT KILL ID {id}"), "SET a 1"]);
    assert_eq!(client.read().to_string(), format!(">[\"tracking-redir-broken\", :{id}]"));
    let line = client.run("CLIENT INFO").text();
    assert!(line.contains(" flags=tR ") && line.contains(&format!(" redir={id} ")), "{line}");
    run_all(&mut client, &[&format!("CLIENT TRACKING ON {}", listen(&mut second))]);
    run_all(&mut writer, &["SET b 1"]);
    assert_eq!(next_invalidation(&mut second), "b");
    assert!(client.run("CLIENT INFO").text().contains(" flags=t "));
}

#[test]
fn redirect_to_a_replica_link_is_rejected() {
    let (primary, replica) = (Server::Ours(2).node(), Node::ringfort(1));
    follow(&replica, &primary);
    let mut client = primary.connect();
    let line = eventually("the replica is connected", || {
        Some(client.run("CLIENT LIST TYPE replica").text()).filter(|it| !it.is_empty())
    });
    let id = line.split(['=', ' ']).nth(1).unwrap();
    assert!(
        client
            .call(&["CLIENT", "TRACKING", "ON", "REDIRECT", id])
            .error()
            .contains("does not exist")
    );
}

/// A sentinel accepts CLIENT TRACKING ON, because rueidis enables tracking on every connection and
/// gives up on an error.
#[test]
fn a_sentinel_lets_clients_track() {
    let node = Node::ringfort(1);
    for kind in [Server::Ours(1), Server::Redis] {
        let sentinel = watch(kind, node.port(), &Settings::with_quorum(1));
        let flags = tracking(sentinel.connect(), "OPTIN").run("CLIENT TRACKINGINFO").field("flags");
        assert_eq!(flags.texts(), ["on", "optin"]);
    }
}

/// Regression: a reply that depends on keys outside the command must not stay in a cache.
#[test]
fn sort_with_patterns_is_invalidated_at_once() {
    for (workers, mode) in [(1, "NOLOOP"), (4, "NOLOOP"), (1, "BCAST"), (4, "BCAST PREFIX l")] {
        let node = Node::ringfort(workers);
        node.connect().run("RPUSH list 1 2");
        let mut client = caching(&node, mode, &[]);
        for (options, invalidated) in
            [("BY w:*", "list"), ("GET w:*", "list"), ("BY nosort GET #", "")]
        {
            assert_eq!(client.run(&format!("SORT_RO list {options}")).members().len(), 2);
            assert_eq!(told(&mut client), invalidated, "{options}");
        }
    }
}

#[test]
fn the_open_bucket_of_a_rule_is_invalidated_at_once() {
    let node = Node::ringfort(4);
    let mut writer = node.connect();
    for line in ["TS.CREATE raw", "TS.CREATE sums", "TS.CREATERULE raw sums AGGREGATION sum 10"] {
        assert_eq!(writer.run(line), Reply::ok());
    }
    let mut client = caching(&node, "NOLOOP", &[]);
    for (line, invalidated) in
        [("TS.GET sums LATEST", "sums"), ("TS.INFO raw", "raw"), ("TS.GET sums", "")]
    {
        assert!(!client.run(line).is_error());
        assert_eq!(told(&mut client), invalidated, "{line}");
    }
}
