//! Function libraries as loaded into a Lua interpreter.
//!
//! Each worker loads its own copy of the stateless libraries. A stateful library, whose local
//! variables can change between calls, must exist once and must never run twice for one call. It is
//! therefore loaded into one more interpreter ([`StatefulLibraries`]), which the
//! [exclusive](ringfort_store::Exclusive) unit borrows.
//!
//! A library with local tables is stateless until a call has written to one, which is checked at
//! the end of each call. If that call has used a worker's copy, it is rolled back and repeated in
//! the shared interpreter, whose tables are still as they were loaded. So a call that could not be
//! rolled back uses that interpreter from the start.

use std::sync::{Arc, Mutex};

use ahash::HashMap;
use ringfort_resp::Protocol;
use ringfort_resp::args::Args;
use ringfort_script::{
    Host, HostCallStatus, IdleInterpreter, Interpreter, LibraryState, LogLevel, Reference,
    TickAction,
};
use ringfort_server::facts::Fact;
use ringfort_server::{lock, reported_version};

use super::error::SourceError;
use super::libraries::{FunctionInfo, Functions, Library, library_of};

/// The libraries in one interpreter. Each is loaded when one of its functions is first called.
#[derive(Default)]
pub struct LoadedLibraries {
    /// Their functions, by lowercase name.
    functions: HashMap<String, LoadedFunction>,
    /// The version of the node's libraries when deleted ones were last dropped from `functions`.
    swept_version: u64,
}

/// The local tables of a library in one interpreter.
pub struct LibraryTables {
    reference: Reference,
    library: Arc<Library>,
}

impl LibraryTables {
    /// Returns whether the library is stateful after a call in `interpreter`.
    pub fn check(&self, interpreter: &Interpreter) -> bool {
        if !self.library.is_stateful() && interpreter.have_tables_changed(&self.reference) {
            self.library.note_written();
        }
        self.library.is_stateful()
    }
}

pub struct LoadedFunction {
    pub reference: Reference,
    /// `None` if its library has none.
    pub tables: Option<Arc<LibraryTables>>,
    library: Arc<Library>,
    /// The last version of the node's libraries that is known to contain `library`.
    version: u64,
}

impl LoadedFunction {
    fn forget(self, interpreter: &mut Interpreter) {
        interpreter.forget(self.reference);
        if let Some(tables) = self.tables.and_then(Arc::into_inner) {
            interpreter.forget(tables.reference);
        }
    }
}

impl LoadedLibraries {
    /// Returns the function `name` of `all`, whose version is `version`, after loading its library
    /// into `interpreter` if necessary. An unchanged library keeps its state.
    pub fn function(
        &mut self,
        interpreter: &mut Interpreter,
        version: u64,
        all: &Functions,
        name: &str,
    ) -> Option<&LoadedFunction> {
        self.drop_deleted_if_due(interpreter, version, all);
        let key = name.to_ascii_lowercase();
        match self.functions.get_mut(&key) {
            Some(loaded) if loaded.version == version || all.contains(&loaded.library) => {
                loaded.version = version;
            }
            _ => self.load_library(interpreter, all.library_with(&key)?, version)?,
        }
        self.functions.get(&key)
    }

    fn load_library(
        &mut self,
        interpreter: &mut Interpreter,
        library: &Arc<Library>,
        version: u64,
    ) -> Option<()> {
        // A failure is unexpected, because the library has loaded successfully before.
        let (_, code) = ringfort_script::read_library(&library.source).ok()?;
        let functions = load(interpreter, code, LibraryLoadHost::again())
            .inspect_err(|text| {
                ringfort_server::warning!("Library {} cannot be loaded: {text}", library.name)
            })
            .ok()?;
        let mut tables = None;
        // The library may have become stateful just after the caller chose this worker's copy. So
        // its tables are tracked whether or not it is stateful by now.
        if library.has_tables {
            match interpreter.analyse_state(functions.iter().map(|(_, function)| function)) {
                LibraryState::Tables(reference) => {
                    tables =
                        Some(Arc::new(LibraryTables { reference, library: Arc::clone(library) }))
                }
                // Loading has no input, so it gives the same result each time.
                LibraryState::None | LibraryState::Variables => return None,
            }
        }
        for (info, reference) in functions {
            let function = LoadedFunction {
                reference,
                tables: tables.clone(),
                library: Arc::clone(library),
                version,
            };
            if let Some(replaced) = self.functions.insert(info.key(), function) {
                replaced.forget(interpreter);
            }
        }
        Some(())
    }

