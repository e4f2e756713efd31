//! Files written by a released version must load in all later versions. The fixtures are under
//! `released`, in directories named after the commit that wrote them. Cluster and sentinel fixtures
//! are next to their parsers.

use std::process::Command;

use crate::common::append_only::appending;
use crate::common::proxy::proxy_for_groups;
use crate::common::users::logged_in;
use crate::common::{Reply, Start, eventually};

/// RDB files of every version that a release has written still load, and give the same replies to
/// the same commands.
#[test]
fn every_released_rdb_version_loads() {
    let files: [(&str, &[u8]); 3] = [
        ("REDIS0009", include_bytes!("../released/35cfc23/redis9.rdb")),
        ("REDIS0010", include_bytes!("../released/35cfc23/redis10.rdb")),
        ("VALKEY080", include_bytes!("../released/35cfc23/valkey80.rdb")),
    ];
    for (magic, file) in files {
        assert!(file.starts_with(magic.as_bytes()));
        let node = Start::ringfort(2).with_file("dump.rdb", file).node();
        let mut client = node.connect();
        for (command, expected) in [
            ("DBSIZE", ":15"),
            ("MGET text number later", "[hello, 42, value]"),
            ("PEXPIRETIME later", ":32503680000000"),
            ("STRLEN long", ":100"),
            ("LRANGE list 0 -1", "[a, b, 3, -70000]"),
            ("SORT numbers", "[1, 2, 70000]"),
            ("SORT words ALPHA", "[one, three, two]"),
            ("HMGET hash field other", "[value, 7]"),
            ("ZRANGE sorted 0 -1 WITHSCORES", "[three, -inf, one, 1, two, 2.5]"),
            ("XRANGE stream - +", "[[1-1, [name, first]], [2-1, [name, second]]]"),
            ("XPENDING stream readers", "[:1, 1-1, 1-1, [[me, 1]]]"),
            ("PFCOUNT visitors", ":3"),
            ("LINDEX large:list 599", "600"),
            ("SCARD large:set", ":600"),
            ("HGET large:hash 600", "600"),
            ("ZSCORE large:sorted 600", "600"),
            ("SELECT 3", "+OK"),
            ("GET elsewhere", "yes"),
        ] {
            let reply = client.run(command).to_string().replace('"', "");
            assert_eq!(reply, expected, "{command} with {magic}");
        }
        // RDB version 9 has no functions.
        if magic != "REDIS0009" {
            assert_eq!(client.run("FCALL twice 0 21"), Reply::Integer(42));
        }
        let expires = if magic == "VALKEY080" { 32_503_680_000 } else { -1 };
        client.run("SELECT 0");
        let times = client.run("HEXPIRETIME hash FIELDS 2 field other");
        assert_eq!(times, Reply::Array(vec![Reply::Integer(expires), Reply::Integer(-1)]));
    }
}

#[test]
fn released_aof_loads() {
    let before = Start::ringfort(1).node();
    let files = concat!(env!("CARGO_MANIFEST_DIR"), "/released/d7f0f39/appendonlydir");
    let copied = Command::new("cp").args(["-r", files]).arg(before.directory()).status();
    assert!(copied.unwrap().success());
    let node = appending("no").in_directory_of(&before).node();
    let mut client = node.connect();
    assert_eq!(client.run("LRANGE list 0 -1").texts(), ["a", "b"]);
    client.run("SELECT 3");
    assert_eq!(client.run("PEXPIRETIME later").integer(), 32_503_680_000_000);
    // The replication offset in these files has no checksum, so it cannot be trusted.
    assert_eq!(node.info("master_replid2"), "0".repeat(40));
}

#[test]
fn released_acl_file_keeps_passwords_and_permissions() {
    let start =
        Start::ringfort(1).with_file("users.acl", include_bytes!("../released/146118a/users.acl"));
    let node = start.option("--aclfile", "users.acl").node();
    assert!(node.connect().run("PING").is_error());
    let mut ann = logged_in(&node, "ann");
    for (allowed, refused) in [
        ("SET own:1 x", "SET shared:1 x"),
        ("GET shared:1", "GET old:1"),
        ("DEL old:1", "DEL own:1"),
        ("MOVE own:1 2", "MOVE own:1 1"),
        ("PUBLISH news x", "PUBLISH other x"),
    ] {
        assert!(!ann.run(allowed).is_error(), "{allowed}");
        assert!(ann.run(refused).error().starts_with("NOPERM"), "{refused}");
    }
}

/// A proxy still reads the slot map that a released version stored in the backend nodes.
#[test]
fn released_proxy_slot_map_loads() {
    let files: [&[u8]; 2] = [
        include_bytes!("../released/35cfc23/group0.rdb"),
        include_bytes!("../released/35cfc23/group1.rdb"),
    ];
    let nodes = files.map(|file| Start::ringfort(1).with_file("dump.rdb", file).node());
    let proxy = proxy_for_groups(&[&nodes[0], &nodes[1]], &[]);
    let mut client = proxy.connect();
    eventually("the proxy knows the slots", || {
        let told = client.run("PROXY SLOTS").to_string();
        let is_known = ["slots 0-99: at group 1", "slots 100-511: at group 0"];
        is_known.iter().all(|slots| told.contains(slots)).then_some(())
    });
    for number in 1..=30 {
        assert_eq!(client.run(&format!("GET key:{number}")), Reply::bulk(number.to_string()));
    }
}
