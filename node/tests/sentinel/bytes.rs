//! Names and passwords that are not UTF-8, and files with a byte order mark.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use crate::common::check::CheckDirectory;
use crate::common::http::Metrics;
use crate::common::replication::{Server, replica_of};
use crate::common::{Client, Node, Reply, Start, eventually};

const OURS: Server = Server::Ours(1);

/// Encodes `text` in Latin-1, where `é` is one byte that is invalid in UTF-8.
fn latin_1(text: &str) -> Vec<u8> {
    text.chars().map(|letter| u8::try_from(letter).unwrap()).collect()
}

fn run(client: &mut Client, line: &str) -> Reply {
    client.call(&line.split(' ').map(latin_1).collect::<Vec<_>>())
}

fn contains(bytes: &[u8], text: &str) -> bool {
    let wanted = latin_1(text);
    bytes.windows(wanted.len()).any(|part| part == wanted)
}

fn configured(start: Start, file: &[u8]) -> Start {
    start.configuration("").keeping_configuration().with_file("redis.conf", file)
}

fn start_sentinel(start: Start, file: &[u8]) -> Node {
    let start = configured(start, file).option("--bind", "127.0.0.1");
    start.words(&["--sentinel"]).node_after_log_line("+monitor master")
}

/// Starts a primary that admits only the user `andré` with the password `sécret`.
fn protected_primary() -> Node {
    let users = latin_1("user default off\nuser andré on >sécret ~* &* +@all\n");
    configured(OURS.start(), &users).node()
}

/// Regression: a sentinel logs in with the exact bytes from SENTINEL SET, also after a restart. A
/// byte order mark neither stops its startup nor makes it lose the first line.
#[test]
fn credentials_and_the_first_line_survive_a_restart() {
    let primary = protected_primary();
    let file =
        format!("\u{feff}maxclients 77\r\nsentinel monitor m 127.0.0.1 {} 2\r\n", primary.port());
    CheckDirectory::new().check("file", &file).is(0, &["sentinel"]);
    let mut sentinel = start_sentinel(Start::ringfort(1), file.as_bytes());
    let wait_for_login = |sentinel: &Node| {
        eventually("the sentinel has read the primary's INFO", || {
            let run_id = sentinel.connect().run("SENTINEL MASTER m").field("runid").text();
            (!run_id.is_empty()).then_some(())
        });
    };
    let set = "SENTINEL SET m auth-user andré auth-pass sécret";
    assert_eq!(run(&mut sentinel.connect(), set), Reply::ok());
    wait_for_login(&sentinel);

    sentinel.signal(9);
    sentinel.wait();
    sentinel.start_again();
    wait_for_login(&sentinel);
    assert_eq!(sentinel.info("maxclients"), "77");
}

/// Regression: sentinels and a proxy work with the names and passwords of Latin-1 files.
#[test]
fn sentinels_and_a_proxy_read_latin_1_files() {
    let primary = protected_primary();
    let file = latin_1(&format!(
        "requirepass clé\nsentinel monitor café 127.0.0.1 {} 2\n\
         sentinel auth-user café andré\nsentinel auth-pass café sécret\n",
        primary.port()
    ));
    CheckDirectory::new().check("file", &file).is(0, &["caf\\xe9 at 127.0.0.1"]).lacks("cret");
    let sentinels = [Start::ringfort(1), Start::redis()].map(|start| start_sentinel(start, &file));
    for sentinel in &sentinels {
        let mut client = sentinel.connect();
        assert_eq!(run(&mut client, "AUTH clé"), Reply::ok());
        // A connection gets a name only after it has authenticated.
        eventually("the other sentinel has found this one and logged in", || {
            client.run("CLIENT LIST").text().contains("name=sentinel-").then_some(())
        });
    }
    let file = latin_1(&format!(
        "backend group 0 café\nbackend sentinels {}\nbackend sentinel-auth clé\n\
         backend auth andré sécret\n",
        sentinels[0].address()
    ));
    let proxy = configured(Start::proxy(&[]), &file).node();
    eventually("the proxy reaches the primary", || {
        (proxy.connect().run("SET key value") == Reply::ok()).then_some(())
    });
}

/// Regression: INFO, events and scripts get a primary's name unchanged, so that clients can match
/// it. Metrics must be UTF-8, and escape it.
#[test]
fn failover_is_announced_under_the_exact_name() {
    let primary = OURS.node();
    let replica = replica_of(&primary, OURS);
    let (old, new) = (primary.port(), replica.port());
    let (script, calls) = (primary.directory().join("script"), primary.directory().join("calls"));
    fs::write(&script, format!("#!/bin/sh\necho \"$@\" >> {}\n", calls.display())).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    let file = latin_1(&format!(
        "sentinel monitor café 127.0.0.1 {old} 1\nsentinel client-reconfig-script café {}\n",
        script.display()
    ));
    let sentinel = start_sentinel(Start::ringfort(1), &file);
    let (mut client, mut listener) = (sentinel.connect(), sentinel.connect());
    let Reply::Bulk(info) = client.run("INFO") else { panic!("no INFO") };
    assert!(contains(&info, "master0:name=café,status="));
    let metrics = Metrics::of(&sentinel);
    assert!(metrics.0.keys().any(|series| series.contains(r#"master_name="caf\\xe9""#)));

    listener.run("SUBSCRIBE +switch-master");
    eventually("the replica is eligible for promotion", || {
        (run(&mut client, "SENTINEL FAILOVER café") == Reply::ok()).then_some(())
    });
    let event = latin_1(&format!("café 127.0.0.1 {old} 127.0.0.1 {new}"));
    assert_eq!(listener.read().members()[2], Reply::Bulk(event));
    eventually("the script was called", || {
        contains(&fs::read(&calls).ok()?, "café leader start").then_some(())
    });
}
