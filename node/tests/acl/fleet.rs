//! Replicas, sentinels and proxies authenticate to other servers with the ACL rules that the manual
//! recommends.

use crate::common::append_only::{kill, run_all};
use crate::common::cluster::{begin_move, join, member, outcome};
use crate::common::proxy::proxy_for_servers;
use crate::common::replication::{
    PAIRS, Server, assert_same_data, follow, wait_for_link, wait_for_link_down,
};
use crate::common::sentinel::{self, GROUP, Settings};
use crate::common::users::{assert_forbidden, logged_in, set_ann};
use crate::common::{Node, Reply, Start, eventually, transcript};

/// Returns `on >secret` followed by the ACL rules from the table row in `docs/access.md` whose
/// first cell is `who`.
fn rules_of(who: &str) -> String {
    let row = include_str!("../../../docs/access.md")
        .lines()
        .find(|line| line.starts_with(&format!("| {who} |")));
    format!("on >secret {}", row.expect(who).rsplit('`').nth(1).unwrap().replace('\\', ""))
}

fn logging_in(start: Start) -> Start {
    start.option("--masteruser", "ann").option("--masterauth", "secret")
}

#[test]
fn replica_replicates_only_while_its_user_has_permission() {
    for (primary, replica) in PAIRS {
        let (primary, replica) = (primary.node(), logging_in(replica.start()).node());
        let mut admin = primary.connect();
        set_ann(&mut admin, &rules_of("Replica"));
        run_all(&mut admin, &["ACL SETUSER default -psync -sync"]);
        run_all(&mut replica.connect(), &["ACL SETUSER default -@write"]);
        follow(&replica, &primary);
        wait_for_link(&replica);
        run_all(&mut admin, &["SET key value"]);
        assert_same_data(&[&primary, &replica]);
        if !primary.is_redis() {
            set_ann(&mut admin, "-psync");
            run_all(&mut admin, &["SET key hidden"]);
            wait_for_link_down(&replica);
            assert_eq!(replica.connect().run("GET key").text(), "value");
            set_ann(&mut admin, "+psync");
            assert_same_data(&[&primary, &replica]);
        }
    }
}

#[test]
fn sentinels_enforce_acls_and_fail_over_with_an_acl_user() {
    let users = format!(
        "user default on nopass +info +replicaof +ping\nuser ann {}\nuser watcher {}\n",
        rules_of("Replica"),
        rules_of("Sentinel")
    );
    let [primary, replica] =
        [0; 2].map(|_| logging_in(Server::Ours(1).start()).configuration(&users).node());
    follow(&replica, &primary);
    wait_for_link(&replica);
    let lines = format!(
        "user default on nopass +sentinel\nuser admin on >secret +@all &*\nsentinel sentinel-user admin\nsentinel sentinel-pass secret\n\
         sentinel auth-user {GROUP} watcher\nsentinel auth-pass {GROUP} secret\n"
    );
    let settings = Settings { lines, ..Settings::with_quorum(2) };
    let [mut ours, theirs] = [Server::Ours(1), Server::Redis]
        .map(|kind| sentinel::watch(kind, primary.port(), &settings));
    sentinel::wait_until_met(&[&ours, &theirs], 1);
    assert_forbidden(ours.connect().run("SUBSCRIBE +switch-master"));
    eventually("a failover starts", || {
        (!sentinel::ask(&ours, "FAILOVER").is_error()).then_some(())
    });
    assert_eq!(sentinel::wait_for_switch(&[&ours, &theirs], primary.port()), replica.port());
    assert_eq!(replica.info("acl_access_denied_cmd"), "0");

    let mut admin = logged_in(&ours, "admin");
    set_ann(&mut admin, "on >secret +subscribe &*");
    let mut ann = logged_in(&ours, "ann");
    run_all(&mut ann, &["SUBSCRIBE nothing"]);
    set_ann(&mut admin, "resetchannels");
    assert_eq!(ann.read_to_close(), b"");
    run_all(&mut admin, &["SENTINEL FLUSHCONFIG"]);
    let before = admin.run("ACL LIST");
    kill(&mut ours);
    ours.start_again();
    assert_eq!(logged_in(&ours, "admin").run("ACL LIST"), before);
}

