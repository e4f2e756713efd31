//! A command as somebody calls it: what the table says of it, and its arguments.

use super::lookup::resolve;
use super::spec::Spec;
use crate::error::Error;
use crate::resp::args::{Args, OwnedArgs};

/// A command whose arguments lie in somebody else's buffer.
#[derive(Clone, Copy, Debug)]
pub struct Command<'a> {
    pub spec: &'static Spec,
    pub args: Args<'a>,
}

impl<'a> Command<'a> {
    /// What the arguments call; see [`resolve`].
    #[inline]
    pub fn of(args: Args<'a>) -> Result<Command<'a>, Error> {
        Ok(Command { spec: resolve(&args)?, args })
    }
}

/// A command with a buffer of its own, for who runs it later: a transaction, a task, a blocked client.
#[derive(Clone, Debug)]
pub struct OwnedCommand {
    pub spec: &'static Spec,
    pub args: OwnedArgs,
}

impl OwnedCommand {
    #[inline]
    pub fn get(&self) -> Command<'_> {
        Command { spec: self.spec, args: self.args.args() }
    }
}

impl From<Command<'_>> for OwnedCommand {
    fn from(command: Command<'_>) -> Self {
        OwnedCommand { spec: command.spec, args: command.args.into() }
    }
}
