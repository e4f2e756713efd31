//! Sandboxed Lua 5.1 scripts and functions, with the Redis scripting API.
//!
//! Lua reaches the node only through the [`Host`] trait. `redis.call` collects its arguments, the
//! host looks up the command and runs its handler as it would for a client, and the reply is
//! converted to Lua values.
//!
//! This crate has no access to keys, workers, sockets or clocks, and does not hold the script
//! cache.

mod api;
mod context;
mod coroutine;
mod flags;
mod interpreter;
mod libraries;
mod lua;
mod memory;
mod reply;
mod sandbox;
mod state_analysis;
mod table_copy;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

pub use api::RegisteredFunction;
pub use flags::{FunctionFlags, Script, is_name, read_library, read_script};
pub use interpreter::{IdleInterpreter, Interpreter, ScriptInvocation, ScriptName, ScriptOutcome};
pub use libraries::json::shared::{CjsonChanges, CjsonSettings, SharedCjsonSettings};
pub use lua::Reference;
use ringfort_resp::Protocol;
use ringfort_resp::args::Args;
pub use state_analysis::LibraryState;

/// The interface through which a running script calls into the node.
pub trait Host {
    /// Runs a command and appends its reply to `reply`. If this returns [`HostCallStatus::Later`],
    /// the script yields and fetches the reply with [`Host::take_reply`] once it is resumed.
    fn call(&mut self, args: &Args, protocol: Protocol, reply: &mut Vec<u8>) -> HostCallStatus;

    /// Appends the reply of the command for which [`Host::call`] returned
    /// [`HostCallStatus::Later`].
    fn take_reply(&mut self, reply: &mut Vec<u8>);

    /// Decides whether the script continues, yields or aborts. Called about every ten microseconds
    /// while Lua code runs.
    fn tick(&mut self) -> TickAction;

    /// Sets where the script's subsequent writes are propagated, as the flags of `redis.set_repl`.
    fn set_targets(&mut self, flags: u8);

    /// Returns whether the client has permission to run the command, or `None` if the command does
    /// not exist.
    fn allows(&self, args: &Args) -> Option<bool>;

    fn log(&mut self, level: LogLevel, text: &str);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostCallStatus {
    Done,
    /// The reply to a command that a script called is not ready yet. The script must yield until it
    /// is.
    Later,
    /// The command has not started. The script must yield, and then call it again.
    Again,
    /// A command that a script called gets no reply, and the script must abort. [`Host::tick`]
    /// returns the reason.
    Never,
}

/// The server's periodic instruction to a running script: continue, yield or abort.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TickAction {
    Continue,
    /// The running script must yield, and continues when it is resumed.
    Leave,
    /// The running script must abort with this error. It cannot keep running by catching it.
    End(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogLevel {
    Debug,
    Verbose,
    Notice,
    Warning,
}
