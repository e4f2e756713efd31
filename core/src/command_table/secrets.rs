//! Which arguments are passwords, or names that go with them. Monitors and the slow log do not get those.

use super::{Command, Handler, NodeCommand, SessionCommand};

/// Directives whose values are secret.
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
    /// Its arguments as others may see them.
    pub fn shown_args(&self) -> impl ExactSizeIterator<Item = &'a [u8]> {
        (0..self.args.len())
            .map(|at| if self.is_secret(at) { b"(redacted)" } else { self.args.at(at) })
    }

    /// Goes by the words in front, so that it holds for a command with a mistake in it too.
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
