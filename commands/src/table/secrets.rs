//! Identifies the arguments that are passwords or usernames, which MONITOR and the slow log must
//! redact.

use super::{Command, Handler, NodeCommand, SessionCommand};

/// The configuration directives whose values are secret, such as passwords, and must be redacted.
pub const SECRET_DIRECTIVES: [&str; 7] = [
    "requirepass",
    "masterauth",
    "primaryauth",
    "masteruser",
    "primaryuser",
    "tls-key-file-pass",
    "tls-client-key-file-pass",
];

impl<'a> Command<'a> {
    /// Returns the command's arguments as MONITOR and the slow log show them, with passwords and
    /// other secrets replaced by `(redacted)`.
    pub fn shown_args(&self) -> impl ExactSizeIterator<Item = &'a [u8]> {
        (0..self.args.len())
            .map(|at| if self.is_secret(at) { b"(redacted)" } else { self.args.at(at) })
    }

    /// Returns whether argument `at` is a secret to redact: a credential in AUTH, HELLO, MIGRATE or
    /// CONFIG SET, or an argument of ACL SETUSER, GETUSER or DELUSER. Looks only at the preceding
    /// keywords, so that malformed commands are redacted too.
    fn is_secret(&self, at: usize) -> bool {
        use NodeCommand::{AclDeluser, AclGetuser, AclSetuser, ConfigSet, Migrate};
        let follows = |word, by: usize| at > by && self.args.is(at - by, word);
        match self.spec.handler {
            Handler::Session(SessionCommand::Auth) => at >= 1,
            Handler::Session(SessionCommand::Hello) => follows("auth", 1) || follows("auth", 2),
            Handler::Node(Migrate) => {
                at > 6 && (follows("auth", 1) || follows("auth2", 1) || follows("auth2", 2))
            }
            Handler::Node(AclSetuser | AclGetuser | AclDeluser) => at >= 2,
            Handler::Node(ConfigSet) => SECRET_DIRECTIVES.into_iter().any(|name| follows(name, 1)),
            _ => false,
        }
    }
}