    /// Frees the functions of deleted and replaced libraries. That visits all functions, so with
    /// many of them it waits for a proportional number of changes, or for most to be gone.
    fn drop_deleted_if_due(
        &mut self,
        interpreter: &mut Interpreter,
        version: u64,
        all: &Functions,
    ) {
        const FUNCTIONS_PER_CHANGE: usize = 64;
        let changes = version.abs_diff(self.swept_version);
        let loaded = self.functions.len();
        let is_due =
            changes as usize * FUNCTIONS_PER_CHANGE >= loaded || 2 * all.function_count() < loaded;
        if changes > 0 && is_due {
            self.swept_version = version;
            for (_, deleted) in
                self.functions.extract_if(|_, function| !all.contains(&function.library))
            {
                deleted.forget(interpreter);
            }
        }
    }
}

/// The node's stateful libraries with their interpreter. Empty until one is called, and while a
/// worker has borrowed them.
#[derive(Default)]
pub struct StatefulLibraries(Mutex<Option<(IdleInterpreter, LoadedLibraries)>>);

impl StatefulLibraries {
    /// Takes the interpreter and its libraries. The caller must stay exclusive until it has
    /// given them back.
    pub fn take(&self) -> (Interpreter, LoadedLibraries) {
        match lock(&self.0).take() {
            Some((idle, libraries)) => (idle.into_interpreter(), libraries),
            None => (Interpreter::new(reported_version::text()), LoadedLibraries::default()),
        }
    }

    pub fn give_back(&self, interpreter: Interpreter, libraries: LoadedLibraries) {
        *lock(&self.0) = Some((interpreter.into_idle(), libraries));
    }

    /// Frees the interpreter if it is not in use and `all` has none of its libraries.
    pub fn free_if_unused(&self, all: &Fact<Functions>) {
        let is_unused = |(_, loaded): &mut (IdleInterpreter, LoadedLibraries)| {
            // Read under the mutex, or a library that was loaded just now would seem deleted.
            let all = all.current();
            !loaded.functions.values().any(|function| all.contains(&function.library))
        };
        let unused = lock(&self.0).take_if(is_unused);
        // Freeing it takes long, and must not hold the mutex.
        drop(unused);
    }

    /// Returns the interpreter's memory, or 0 while it is in use.
    pub fn memory_bytes(&self) -> usize {
        lock(&self.0).as_ref().map_or(0, |(idle, _)| idle.used_bytes())
    }
}

/// Validates a function library by running its code in a fresh interpreter. `is_new` means that it
/// has never been loaded and might not terminate, so a timeout applies.
pub fn check_library(source: &[u8], is_new: bool) -> Result<Library, SourceError> {
    check_library_in(&mut Interpreter::new(reported_version::text()), source, is_new)
}

/// Like [`check_library`], in an existing interpreter, which does not keep the library.
pub(super) fn check_library_in(
    interpreter: &mut Interpreter,
    source: &[u8],
    is_new: bool,
) -> Result<Library, SourceError> {
    let (name, code) = ringfort_script::read_library(source).map_err(SourceError::Invalid)?;
    let loading =
        if is_new { LibraryLoadHost::of_new() } else { LibraryLoadHost::without_timeout() };
    let functions = load(interpreter, code, loading)?;
    let state = interpreter.analyse_state(functions.iter().map(|(_, function)| function));
    let (infos, references): (_, Vec<_>) = functions.into_iter().unzip();
    references.into_iter().for_each(|function| interpreter.forget(function));
    let library = library_of(name, source, infos, &state);
    if let LibraryState::Tables(reference) = state {
        interpreter.forget(reference);
    }
    library
}

/// Runs a library's code and returns the functions that it registers.
fn load(
    machine: &mut Interpreter,
    code: &[u8],
    mut loading: LibraryLoadHost,
) -> Result<Vec<(FunctionInfo, Reference)>, SourceError> {
    let registered = machine.load_library(code, &mut loading).map_err(SourceError::Invalid)?;
    let split = |one: ringfort_script::RegisteredFunction| {
        let info = FunctionInfo { name: one.name, description: one.description, flags: one.flags };
        (info, one.function)
    };
    Ok(registered.into_iter().map(split).collect())
}

