//! `ringfort check` on nodes.conf, quorum state files, configurations and ACL files.

use std::fs;

use crate::common::check::{CheckDirectory, fixture};
use crate::common::ports::free_port;
use crate::common::{Client, Start, eventually};

const NODES_FILES: &str = "../../cluster/src/nodes_conf/fixtures";

#[test]
fn nodes_conf_of_all_servers_is_valid_and_truncation_also_stops_startup() {
    let desk = CheckDirectory::new();
    for file in fs::read_dir(fixture(NODES_FILES)).unwrap() {
        let text = fs::read(file.unwrap().path()).unwrap();
        desk.check("copy", &text).is(0, &["(nodes.conf)", "this node", "epochs"]);
        // A cut inside the last value may leave a valid line, which is accepted without a newline.
        let last_space = text.iter().rposition(|byte| *byte == b' ').unwrap();
        let cut = &text[..last_space];
        desk.check("copy", cut).is(1, &["Error: line ", "truncated line"]);
        let start = Start::ringfort(1).option("--cluster-enabled", "yes");
        let (_, log) = start.with_file("nodes.conf", cut).refused();
        assert!(log.contains("truncated line") && log.contains("ringfort check"), "{log}");
    }
    desk.check("nodes.conf", "").is(0, &["The file is empty"]);
}

#[test]
fn nodes_conf_summary_lists_unassigned_slots() {
    let [a, b] = ["a", "b"].map(|letter| letter.repeat(40));
    let text = format!(
        "{a} 127.0.0.1:7000@17000 master - 0 0 3 connected 0-99 101-16000\r\n\
         {b} 127.0.0.1:7001@17001 myself,slave {a} 0 0 3 connected\r\nvars currentEpoch 5 lastVoteEpoch 4\r\n"
    );
    let facts = [
        &format!("this node     {b} at 127.0.0.1:7001, a replica")[..],
        "config epoch 3, slots 0-99, 101-16000",
        &format!("7001, replica of {a}"),
        "current 5, last vote 4",
        "16000 of 16384 covered",
        "No node serves 384 slots: 100, 16001-16383.",
    ];
    CheckDirectory::new().check("state", text).is(0, &facts);
}

#[test]
fn quorum_state_is_valid_and_truncation_also_stops_startup() {
    let node = Start::ringfort(1).option("--min-sync-replicas", "1").node();
    let text = eventually("it is stored", || fs::read(node.directory().join("quorum.conf")).ok());
    let (desk, id) = (CheckDirectory::new(), node.info("quorum_member_id"));
    desk.check("copy", &text).is(0, &["quorum state", &format!("this node     {id}")]);
    let cut = &text[..text.len() - "end\n".len()];
    desk.check("copy", cut).is(1, &["the 'end' line is missing", "Never restore a copy"]);
    let (_, log) = Start::ringfort(1).with_file("quorum.conf", cut).refused();
    assert!(log.contains("the 'end' line is missing"), "{log}");
    for damaged in [&b""[..], b"port 7000\n", b"\xff"] {
        desk.check("quorum.conf", damaged).is(1, &["quorum state"]);
    }
}

#[test]
fn quorum_state_summary_lists_both_sets_of_a_membership_change() {
    let text = "ringfort-quorum 1\nid a\nshard f\nterm 7-1\nlog-term 6-1\n\
                membership 1 2 a 127.0.0.1:1 b 127.0.0.1:2 1 2 a 127.0.0.1:1 c 127.0.0.1:3\n\
                seal none\ndissolved 0\nend\n";
    let facts = [
        "current 7, log 6",
        "members       000000000000000a at 127.0.0.1:1",
        "changing to   000000000000000a",
        "000000000000000c at 127.0.0.1:3",
        "(K = 1)",
    ];
    CheckDirectory::new().check("state", text).is(0, &facts);
}

