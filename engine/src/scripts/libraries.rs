//! The node's function libraries (FUNCTION LOAD): a single list that all workers read.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use ahash::{HashSet, HashSetExt};
use ringfort_script::{FunctionFlags, LibraryState, is_name};
use ringfort_store::rdb::{opcode, string};
use rpds::RedBlackTreeMapSync;

use super::error::SourceError;

/// All function libraries of the node. Versions share their unchanged parts, so a change stays
/// cheap however many libraries exist.
#[derive(Clone, Debug, Default)]
pub struct Functions {
    /// The libraries, by name.
    pub libraries: RedBlackTreeMapSync<String, Arc<Library>>,
    /// Each function's library and its index there, by lowercase name ([`FunctionInfo::key`]).
    by_name: RedBlackTreeMapSync<String, (Arc<Library>, usize)>,
}

#[derive(Debug)]
pub struct Library {
    pub name: String,
    pub source: Box<[u8]>,
    pub functions: Vec<FunctionInfo>,
    /// See [`super::loaded`].
    pub has_tables: bool,
    is_stateful: AtomicBool,
}

impl Library {
    /// Whether its local variables may have changed since it was loaded.
    pub fn is_stateful(&self) -> bool {
        self.is_stateful.load(Relaxed)
    }

    /// Records a write to one of its tables. Call it before the function's keys are unlocked.
    pub fn note_written(&self) {
        self.is_stateful.store(true, Relaxed);
    }
}

#[derive(Clone, Debug)]
pub struct FunctionInfo {
    pub name: String,
    pub description: Option<String>,
    pub flags: FunctionFlags,
}

impl FunctionInfo {
    /// Returns the lowercase name, because function lookups are case-insensitive.
    pub fn key(&self) -> String {
        self.name.to_ascii_lowercase()
    }
}

/// How to combine new libraries with the existing ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LibraryPolicy {
    /// When function libraries are added, an existing one with the same name is an error.
    Append,
    Replace,
    /// All existing function libraries are removed before the new ones are added.
    Flush,
}

/// Builds a library from the functions that its code registered. Fails if there are none, or if a
/// name is invalid or repeated.
pub fn library_of(
    name: String,
    source: &[u8],
    functions: Vec<FunctionInfo>,
    state: &LibraryState,
) -> Result<Library, SourceError> {
    let mut names = HashSet::with_capacity(functions.len());
    for function in &functions {
        if !is_name(&function.name) {
            return Err(SourceError::FunctionName);
        }
        if !names.insert(&function.name) {
            return Err(SourceError::RepeatedFunction);
        }
    }
    if functions.is_empty() {
        return Err(SourceError::NoFunctions);
    }
    let has_tables = matches!(state, LibraryState::Tables(_));
    let is_stateful = AtomicBool::new(*state == LibraryState::Variables);
    Ok(Library { name, source: source.into(), functions, has_tables, is_stateful })
}

impl Functions {
    /// Returns a copy with the libraries in `added` merged in according to `policy`. Fails on a
    /// name conflict.
    pub fn with(
        &self,
        added: Vec<Library>,
        policy: LibraryPolicy,
    ) -> Result<Functions, SourceError> {
        let mut all =
            if policy == LibraryPolicy::Flush { Functions::default() } else { self.clone() };
        // Overwriting an entry copies far fewer nodes than removing it first, so the functions of
        // replaced libraries are removed last, and only if they are still there.
        let mut replaced = BTreeMap::new();
        for old in added.iter().filter_map(|library| all.libraries.get(&library.name)) {
            if policy == LibraryPolicy::Append {
                return Err(SourceError::RestoredLibraryExists(old.name.clone()));
            }
            replaced.insert(Arc::as_ptr(old), Arc::clone(old));
        }
        let is_replaced = |library: &Arc<Library>| replaced.contains_key(&Arc::as_ptr(library));
        for library in added {
            let is_taken = |function: &&FunctionInfo| {
                all.library_with(&function.key()).is_some_and(|owner| !is_replaced(owner))
            };
            if let Some(known) = library.functions.iter().find(is_taken) {
                return Err(SourceError::FunctionExists(known.name.clone()));
            }
            let library = Arc::new(library);
            for (index, function) in library.functions.iter().enumerate() {
                all.by_name.insert_mut(function.key(), (Arc::clone(&library), index));
            }
            all.libraries.insert_mut(library.name.clone(), library);
        }
        for key in replaced.values().flat_map(|old| &old.functions).map(FunctionInfo::key) {
            if all.library_with(&key).is_some_and(is_replaced) {
                all.by_name.remove_mut(&key);
            }
        }
        Ok(all)
    }

