//! `ringfort import` with servers that hide facts, change their settings, or share an address.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread;

use super::follow::{FOLLOWING, follow, stop, with_events};
use super::import::{hosted, import};
use super::support::*;
use crate::common::append_only::run_all;
use crate::common::check::CheckDirectory;
use crate::common::client::frame;
use crate::common::cluster::OURS;
use crate::common::newer_peers::NewerPeer;
use crate::common::replication::{Server, config_set};
use crate::common::{Node, Start};

/// Starts a relay that gives its connections to `nodes` in turn, and empties the `hidden` sections
/// of their INFO.
fn relay(nodes: &[&Node], hidden: &'static [&str]) -> SocketAddr {
    rewriting_relay(nodes, move |words| {
        if words[0] == b"INFO" && hidden.iter().any(|it| it.as_bytes() == words[1]) {
            words[1] = b"nothing".to_vec();
        }
    })
}

pub fn rewriting_relay(
    nodes: &[&Node],
    rewrite: impl Fn(&mut Vec<Vec<u8>>) + Copy + Send + 'static,
) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let backends: Vec<SocketAddr> = nodes.iter().map(|node| node.address()).collect();
    thread::spawn(move || {
        for (client, backend) in listener.incoming().zip(backends.iter().cycle()) {
            let mut client = client.unwrap();
            let mut server = TcpStream::connect(backend).unwrap();
            client.set_nodelay(true).unwrap();
            server.set_nodelay(true).unwrap();
            let mut requests = BufReader::new(client.try_clone().unwrap());
            let mut replies = server.try_clone().unwrap();
            thread::spawn(move || io::copy(&mut replies, &mut client));
            thread::spawn(move || {
                while let Some(mut words) = read_command(&mut requests) {
                    rewrite(&mut words);
                    server.write_all(&frame(&words))?;
                }
                server.shutdown(Shutdown::Both)
            });
        }
    });
    address
}

fn read_command(input: &mut BufReader<TcpStream>) -> Option<Vec<Vec<u8>>> {
    let mut words = Vec::new();
    for _ in 0..read_length(input)? {
        let length = read_length(input)?;
        let mut word = vec![0; length + "\r\n".len()];
        input.read_exact(&mut word).ok()?;
        word.truncate(length);
        words.push(word);
    }
    Some(words)
}

fn read_length(input: &mut BufReader<TcpStream>) -> Option<usize> {
    let mut line = String::new();
    input.read_line(&mut line).ok()?;
    line.get(1..)?.trim_end().parse().ok()
}

/// Regression: a source whose INFO lists no database is copied and compared all the same.
#[test]
fn a_source_without_a_keyspace_section_is_copied() {
    let source = [Server::Redis.node()];
    let target = [OURS.node()];
    run_all(&mut source[0].connect(), &["SET zero 0", "SELECT 3", "SET three 3"]);
    let hiding = relay(&[&source[0]], &["keyspace"]);
    let line = format!("import {hiding} {}", target[0].address());
    run(&format!("{line} --verify")).is(1, &["found 2 differences"]);
    run(&format!("import {hiding}/3 {} --verify", target[0].address())).is(1, &["1 difference"]);
    run(&line).is(0, &["Copied 2 keys"]);
    assert_same_contents(&source, &target);
}

/// Regression: a target whose INFO lists no database does not count as empty.
#[test]
fn a_target_without_a_keyspace_section_is_not_taken_for_empty() {
    let source = Server::Redis.node();
    let target = OURS.node();
    target.connect().run("SET own 1");
    let line = format!("import {} {}", source.address(), relay(&[&target], &["keyspace"]));
    run(&line).is(1, &["1 key already"]);
    run(&format!("{line} --verify")).is(1, &["only in the target"]);
}

/// Regression: writes without events arrive even if INFO lacks the counters that reveal them.
#[test]
fn a_source_without_counters_is_scanned_after_the_stop() {
    let source = with_events(Start::redis());
    let target = [OURS.node()];
    let directory = CheckDirectory::new();
    write_every_type(&source);
    let hiding = relay(&[&source[0]], &["persistence", "commandstats"]);
    let mut tool =
        spawn_in(&directory, &format!("import {hiding} {} --follow", target[0].address()));
    await_line(&mut tool, FOLLOWING);
    source[0].connect().run("XACK stream readers 2-1");
    assert!(stop(tool, &source, &target).contains("lacks the counters"));
}

/// Regression: the events come from the server that is scanned, even through a load balancer.
#[test]
fn the_subscription_reaches_the_server_that_is_scanned() {
    let source = with_events(Start::redis());
    let other = with_events(Start::redis());
    let target = [OURS.node()];
    let directory = CheckDirectory::new();
    let balancer = relay(&[&source[0], &other[0]], &[]);
    let mut tool =
        spawn_in(&directory, &format!("import {balancer} {} --follow", target[0].address()));
    await_line(&mut tool, FOLLOWING);
    assert_eq!(source[0].connect().run("PUBSUB NUMPAT").integer(), 1);
    write_strings(&source, 10);
    stop(tool, &source, &target);
}

/// Regression: `--follow` needs the events of modules, without which it misses JSON documents.
#[test]
fn a_source_without_module_events_is_refused() {
    let source = Start::ringfort(1).option("--notify-keyspace-events", "Eg$lshzxet").node();
    let target = OURS.node();
    let directory = CheckDirectory::new();
    let mut tool = spawn_in(&directory, &format!("{} --follow", import(&source, &target)));
    assert!(!tool.wait_for_log(FOLLOWING));
    assert!(tool.log().contains("needs 'notify-keyspace-events EA'"), "{}", tool.log());
}

/// Regression: `--follow` fails if the source stops sending a class of events, and scans again if
/// that may have happened between two checks.
#[test]
fn a_change_of_the_event_classes_is_noticed() {
    let source = [Start::redis().option("--notify-keyspace-events", "EA").node()];
    let target = [OURS.node()];
    let directory = CheckDirectory::new();
    let tool = follow(&directory, &source[0], &target[0]);
    let lines = [
        "MULTI",
        "CONFIG SET notify-keyspace-events Egx",
        "HSET missed a 1",
        "CONFIG SET notify-keyspace-events EA",
        "SET seen 1",
        "EXEC",
    ];
    write_lines(&source, lines.map(String::from));
    stop(tool, &source, &target);

    target[0].connect().run("FLUSHALL");
    let mut tool = follow(&directory, &source[0], &target[0]);
    config_set(&source[0], "notify-keyspace-events", "Egx");
    assert_eq!(tool.wait().code(), Some(1));
    assert!(tool.log().contains("needs 'notify-keyspace-events EA'"), "{}", tool.log());
}

/// Regression: a target that does not count its evictions causes a warning.
#[test]
fn a_target_without_statistics_causes_a_warning() {
    let source = Server::Redis.node();
    let target = OURS.node();
    run(&format!("import {} {}", source.address(), relay(&[&target], &["stats"])))
        .is(0, &["does not report evictions"]);
}

/// Regression: TTLs of elements and functions that the import cannot read cause warnings.
#[test]
fn unreadable_ttls_and_functions_cause_warnings() {
    let Some(redis) = NewerPeer::Redis.start() else { return };
    let redis = redis.words(&["--rename-command", "SADD", "SADDEX"]);
    let source = hosted(redis, &["HPEXPIRETIME", "FUNCTION"]);
    let target = OURS.node();
    for option in ["", "--verify"] {
        run(&format!("{} {option}", import(&source, &target)))
            .is(0, &["TTLs of hash fields", "TTLs of set members", "lacks FUNCTION"]);
    }
}
