//! `rename-command`: commands that clients and scripts call by other names, or cannot call.
//!
//! A call gets the table's name back before anything else looks at it. So rules of users, replicas, files and the nodes behind a
//! proxy see those names alone.

use super::rows::{self, COUNT};
use super::{Audience, Command, Spec, lookup};
use crate::resp::args::{Args, OwnedArgs};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Renames {
    /// By id: the table's name does not lead to it.
    hidden: [bool; COUNT],
    /// In lower case, each with the table's.
    names: Vec<(Vec<u8>, &'static str)>,
}

/// What the first argument of a call means.
pub enum Meant {
    /// What it does without any renaming.
    Itself,
    Nothing,
    /// This call.
    Other(OwnedArgs),
}

impl Meant {
    /// The command that `given` calls, whatever the number of its arguments.
    #[inline]
    pub fn command<'a>(&'a self, audience: Audience, given: Args<'a>) -> Option<Command<'a>> {
        let args = match self {
            Meant::Itself => given,
            Meant::Nothing => return None,
            Meant::Other(args) => args.args(),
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
    /// The command that is called `from` by now is called `to`; if that is empty, not at all. Error: why not.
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

    /// Whether a call for which the table has found this means something else.
    #[inline]
    pub fn hides(&self, spec: &Spec) -> bool {
        self.hidden[spec.id()]
    }

    pub fn meant_by(&self, args: &Args) -> Meant {
        let given = args.at(0);
        if let Some((_, name)) =
            self.names.iter().find(|(name, _)| name.eq_ignore_ascii_case(given))
        {
            let name = name.to_ascii_uppercase();
            return Meant::Other(OwnedArgs::new(
                std::iter::once(name.as_bytes()).chain(args.from(1).iter()),
            ));
        }
        match lookup(given).or_else(|| rows::named(given)) {
            Some(spec) if self.hides(spec) => Meant::Nothing,
            _ => Meant::Itself,
        }
    }

    fn called(&self, name: &[u8]) -> Option<&'static Spec> {
        match self.names.iter().find(|(known, _)| known == name) {
            Some((_, own)) => rows::named(own.as_bytes()),
            None => rows::named(name).filter(|spec| !self.hides(spec) && !name.contains(&b'|')),
        }
    }
}
