//! The page in headless Chromium, driven by `javascript/page.js`. With `RINGFORT_SCREENSHOTS=FOLDER` it leaves a picture of each scene.

use std::process::Command;

use crate::common::cluster::{OURS, cluster};
use crate::common::proxy::before_servers;
use crate::common::replication::{Server, replica_of};
use crate::common::sentinel::{Settings, watch};
use crate::common::{Node, Reply};

fn look(scene: &str, nodes: &[&Node]) {
    let output = Command::new("node")
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/javascript/page.js"))
        .arg(scene)
        .args(nodes.iter().map(|node| node.port().to_string()))
        .output()
        .expect("node, see `make tools`");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && output.stdout == b"all held\n", "{said}");
}

#[test]
fn the_page_shows_a_node_under_load_and_where_its_time_goes() {
    let primary = Server::Ours(2).node();
    let replica = replica_of(&primary, Server::Ours(1));
    look("load", &[&primary, &replica]);
}

#[test]
fn the_page_shows_slots_watched_primaries_and_the_nodes_of_a_proxy() {
    let members = cluster(&[OURS; 3], &[(OURS, 0)]);
    let node = Node::ringfort(1);
    let sentinel = watch(Server::Ours(1), node.port(), &Settings::with_quorum(1));
    let proxy = before_servers(&[&node], &[]);
    look("roles", &[&members[0], &members[3], &node, &sentinel, &proxy]);
}

#[test]
fn what_users_named_is_text_on_the_page() {
    look("markup", &[&Node::ringfort(2)]);
}

#[test]
fn the_page_wants_a_login_and_shows_a_user_what_it_may_see() {
    look("login", &[&Node::ringfort(2)]);
}

#[test]
fn a_page_of_another_site_gets_and_does_nothing() {
    let node = Node::ringfort(2);
    assert_eq!(node.connect().run("SET kept 1"), Reply::ok());
    look("stranger", &[&node]);
    assert_eq!(node.connect().run("KEYS *").texts(), ["kept"]);
}
