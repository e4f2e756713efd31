//! Tracks the keys of which the target has only some parts.
//!
//! If the source deletes such a key while the import is interrupted, no scan finds it again, and the
//! fragment would stay. So the state file lists a key before its first part is written, and the next
//! scan begins by deleting the listed keys.

use std::collections::BTreeSet;
use std::path::PathBuf;

use ringfort_client::terminal::quoted;

use super::copier::{Key, by_database};
use super::state::State;
use crate::deployment::{Batch, Deployment};
use crate::error::Result;
use crate::progress::note;
use crate::target;

#[derive(Default)]
pub struct Fragments {
    keys: BTreeSet<Key>,
    /// The file that is updated whenever `keys` change, if any.
    state_file: Option<PathBuf>,
}

impl Fragments {
    pub fn new(keys: BTreeSet<Key>, state_file: Option<PathBuf>) -> Fragments {
        Fragments { keys, state_file }
    }

    pub fn keys(&self) -> &BTreeSet<Key> {
        &self.keys
    }

    /// Forgets the keys, because another target may have keys of its own with these names.
    pub fn forget(&mut self) {
        warn_of_abandoned(&self.keys);
        self.keys.clear();
    }

    /// Replaces the list with `keys`, which are in the source's `database`.
    pub fn record<'a>(
        &mut self,
        database: u32,
        keys: impl Iterator<Item = &'a [u8]>,
    ) -> Result<()> {
        let Some(path) = &self.state_file else { return Ok(()) };
        let keys: BTreeSet<Key> = keys.map(|key| (database, key.to_vec())).collect();
        if keys != self.keys {
            State::save_fragments(path, &keys)?;
            self.keys = keys;
        }
        Ok(())
    }

    /// Deletes the fragments. The scan that follows copies those keys that the source still has.
    pub fn delete(&mut self, target: &mut Deployment) -> Result<()> {
        for (database, keys) in by_database(self.keys.iter().cloned().collect()) {
            let mut writes = Batch::new(target.endpoint().database.unwrap_or(database));
            for key in &keys {
                writes.push(key, &[b"UNLINK", key]);
            }
            for (key, reply) in keys.iter().zip(target.run(writes)?) {
                target::check_written(key, &reply)?;
            }
        }
        self.keys.clear();
        Ok(())
    }
}

/// Names fragments that the import leaves alone because it does not recognize the target. That may
/// be the same one after a restart, and still have them.
pub fn warn_of_abandoned(fragments: &BTreeSet<Key>) {
    for (database, key) in fragments {
        note(format!(
            "Warning: the key {} of database {database} was partly copied, and may still be on the \
             target. If the source has deleted that key, delete it there too",
            quoted(key)
        ));
    }
}
