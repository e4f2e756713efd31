//! What commands do to keys, a family of commands a file.
//!
//! A handler takes its arguments, changes keys through `crate::keyspace::keys::Keys`, writes one reply, and hands over
//! its effect. Which handler a command has is in `crate::command_table::rows`.

#[cfg(test)]
mod access_clock_tests;
pub mod bitfield;
pub mod bitop;
pub mod bits;
pub mod blocking;
pub mod context;
pub mod counters;
pub mod dry_run;
pub mod dump;
pub mod expire;
pub mod geo;
pub mod hashes;
pub mod hyperloglogs;
pub mod keys;
pub mod lcs;
pub mod lists;
mod multi_pop;
#[cfg(test)]
mod newer_option_tests;
pub mod object;
pub mod set_algebra;
pub mod sets;
#[cfg(test)]
mod size_limit_tests;
pub mod sort;
pub mod sorted_sets;
pub mod streams;
mod string_options;
pub mod string_ranges;
pub mod strings;

use crate::command_table::{Command, Flags, OwnedCommand, WaitsFor};
use crate::keyspace::keys::Keys;
use crate::store::Key;

impl Command<'_> {
    /// Whether it may wait for its keys, called like this.
    #[inline]
    pub fn waits_for_keys(&self) -> bool {
        match self.spec.waits_for {
            WaitsFor::Nothing => false,
            WaitsFor::List | WaitsFor::ListToMove | WaitsFor::SortedSet => true,
            WaitsFor::Entries | WaitsFor::EntriesForGroup => self.has_block(),
        }
    }

    fn has_block(&self) -> bool {
        (1..self.args.len()).any(|at| self.args.is(at, "block"))
    }

    /// Whether the command of a blocked client would now reply, by a look at `key` alone. Changes nothing.
    pub fn is_ready(&self, keys: &mut Keys, key: &Key) -> bool {
        match self.spec.waits_for {
            WaitsFor::Nothing => false,
            WaitsFor::List | WaitsFor::ListToMove => lists::is_ready(self, keys, key),
            WaitsFor::SortedSet => sorted_sets::pop::is_ready(keys, key),
            WaitsFor::Entries | WaitsFor::EntriesForGroup => {
                streams::read::is_ready(self, keys, key)
            }
        }
    }

    /// The command as it blocks: arguments that refer to the present are replaced by what they mean now (`$` of XREAD).
    pub fn settled(&self, keys: &mut Keys) -> OwnedCommand {
        match self.spec.waits_for {
            WaitsFor::Entries => {
                let args = streams::read::resolve_last_ids(keys, &self.args);
                OwnedCommand { spec: self.spec, args }
            }
            _ => OwnedCommand::from(*self),
        }
    }

    /// Whether it may read keys that are not among its arguments: those that patterns of SORT name.
    #[inline]
    pub fn has_keys_beside_args(&self) -> bool {
        self.spec.flags.has(Flags::PATTERN_KEYS) && sort::has_patterns(&self.args)
    }
}

#[cfg(test)]
mod any_core;
#[cfg(test)]
pub mod replay;
#[cfg(test)]
pub mod testing;