/// The environment in which the Lua code of a function library runs while it is loaded. It allows
/// no Redis commands, and may impose a timeout.
struct LibraryLoadHost {
    until_us: Option<u64>,
    /// Whether `redis.log` works. A library is loaded several times, but must log only once.
    logs: bool,
}

impl LibraryLoadHost {
    fn of_new() -> LibraryLoadHost {
        const TIME_US: u64 = 500_000;
        LibraryLoadHost {
            until_us: Some(ringfort_net::clock::monotonic_us() + TIME_US),
            logs: true,
        }
    }

    /// Creates the environment for loading a function library without a timeout, for a library that
    /// has loaded before and so terminates. Failing it would stop startup or replication.
    fn without_timeout() -> LibraryLoadHost {
        LibraryLoadHost { until_us: None, logs: true }
    }

    /// Creates the environment for loading a library that [`check_library`] has accepted.
    fn again() -> LibraryLoadHost {
        LibraryLoadHost { until_us: None, logs: false }
    }
}

impl Host for LibraryLoadHost {
    fn call(&mut self, _: &Args, _: Protocol, _: &mut Vec<u8>) -> HostCallStatus {
        unreachable!("a library cannot call commands while it is being loaded")
    }

    fn take_reply(&mut self, _: &mut Vec<u8>) {}

    fn tick(&mut self) -> TickAction {
        match self.until_us.is_some_and(|until_us| ringfort_net::clock::monotonic_us() > until_us) {
            true => TickAction::End("FUNCTION LOAD timeout".to_owned()),
            false => TickAction::Continue,
        }
    }

    fn set_targets(&mut self, _: u8) {}

    fn allows(&self, _: &Args) -> Option<bool> {
        None
    }

    fn log(&mut self, level: LogLevel, text: &str) {
        if self.logs {
            super::log(level, text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scripts::libraries::LibraryPolicy;

    /// Regression: a call after FUNCTION LOAD must not take time for each of the other libraries.
    #[test]
    fn libraries_are_loaded_when_called_and_dropped_when_deleted() {
        let mut interpreter = Interpreter::new(reported_version::text());
        let mut loaded = LoadedLibraries::default();
        let with = |all: &Functions, library: &str, function: &str, policy| {
            let source = format!(
                "#!lua name={library}\nredis.register_function('{function}', function() end)"
            );
            all.with(vec![check_library(source.as_bytes(), false).unwrap()], policy).unwrap()
        };
        let mut call = |version, all: &Functions, name| {
            let is_found = loaded.function(&mut interpreter, version, all, name).is_some();
            let mut libraries: Vec<_> =
                loaded.functions.values().map(|function| function.library.name.clone()).collect();
            libraries.sort();
            (is_found, libraries.join(" "))
        };
        let first = with(&Functions::default(), "a", "f", LibraryPolicy::Append);
        let second = with(&first, "b", "g", LibraryPolicy::Append);
        let third = with(&second, "c", "f", LibraryPolicy::Flush);
        assert_eq!(call(2, &second, "F"), (true, "a".to_owned()));
        assert_eq!(call(2, &second, "g"), (true, "a b".to_owned()));
        assert_eq!(call(3, &third, "g"), (false, String::new()));
        assert_eq!(call(3, &third, "f"), (true, "c".to_owned()));
    }

    /// Regression: stored libraries must load without a timeout, so that a node on a busy machine
    /// can load its own files.
    #[test]
    fn load_timeout_applies_only_to_new_libraries() {
        let code = b"for number = 1, 1e6 do end
            redis.register_function('f', function() end)";
        let load = |loading| load(&mut Interpreter::new(reported_version::text()), code, loading);
        assert!(
            load(LibraryLoadHost { until_us: Some(0), logs: false })
                .unwrap_err()
                .to_string()
                .contains("FUNCTION LOAD timeout")
        );
        assert_eq!(load(LibraryLoadHost::without_timeout()).unwrap().len(), 1);
    }
}