    /// Removes a library and its functions. Returns false if there is no such library.
    pub fn remove(&mut self, name: &str) -> bool {
        let Some(library) = self.libraries.get(name) else { return false };
        for function in &library.functions {
            self.by_name.remove_mut(&function.key());
        }
        self.libraries.remove_mut(name)
    }

    /// Whether `library` itself is in the list, and not a replacement with the same name.
    pub fn contains(&self, library: &Arc<Library>) -> bool {
        self.libraries.get(&library.name).is_some_and(|own| Arc::ptr_eq(own, library))
    }

    /// Looks up a function by its name in any case, and returns it with its library.
    pub fn find(&self, name: &[u8]) -> Option<(&FunctionInfo, &Library)> {
        let key = String::from_utf8_lossy(name).to_ascii_lowercase();
        self.by_name.get(&key).map(|(library, index)| (&library.functions[*index], &**library))
    }

    /// Returns the library of the function whose lowercase name is `key`.
    pub fn library_with(&self, key: &str) -> Option<&Arc<Library>> {
        self.by_name.get(key).map(|(library, _)| library)
    }

    /// Fails if a library with this name exists and `policy` does not allow replacing it.
    pub fn check_name(&self, name: &str, policy: LibraryPolicy) -> Result<(), SourceError> {
        match policy == LibraryPolicy::Append && self.libraries.contains_key(name) {
            true => Err(SourceError::LibraryExists(name.to_owned())),
            false => Ok(()),
        }
    }

    pub fn source_bytes(&self) -> usize {
        self.libraries.values().map(|library| library.source.len()).sum()
    }

    pub fn function_count(&self) -> usize {
        self.by_name.size()
    }

    /// Appends all libraries to `out` in RDB format. Writes nothing if `rdb_version` does not
    /// support functions.
    pub fn write_rdb(&self, out: &mut Vec<u8>, rdb_version: u16) {
        /// The first RDB version that supports functions.
        const SINCE: u16 = 10;
        if rdb_version >= SINCE {
            for library in self.libraries.values() {
                out.push(opcode::FUNCTION);
                string::write(out, &library.source, false);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn library(name: &str, functions: &[&str]) -> Result<Library, SourceError> {
        let info = |name: &&str| FunctionInfo {
            name: name.to_string(),
            description: None,
            flags: FunctionFlags::default(),
        };
        library_of(name.to_owned(), b"", functions.iter().map(info).collect(), &LibraryState::None)
    }

    #[test]
    fn library_and_function_names_must_be_unique() {
        let own = |name, functions: &[&str]| vec![library(name, functions).unwrap()];
        let all = Functions::default().with(own("a", &["f", "g"]), LibraryPolicy::Append).unwrap();
        let error = |library, policy| all.with(library, policy).unwrap_err().to_string();
        assert_eq!(error(own("a", &["h"]), LibraryPolicy::Append), "Library a already exists");
        assert_eq!(error(own("b", &["F"]), LibraryPolicy::Replace), "Function F already exists");
        assert_eq!(all.with(own("a", &["f"]), LibraryPolicy::Replace).unwrap().function_count(), 1);
        assert_eq!(all.with(own("b", &["f"]), LibraryPolicy::Flush).unwrap().libraries.size(), 1);
        assert!(library("a", &["f", "f"]).is_err() && library("a", &["f-"]).is_err());
        assert_eq!(library("a", &[]).unwrap_err().to_string(), "No functions registered");
    }

    #[test]
    fn replaced_libraries_may_exchange_and_drop_functions() {
        let both = |a, b| vec![library("a", a).unwrap(), library("b", b).unwrap()];
        let all = Functions::default().with(both(&["f", "g"], &["h"]), LibraryPolicy::Append);
        let all = all.unwrap().with(both(&["H"], &["f"]), LibraryPolicy::Replace).unwrap();
        let owners = ["f", "g", "h"].map(|key| all.library_with(key).map(|owner| &owner.name[..]));
        assert_eq!(owners, [Some("b"), None, Some("a")]);
        assert!(all.with(both(&["f"], &["f"]), LibraryPolicy::Replace).is_err());
    }

    /// Regression: checking a function library for duplicate function names must not take quadratic
    /// time.
    #[test]
    fn library_with_many_functions_loads_quickly() {
        let names: Vec<String> = (0..200_000).map(|number| format!("f{number}")).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let all = Functions::default();
        let all = all.with(vec![library("a", &names).unwrap()], LibraryPolicy::Append).unwrap();
        let other = library("b", &["g", "F199999"]).unwrap();
        let error = all.with(vec![other], LibraryPolicy::Append).unwrap_err().to_string();
        assert_eq!(error, "Function F199999 already exists");
    }
}
