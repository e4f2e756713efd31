//! The command table: the name, arguments, flags and keys of every command.

pub mod build;
mod call;
pub mod help;
pub mod introspect;
pub mod keys;
pub mod lookup;
mod renames;
pub mod rows;
mod secrets;
pub mod spec;

pub use call::{Command, OwnedCommand};
pub use lookup::{lookup, resolve, resolve_for};
pub use renames::{RenameOutcome, Renames};
pub use secrets::SECRET_DIRECTIVES;
pub use spec::{
    Acl, Flags, Handler, KeySpec, Needs, NodeCommand, OtherDatabase, ProcessRole, ScriptCommand,
    SearchCommand, SessionCommand, Spec, Split, WaitsFor,
};
