//! Helpers for ACL users and authenticated connections.

use super::{Client, Node, Reply};

/// Adds ACL rules to the user `ann`.
#[track_caller]
pub fn set_ann(admin: &mut Client, rules: &str) {
    assert_eq!(admin.run(&format!("ACL SETUSER ann {rules}")), Reply::ok());
}

/// Opens a connection authenticated as `name`. All test users have the password `secret`.
#[track_caller]
pub fn logged_in(node: &Node, name: &str) -> Client {
    let mut client = node.connect();
    assert_eq!(client.call(&["AUTH", name, "secret"]), Reply::ok());
    client
}

#[track_caller]
pub fn assert_forbidden(reply: Reply) {
    assert!(reply.to_string().contains("NOPERM"), "{reply}");
}
