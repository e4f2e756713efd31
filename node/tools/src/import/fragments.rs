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

    /// Forgets the keys, because another target may have keys of its own with these names. It may
    /// also be the same one after a restart, so the user must know of them.
    pub fn forget(&mut self) {
        for (database, key) in std::mem::take(&mut self.keys) {
            note(format!(
                "Warning: the key {} of database {database} was partly copied, and the target may \
                 have restarted since. If the source has deleted that key, delete it on the target",
                quoted(&key)
            ));
        }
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
