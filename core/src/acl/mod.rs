//! Access control lists: users, the rules that say what each may do, and the check of a command against them.
//!
//! A [`User`] has passwords and one or more *selectors*. A selector allows commands, keys, channels and databases, and a command may run
//! if one selector allows all that it needs. Users are plain data: a change makes a new one.
//!
//! Deliberately absent: connections, files, and the log of refusals. Source: redis.io, "ACL" and "ACL SETUSER"; the replies of Redis 7.2,
//! and of Valkey 9.1 for databases.

mod commands;
mod denial;
mod password;
mod pattern;
mod rule;
mod selector;
#[cfg(test)]
mod tests;
mod user;
mod users;

pub use denial::{Denial, Reason};
pub use password::PasswordHash;
pub use rule::{BadRule, Channels, Fault};
pub use selector::Scope;
pub use user::User;
pub use users::{DEFAULT_NAME, Users};
