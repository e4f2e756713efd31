//! The file from which an interrupted import resumes.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::Path;

use ringfort_client::Endpoint;
use serde::{Deserialize, Serialize};

use super::copier::Key;
use super::identity::DataSet;
use super::scan::Scan;
use crate::error::{Error, Result};

#[derive(Default, Serialize, Deserialize)]
pub struct State {
    source: String,
    target: String,
    /// The unfinished scan. The target has all keys before its position, except the `failed` ones.
    pub scan: Option<Scan>,
    pub failed: BTreeSet<Key>,
    /// The processes and slots for which that holds.
    pub layout: String,
    /// The target's count of evicted keys when the scan began.
    pub evictions: u64,
    /// Whether a run had `--merge`, so that the target may have keys of its own.
    pub is_merged: bool,
    /// The function libraries that the target had at first. Only `--mirror` deletes them.
    pub own_libraries: BTreeSet<String>,
    /// The same for its search indexes, aliases and dictionaries.
    #[serde(default)]
    pub own_definitions: BTreeSet<String>,
    /// The data sets that were copied from and to. The files of earlier releases lack them.
    pub source_data: Option<DataSet>,
    pub target_data: Option<DataSet>,
    /// The keys of which the target may have only some parts.
    #[serde(default)]
    pub fragments: BTreeSet<Key>,
}

fn name_of(endpoint: &Endpoint) -> String {
    format!(
        "{}{}",
        endpoint.address,
        endpoint.database.map(|it| format!("/{it}")).unwrap_or_default()
    )
}

impl State {
    pub fn new(source: &Endpoint, target: &Endpoint) -> State {
        State { source: name_of(source), target: name_of(target), ..State::default() }
    }

    pub fn is_from(&self, source: &DataSet) -> bool {
        self.recognizes(self.source_data.as_ref(), source)
    }

    pub fn is_to(&self, target: &DataSet) -> bool {
        self.recognizes(self.target_data.as_ref(), target)
    }

    /// Returns the target's count of flushes when the scan began, which ends the layout.
    pub fn target_flushes(&self) -> Option<u64> {
        self.layout.lines().last()?.parse().ok()
    }

    fn recognizes(&self, saved: Option<&DataSet>, current: &DataSet) -> bool {
        match saved {
            Some(saved) => current.continues(saved),
            // The layout has the run IDs of all primaries.
            None => current.is_named_in(&self.layout),
        }
    }

    /// Returns the state of an earlier run of the same import, if there is one.
    pub fn load(path: &Path, source: &Endpoint, target: &Endpoint) -> Result<Option<State>> {
        let bytes = match std::fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            bytes => bytes.map_err(|error| Error::of_file(path, &error))?,
        };
        let unusable = |reason| {
            Error::new(format!(
                "{} {reason}; delete it, or choose another file with --state",
                path.display()
            ))
        };
        let state: State = serde_json::from_slice(&bytes)
            .map_err(|_| unusable("is not the state of an import".to_owned()))?;
        if (&state.source, &state.target) != (&name_of(source), &name_of(target)) {
            return Err(unusable(format!(
                "belongs to the import from {} to {}",
                state.source, state.target
            )));
        }
        Ok(Some(state))
    }

    /// Changes only the fragments in the file, whose scan must stay before the batch in progress.
    pub fn save_fragments(path: &Path, fragments: &BTreeSet<Key>) -> Result<()> {
        let read = || -> io::Result<State> { Ok(serde_json::from_slice(&std::fs::read(path)?)?) };
        let mut state = read().map_err(|error| Error::of_file(path, &error))?;
        state.fragments.clone_from(fragments);
        state.save(path)
    }

    pub fn save(&self, path: &Path) -> Result<()> {
        let save = || {
            let directory =
                path.parent().filter(|it| *it != Path::new("")).unwrap_or(Path::new("."));
            let mut file = tempfile::NamedTempFile::new_in(directory)?;
            file.write_all(&serde_json::to_vec(self)?)?;
            file.as_file().sync_data()?;
            file.persist(path).map(drop).map_err(io::Error::from)
        };
        save().map_err(|error| {
            Error::of_file(path, &error).and("Choose a writable file with --state")
        })
    }
}
