//! Tests the dashboard in headless Chromium, driven by `javascript/page.js`.
//! `RINGFORT_SCREENSHOTS=DIR` saves a screenshot of each scenario.

use std::process::Command;

use super::synchronous_pair;
use crate::common::cluster::{OURS, cluster};
use crate::common::proxy::proxy_for_servers;
use crate::common::replication::{Server, replica_of};
use crate::common::sentinel::{Settings, watch};
use crate::common::{Node, Reply};

fn look(scene: &str, nodes: &[&Node]) {
    let output = Command::new("node")
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/javascript/page.js"))
        .arg(scene)
        .args(nodes.iter().map(|node| node.port().to_string()))
        .output()
        .expect("node, see `make tools`");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && output.stdout == b"all held\n", "{said}");
}

#[test]
fn dashboard_shows_load_and_a_cpu_profile() {
    let primary = Server::Ours(2).node();
    let replica = replica_of(&primary, Server::Ours(1));
    look("load", &[&primary, &replica]);
}

#[test]
fn dashboard_shows_cluster_sentinel_and_proxy_state() {
    let members = cluster(&[OURS; 3], &[(OURS, 0)]);
    let node = Node::ringfort(1);
    let sentinel = watch(Server::Ours(1), node.port(), &Settings::with_quorum(1));
    let proxy = proxy_for_servers(&[&node], &[]);
    look("roles", &[&members[0], &members[3], &node, &sentinel, &proxy]);
}

#[test]
fn dashboard_shows_the_quorum_and_why_writes_are_refused() {
    let (primary, mut replica) = synchronous_pair();
    look("quorum", &[&primary, &replica]);
    replica.signal(9);
    look("noQuorum", &[&primary, &replica]);
}

#[test]
fn dashboard_opens_with_problems_events_and_history() {
    look("past", &[&Node::ringfort(2)]);
}

#[test]
fn dashboard_shows_the_indexes_that_the_user_may_query() {
    look("indexes", &[&Node::ringfort(2)]);
}

#[test]
fn dashboard_escapes_user_supplied_names() {
    look("markup", &[&Node::ringfort(2)]);
}

#[test]
fn dashboard_requires_login_and_respects_permissions() {
    look("login", &[&Node::ringfort(2)]);
}

#[test]
fn cross_site_page_cannot_read_or_change_anything() {
    let node = Node::ringfort(2);
    assert_eq!(node.connect().run("SET kept 1"), Reply::ok());
    look("stranger", &[&node]);
    assert_eq!(node.connect().run("KEYS *").texts(), ["kept"]);
}
