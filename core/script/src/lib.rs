//! Lua 5.1 scripts and functions in a sandbox, with the API that Redis gives them.
//!
//! Lua reaches the node by one trait, [`Host`]: `redis.call` gathers its arguments, the host looks the command up and runs its
//! handler as for a client, and the reply is converted to Lua values.
//!
//! Deliberately absent: keys, shards, sockets, clocks, and the list of known scripts.

mod api;
mod flags;
mod inside;
mod libraries;
mod lua;
mod machine;
mod number;
mod reply;
mod sandbox;
mod stage;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

use ringfort_core::resp::Protocol;
use ringfort_core::resp::args::Args;

pub use api::Registered;
pub use flags::{FunctionFlags, Script, is_name, read_library, read_script};
pub use lua::Reference;
pub use machine::{Call, Machine, Name, Outcome};

/// What runs scripts, as the functions of a script see it.
pub trait Host {
    /// Runs a command and appends its reply. After [`Called::Later`] the script yields, and fetches the reply with
    /// [`Host::take_reply`] when it is resumed.
    fn call(&mut self, args: &Args, protocol: Protocol, reply: &mut Vec<u8>) -> Called;

    /// Appends the reply to the command that [`Host::call`] answered with [`Called::Later`].
    fn take_reply(&mut self, reply: &mut Vec<u8>);

    /// Whether the script may go on. Called about every ten microseconds while Lua code runs.
    fn tick(&mut self) -> Tick;

    /// Whether the effects of the commands that follow are replicated.
    fn set_replicated(&mut self, is_replicated: bool);

    /// Whether the client may run a command; `None`: there is no such command.
    fn allows(&self, args: &Args) -> Option<bool>;

    fn log(&mut self, level: LogLevel, text: &str);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Called {
    Done,
    /// The script is to yield until there is a reply.
    Later,
    /// The script ends here: [`Host::tick`] says why.
    Never,
}

/// What a running script is to do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tick {
    GoOn,
    /// Yield, and go on when it is resumed.
    Leave,
    /// Raise this error, which the script cannot survive by catching it.
    End(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogLevel {
    Debug,
    Verbose,
    Notice,
    Warning,
}
