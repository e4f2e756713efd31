//! Connections of users.

use super::{Client, Node, Reply};

/// Gives the user `ann` more rules.
#[track_caller]
pub fn set_ann(admin: &mut Client, rules: &str) {
    assert_eq!(admin.run(&format!("ACL SETUSER ann {rules}")), Reply::ok());
}

/// All users of the tests have the password `secret`.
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