#[test]
fn each_role_is_described_without_its_passwords_and_nothing_is_created() {
    let desk = CheckDirectory::new();
    desk.put("more", "backend auth hunter2\nbackend server 127.0.0.1:1\n");
    for (text, facts) in [
        (
            "# A node\r\nport 7000\r\nrequirepass hunter2\r\nappendonly yes\r\nlogfile made.log\r\nreplicaof 127.0.0.1 1\r\nmaxmemory 5\r\n",
            &[
                "node, a replica of 127.0.0.1:1",
                "port 7000",
                "appendfsync everysec",
                "\"default\" (password)",
                "less than 1 MiB",
            ][..],
        ),
        (
            "sentinel monitor main 127.0.0.1 1 2\nsentinel auth-pass main hunter2\n",
            &["sentinel", "main at 127.0.0.1:1, quorum 2", "port 26379"],
        ),
        ("port 7000\ninclude more\n", &["proxy", "1 server"]),
        (
            "user anna on >hunter2 ~* +@all\nport 7000\n",
            &["node, a primary", "\"anna\" (password)"],
        ),
        ("user anna on >hunter2 ~* +@all\nuser bert off\n", &["an ACL file", "\"bert\" (off)"]),
    ] {
        desk.check("file", text).is(0, facts).lacks("hunter2");
        assert_eq!(desk.read("file"), text.as_bytes());
    }
    assert_eq!(fs::read_dir(desk.path(".")).unwrap().count(), 2);
    desk.check("empty.conf", "").is(0, &["port 6379"]);
    for earlier in
        ["released/146118a/users.acl", "../../cluster/src/sentinel/fixtures/ringfort_35cfc23.conf"]
    {
        let text = fs::read_to_string(fixture(earlier)).unwrap();
        // The directory that the fixture names no longer exists.
        let lines: Vec<&str> = text.lines().filter(|line| !line.starts_with("dir ")).collect();
        desk.check("file", lines.join("\n")).is(0, &[]);
    }
}

#[test]
fn invalid_configuration_is_reported_without_quoting_the_line() {
    let desk = CheckDirectory::new();
    for (text, told) in [
        ("port 7000\nmaxmemroy 1gb\n", "\"maxmemroy\": Bad directive"),
        ("requirepass hunter two\n", "wrong number of arguments"),
        ("port 7000\nhunter\n", "line 2"),
        ("requirepass \"hunter\n", "Unbalanced quotes"),
        ("user anna on hunter\n", "Syntax error"),
        ("# Two joined files.\n\u{feff}port 7000\n", "byte order mark"),
        ("include /no/such.conf\n", "/no/such.conf: No such file"),
        ("logfile /no/such/log\n", "cannot write the log file"),
        ("aclfile /no/such.acl\n", "invalid aclfile"),
        ("tls-port 7001\n", "TLS needs tls-cert-file"),
        ("cluster-enabled yes\nreplicaof 127.0.0.1 1\n", "not allowed in cluster mode"),
    ] {
        desk.check("redis.conf", text).is(1, &[told]).lacks("hunter");
        Start::ringfort(1).configuration(text).refused();
    }
}

#[test]
fn finds_errors_in_sentinel_proxy_port_and_user_directives() {
    let desk = CheckDirectory::new();
    for (text, told) in [
        ("sentinel monitor main 127.0.0.1 1 0\n", "Quorum must be 1 or greater"),
        ("sentinel auth-pass other hunter2\n", "No such master"),
        ("backend auth hunter2\n", "No backends configured"),
        ("backend cluster redis://anna:hunter2@localhost\n", "is not host:port"),
        ("port 0\n", "not listen anywhere"),
        ("port 60000\ncluster-enabled yes\n", "cluster bus has no port"),
        ("user anna on\nuser bert hunter2\n", "file:2: Syntax error"),
    ] {
        desk.check("file", text).is(1, &[told]).lacks("hunter2");
    }
}

