//! The latest changes that coordinators have made, with which one that has missed them catches up
//! without the whole catalog.

use std::collections::VecDeque;
use std::sync::Arc;

use ringfort_resp::error::Error;
use ringfort_resp::{Reply, Value};

use super::{Catalog, Origin, Stamp};

const CHANGES_MAX: usize = 64;
const BYTES_MAX: usize = 256 << 10;

/// A command that has been run on all shards.
#[derive(Debug, PartialEq, Eq)]
pub struct SharedChange {
    command: Vec<Vec<u8>>,
    /// See [`Catalog::share_last_change`].
    seed: u64,
}

/// Oldest first, each with the stamp of the catalog before it.
#[derive(Clone, Default)]
pub(super) struct RecentChanges(VecDeque<(Stamp, Arc<SharedChange>)>);

impl SharedChange {
    /// The size of the command, to which the time of [`Catalog::replay`] is proportional.
    pub fn bytes(&self) -> usize {
        self.command.iter().map(|word| size_of::<Vec<u8>>() + word.len()).sum()
    }

    pub(super) fn write(&self, reply: &mut Reply) {
        reply.array(1 + self.command.len());
        reply.int(self.seed as i64);
        for word in &self.command {
            reply.bulk(word);
        }
    }

    pub(super) fn parse(value: &Value) -> Option<SharedChange> {
        let [Value::Integer(seed), words @ ..] = value.members() else { return None };
        let command = words.iter().map(|word| Some(word.bytes()?.to_vec()));
        Some(SharedChange { command: command.collect::<Option<_>>()?, seed: *seed as u64 })
    }
}

impl Catalog {
    /// Remembers that `command` and `seed` have made this catalog of the one with the stamp `before`.
    pub fn remember_change(&mut self, before: Stamp, command: &[&[u8]], seed: u64) {
        let command = command.iter().map(|word| word.to_vec()).collect();
        let changes = &mut self.recent.0;
        changes.push_back((before, Arc::new(SharedChange { command, seed })));
        let mut bytes: usize = changes.iter().map(|(_, change)| change.bytes()).sum();
        while (changes.len() > CHANGES_MAX || bytes > BYTES_MAX)
            && let Some((_, oldest)) = changes.pop_front()
        {
            bytes -= oldest.bytes();
        }
    }

    /// Returns the remembered changes from the catalog with `stamp` on.
    pub fn changes_since(&self, stamp: Stamp) -> Vec<Arc<SharedChange>> {
        let since = self.recent.0.iter().skip_while(|(before, _)| *before != stamp);
        since.map(|(_, change)| Arc::clone(change)).collect()
    }

    /// Makes these changes. Only the resulting stamp shows whether they were all that were missing.
    pub fn replay(&mut self, changes: &[Arc<SharedChange>]) -> Result<(), Error> {
        for change in changes {
            let command: Vec<_> = change.command.iter().map(Vec::as_slice).collect();
            self.change(&command, &Origin::Trusted)?;
            self.share_last_change(change.seed);
        }
        Ok(())
    }
}