#[test]
fn migrate_authenticates_as_a_target_user() {
    let (source, target) = (Node::ringfort(2), Node::ringfort(2));
    set_ann(&mut target.connect(), &rules_of("MIGRATE"));
    run_all(&mut target.connect(), &["ACL SETUSER default -restore"]);
    let migrate = format!("MIGRATE 127.0.0.1 {} key 1 60000 COPY REPLACE", target.port());
    let mut client = source.connect();
    run_all(&mut client, &["SET key value", &format!("{migrate} AUTH2 ann secret")]);
    // A MIGRATE without credentials must not reuse the authenticated connection.
    assert_forbidden(client.run(&migrate));
    transcript(&mut target.connect(), "> SELECT 1\n+OK\n> GET key\n\"value\"");
}

#[test]
fn slot_migration_authenticates_as_a_target_user() {
    let nodes = [0; 2].map(|_| logging_in(member(Server::Ours(2))).node());
    join(&nodes, &[]);
    let [source, target] = &nodes;
    set_ann(&mut target.connect(), &rules_of("Slot migration source"));
    run_all(&mut target.connect(), &["ACL SETUSER default -cluster|syncslots -@write"]);
    // The key is in slot 3300.
    run_all(&mut source.connect(), &["SET b value"]);
    begin_move(source, target, 3000, 4000);
    assert_eq!(outcome(source).0, "success");
    assert_eq!(target.connect().run("GET b").text(), "value");
}

#[test]
fn proxy_enforces_its_own_acls_and_denies_scripts_to_restricted_users() {
    let node = Start::ringfort(1)
        .configuration(&format!("user default off\nuser proxy {}\n", rules_of("Proxy")))
        .node();
    let proxy = proxy_for_servers(&[&node], &["auth proxy secret"]);
    set_ann(&mut proxy.connect(), "on >secret +@all ~own:*");
    transcript(
        &mut logged_in(&proxy, "ann"),
        r#"
        > MSET own:1 a own:2 b
        +OK
        > MGET own:1 other
        -NOPERM No permissions to access a key
        > SORT own:list GET *
        -ERR GET option of SORT denied...
        > EVAL "return redis.call('GET', 'other')" 1 own:1
        -NOPERM User ann has no permissions to run scripts through a proxy...
    "#,
    );
    assert_eq!(
        proxy.connect().call(&["EVAL", "return redis.call('GET', KEYS[1])", "1", "own:1"]).text(),
        "a"
    );
}

#[test]
fn proxy_authenticates_to_sentinels() {
    let node = Node::ringfort(1);
    let lines = "user default off\nuser ann on >secret +sentinel|get-master-addr-by-name\n".into();
    let watcher = sentinel::watch(
        Server::Ours(1),
        node.port(),
        &Settings { lines, ..Settings::with_quorum(1) },
    );
    let lines = [
        format!("group 0 {GROUP}"),
        format!("sentinels {}", watcher.address()),
        "sentinel-auth ann secret".into(),
        "timeout 60000".into(),
    ];
    run_all(&mut Start::proxy(&lines).node().connect(), &["SET key value"]);
    assert_eq!(node.connect().run("GET key").text(), "value");
}

/// Regression: a `masterauth` password that is not valid UTF-8 must reach the primary unchanged.
#[test]
fn masterauth_is_binary_safe() {
    let (primary, replica) = (Server::Ours(1).node(), logging_in(Server::Ours(1).start()).node());
    set_ann(&mut primary.connect(), r#"on ">\xff\x00" +@all"#);
    run_all(&mut replica.connect(), &[r#"CONFIG SET masterauth "\xff\x00""#]);
    follow(&replica, &primary);
    wait_for_link(&replica);
}

/// Regression: with `cluster-enabled yes` in a proxy's configuration, database permissions must
/// still be enforced for all databases that SELECT accepts.
#[test]
fn proxy_with_cluster_enabled_enforces_database_permissions() {
    let node = Start::ringfort(1).node();
    let proxy = Start::proxy(&[format!("server {}", node.address())])
        .option("--cluster-enabled", "yes")
        .node();
    let mut client = proxy.connect();
    for line in ["ACL SETUSER one on nopass +@all ~* db=0,1", "AUTH one any", "SELECT 1"] {
        assert_eq!(client.run(line), Reply::ok());
    }
    assert!(client.run("SELECT 2").error().starts_with("NOPERM"));
}
