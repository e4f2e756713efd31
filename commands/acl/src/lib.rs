//! Access control lists: users, their permission rules, and the check of a command against them.
//!
//! A [`User`] has passwords and one or more *selectors*. A selector allows a set of commands, keys,
//! channels and databases. A command may run if a single selector allows everything it needs. Users
//! are plain data: a change creates a new value.
//!
//! Deliberately absent: connections, file IO, and the ACL log. Sources: redis.io, "ACL" and "ACL
//! SETUSER"; the replies of Redis 7.2, and of Valkey 9.1 for database permissions.

mod commands;
mod denial;
mod password;
mod pattern;
mod peer_names;
mod rule;
mod selector;
#[cfg(test)]
mod tests;
mod user;
mod users;

pub use denial::{Denial, DenialReason};
pub use password::PasswordHash;
pub use rule::{BadRule, DefaultChannels, RuleErrorKind};
pub use selector::CheckContext;
pub use user::User;
pub use users::{DEFAULT_NAME, Users};
