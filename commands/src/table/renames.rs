//! The `rename-command` directive, which renames or disables commands for clients and scripts.
//!
//! A renamed call is translated back to the original name before any other processing. ACL rules,
//! replicas, persistence files and a proxy's backends therefore see only the original names.

use ringfort_resp::args::{Args, OwnedArgs};

use super::rows::{self, COUNT};
use super::{Command, ProcessRole, Spec, lookup};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Renames {
    /// Indexed by command ID: whether `rename-command` has disabled the command's original name.
    hidden: [bool; COUNT],
    /// Each name given by `rename-command`, in lower case, with the command's original name.
    names: Vec<(Vec<u8>, &'static str)>,
}

/// The result of applying `rename-command` to a command call: it is unaffected, its name is
/// disabled, or it is translated back to the original name.
pub enum RenameOutcome {
    /// The command call is not affected by any `rename-command` directive.
    Itself,
    Nothing,
    /// The call uses a name given by `rename-command`. These are its arguments with the original
    /// name restored.
    Other(OwnedArgs),
}

impl RenameOutcome {
    /// Returns the command to run for the client's arguments `given`, after `rename-command` and
    /// without checking the arity. Returns `None` if it is disabled, or unknown in the process role
    /// `audience`.
    #[inline]
    pub fn command<'a>(&'a self, audience: ProcessRole, given: Args<'a>) -> Option<Command<'a>> {
        let args = match self {
            RenameOutcome::Itself => given,
            RenameOutcome::Nothing => return None,
            RenameOutcome::Other(args) => args.args(),
        };
        Some(Command { spec: lookup::find(audience, &args)?, args })
    }
}

impl Default for Renames {
    fn default() -> Renames {
        Renames { hidden: [false; COUNT], names: Vec::new() }
    }
}

impl Renames {
    /// Renames the command currently named `from` to `to`, or disables it if `to` is empty. Fails
    /// if `from` is unknown or `to` is already in use. A Redis command that is not implemented
    /// (MODULE) is accepted and ignored.
    pub fn rename(&mut self, from: &[u8], to: &[u8]) -> Result<(), &'static str> {
        let (from, to) = (from.to_ascii_lowercase(), to.to_ascii_lowercase());
        let Some(spec) = self.called(&from) else {
            return if rows::is_missing(&from) {
                Ok(())
            } else {
                Err("No such command in rename-command")
            };
        };
        self.names.retain(|(name, _)| *name != from);
        std::iter::once(spec).chain(spec.subcommands()).for_each(|it| self.hidden[it.id()] = true);
        if self.called(&to).is_some() {
            return Err("Target command name already exists");
        }
        if !to.is_empty() {
            self.names.push((to, spec.name));
        }
        Ok(())
    }

    /// Returns whether `spec` was renamed or disabled, so that its original name no longer refers
    /// to it.
    #[inline]
    pub fn hides(&self, spec: &Spec) -> bool {
        self.hidden[spec.id()]
    }

    pub fn resolve_rename(&self, args: &Args) -> RenameOutcome {
        let given = args.at(0);
        if let Some((_, name)) =
            self.names.iter().find(|(name, _)| name.eq_ignore_ascii_case(given))
        {
            let name = name.to_ascii_uppercase();
            return RenameOutcome::Other(OwnedArgs::new(
                std::iter::once(name.as_bytes()).chain(args.from(1).iter()),
            ));
        }
        match lookup(given).or_else(|| rows::named(given)) {
            Some(spec) if self.hides(spec) => RenameOutcome::Nothing,
            _ => RenameOutcome::Itself,
        }
    }

    fn called(&self, name: &[u8]) -> Option<&'static Spec> {
        match self.names.iter().find(|(known, _)| known == name) {
            Some((_, own)) => rows::named(own.as_bytes()),
            None => rows::named(name).filter(|spec| !self.hides(spec) && !name.contains(&b'|')),
        }
    }
}