/// Regression: if a file's name implies its type, such as `nodes.conf`, `ringfort check` must
/// reject content of another file type, as startup does.
#[test]
fn content_of_another_file_type_is_a_fault() {
    let desk = CheckDirectory::new();
    let node = format!("{} :0@0 myself,master - 0 0 0 connected\n", "a".repeat(40));
    let (acl, cluster) = (["--aclfile", "users.acl"], ["--cluster-enabled", "yes"]);
    let rdb = ["--dbfilename", "dump.rdb"];
    for (name, options, text) in [
        ("users.acl", acl, "requirepass hunter2\nuser anna on\n"),
        ("users.acl", acl, "USER anna on >hunter2\n"),
        ("users.acl", acl, "include /dev/null\n"),
        ("users.acl", acl, &node),
        ("nodes.conf", cluster, "cluster-enabled yes\n"),
        ("nodes.conf", cluster, "user anna on\n"),
        ("dump.rdb", rdb, "*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\nb\r\n"),
        ("dump.rdb", rdb, "port 7000\n"),
    ] {
        desk.check(name, text).is(1, &["Error: "]).lacks("hunter2");
        Start::ringfort(1).words(&options).with_file(name, text.as_bytes()).refused();
    }
    desk.check("redis.conf", &node).is(1, &["Bad directive"]);
    desk.check("proxy.conf", "port 7000\n").is(1, &["No backends configured"]);
    desk.check("sentinel.conf", "maxclients 100\n").is(0, &["port 26379"]);
}

#[test]
fn users_that_load_only_in_some_setups_get_a_warning() {
    let desk = CheckDirectory::new();
    desk.check("users.conf", "user anna on \">hunter2\"\n").is(0, &["not valid as an 'aclfile'"]);
    desk.check("users.acl", "user anna on &news\n").is(0, &["acl-pubsub-default allchannels"]);
    desk.check("users.acl", "user anna on resetchannels &news\n").is(0, &[]).lacks("Warning");
}

/// Regression: `ringfort check` must also report configuration faults that startup only finds after
/// parsing, such as conflicting ports or an unusable Unix socket path.
#[test]
fn a_configuration_that_fails_late_in_startup_is_a_fault() {
    let desk = CheckDirectory::new();
    let port = free_port();
    let long_name = format!("unixsocket {}", "x".repeat(120));
    let same_port = format!("cluster-enabled yes\ncluster-port {port}");
    let monitor = "sentinel monitor main 127.0.0.1 1 2";
    for (arguments, lines, fault) in [
        (&["file"][..], "shards 257", "at most 256 workers"),
        (&["file"], &same_port, "both clients and the cluster bus"),
        (&["file"], "bind 127.0.0.1 127.0.0.1", "overlaps"),
        (&["file"], "unixsocket missing/socket", "Unix socket"),
        (&["file"], &long_name, "Unix socket"),
        (&["file", "--sentinel"], &format!("{monitor}\nunixsocket missing/socket"), "Unix socket"),
        (
            &["proxy", "file"],
            "backend server 127.0.0.1:1\nunixsocket missing/socket",
            "Unix socket",
        ),
    ] {
        desk.check("file", format!("port {port}\nbind 127.0.0.1\n{lines}\n")).is(1, &[fault]);
        desk.ours("ringfort", arguments, "").is(1, &[]);
    }
    desk.check("file", "unixsocket file\n").is(1, &["is not a socket"]);
    let shard_ports = "port 7000\nshards 4\ncluster-enabled yes\ncluster-shard-ports yes";
    desk.check("file", format!("{shard_ports}\ncluster-port 7004\n")).is(1, &["port 7004"]);
    desk.check("file", format!("{shard_ports}\ncluster-port 7005\n")).is(0, &[]);
}

#[test]
fn configuration_of_a_running_server_passes() {
    let desk = CheckDirectory::new();
    let socket = desk.path("socket");
    let node = Start::ringfort(1).option("--unixsocket", socket.to_str().unwrap()).node();
    desk.check("file", format!("port {}\nunixsocket socket\n", node.port())).is(0, &[]);
    assert_eq!(Client::connect_unix(&socket).run("PING").text(), "PONG");
}
