//! User names and passwords that are not UTF-8, on data nodes.

use crate::common::replication::{Server, follow, wait_for_link};
use crate::common::{Node, Reply, http};

const OURS: Server = Server::Ours(4);

fn protected_node() -> Node {
    let users = b"user default off\nuser andr\xe9 on >s\xe9cret ~* &* +@all\n";
    let start = OURS.start().with_file("users.acl", users).option("--aclfile", "users.acl");
    start.option("--http-enabled", "yes").node()
}

/// Regression: a replica logs in with the exact bytes of `masteruser`.
#[test]
fn replica_logs_in() {
    let primary = protected_node();
    let file = "masteruser \"andr\\xe9\"\nmasterauth \"s\\xe9cret\"\n";
    let replica = OURS.start().configuration(file).node();
    follow(&replica, &primary);
    wait_for_link(&replica);
}

#[test]
fn migrate_and_http_clients_log_in() {
    let (source, target) = (OURS.node(), protected_node());
    let (mut client, port) = (source.connect(), target.port());
    client.run("SET key value");
    let migrate = format!(r#"MIGRATE 127.0.0.1 {port} key 0 60000 AUTH2 "andr\xe9" "s\xe9cret""#);
    assert_eq!(client.run(&migrate), Reply::ok());
    // The second password has the byte E8 in place of E9.
    for (credentials, status) in [("YW5kcuk6c+ljcmV0", 200), ("YW5kcuk6c+hjcmV0", 401)] {
        let header = format!("Authorization: Basic {credentials}");
        assert_eq!(http::get(&target, "/metrics", &[&header]).status, status);
    }
}

/// Regression: CLIENT LIST and CLIENT INFO show the name that CLIENT KILL USER accepts.
#[test]
fn clients_are_listed_with_the_exact_user_name() {
    const FIELD: &[u8] = b" user=andr\xe9 redir=";
    let node = protected_node();
    let mut client = node.connect();
    assert_eq!(client.run(r#"AUTH "andr\xe9" "s\xe9cret""#), Reply::ok());
    for command in ["CLIENT LIST", "CLIENT INFO"] {
        let Reply::Bulk(text) = client.run(command) else { panic!("{command}") };
        assert!(text.windows(FIELD.len()).any(|part| part == FIELD), "{command}");
    }
}
