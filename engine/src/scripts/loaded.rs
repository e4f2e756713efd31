//! Function libraries as loaded into a Lua interpreter.
//!
//! Each worker loads its own copy of the stateless libraries. A stateful library, whose local
//! variables can change between calls, must exist once and must never run twice for one call. It is
//! therefore loaded into one more interpreter ([`StatefulLibraries`]), which a worker borrows while
//! it has locked all stripes.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex};

use ringfort_core::resp::Protocol;
use ringfort_core::resp::args::Args;
use ringfort_script::{
    Host, HostCallStatus, IdleInterpreter, Interpreter, LogLevel, Reference, TickAction,
};
use ringfort_server::facts::Fact;
use ringfort_server::{REDIS_VERSION, lock};

use super::error::SourceError;
use super::libraries::{FunctionInfo, Functions, Library, library_of};

/// The libraries in one interpreter.
#[derive(Default)]
pub struct LoadedLibraries {
    /// Their functions, by lowercase name.
    functions: HashMap<String, (FunctionInfo, Reference)>,
    libraries: Vec<Arc<Library>>,
    /// The version of the node's list of libraries that these match, if any.
    version: Option<u64>,
}

impl LoadedLibraries {
    pub fn function(&self, name: &str) -> Option<&(FunctionInfo, Reference)> {
        self.functions.get(&name.to_ascii_lowercase())
    }

    /// Makes `interpreter` hold those libraries of `all`, whose version is `version`, that are
    /// stateful or stateless as `is_stateful` says. Unchanged libraries keep their state.
    pub fn update(
        &mut self,
        interpreter: &mut Interpreter,
        version: u64,
        all: &Functions,
        is_stateful: bool,
    ) {
        if self.version.replace(version) == Some(version) {
            return;
        }
        let (kept, gone): (Vec<_>, Vec<_>) =
            self.libraries.drain(..).partition(|it| all.contains(it));
        for function in gone.iter().flat_map(|library| &library.functions) {
            if let Some((_, function)) = self.functions.remove(&function.key()) {
                interpreter.forget(function);
            }
        }
        let known: HashSet<_> = kept.iter().map(Arc::as_ptr).collect();
        self.libraries = kept;
        for library in all.libraries.values() {
            if library.is_stateful != is_stateful || known.contains(&Arc::as_ptr(library)) {
                continue;
            }
            match load(interpreter, &library.source, LibraryLoadHost::again()) {
                Ok(functions) => {
                    self.functions.extend(functions.into_iter().map(|it| (it.0.key(), it)));
                }
                // This is unexpected, because the library has loaded successfully before.
                Err(text) => {
                    ringfort_server::warning!("Library {} cannot be loaded: {text}", library.name)
                }
            }
            self.libraries.push(Arc::clone(library));
        }
    }
}

/// The node's stateful libraries with their interpreter. Empty until one is called, and while a
/// worker has borrowed them.
#[derive(Default)]
pub struct StatefulLibraries(Mutex<Option<(IdleInterpreter, LoadedLibraries)>>);

impl StatefulLibraries {
    /// Takes the interpreter and its libraries. The caller must keep all stripes locked until it
    /// has given them back. Also returns the interpreter's size at that last return, or 0 if it is
    /// new.
    pub fn take(&self) -> (Interpreter, LoadedLibraries, usize) {
        let Some((idle, libraries)) = lock(&self.0).take() else {
            return (Interpreter::new(REDIS_VERSION), LoadedLibraries::default(), 0);
        };
        let interpreter = idle.into_interpreter();
        let bytes = interpreter.used_bytes();
        (interpreter, libraries, bytes)
    }

    pub fn give_back(&self, interpreter: Interpreter, libraries: LoadedLibraries) {
        *lock(&self.0) = Some((interpreter.into_idle(), libraries));
    }

    /// Frees the interpreter if it is not in use and `all` has none of its libraries. Returns the
    /// bytes that it had.
    pub fn free_if_unused(&self, all: &Fact<Functions>) -> usize {
        let is_unused = |(_, loaded): &mut (IdleInterpreter, LoadedLibraries)| {
            // Read under the mutex, or a library that was loaded just now would seem deleted.
            let all = all.current();
            !loaded.libraries.iter().any(|library| all.contains(library))
        };
        let unused = lock(&self.0).take_if(is_unused);
        unused.map_or(0, |(idle, _)| idle.used_bytes())
    }

    /// Returns the interpreter's memory, or 0 while it is in use.
    pub fn memory_bytes(&self) -> usize {
        lock(&self.0).as_ref().map_or(0, |(idle, _)| idle.used_bytes())
    }
}

/// Validates a function library by running its code in a fresh interpreter. `is_new` means that it
/// has never been loaded and might not terminate, so a timeout applies.
pub fn check_library(source: &[u8], is_new: bool) -> Result<Library, SourceError> {
    check_library_in(&mut Interpreter::new(REDIS_VERSION), source, is_new)
}

/// Like [`check_library`], in an existing interpreter, which does not keep the library.
pub(super) fn check_library_in(
    interpreter: &mut Interpreter,
    source: &[u8],
    is_new: bool,
) -> Result<Library, SourceError> {
    let (name, _) = ringfort_script::read_library(source).map_err(SourceError::Invalid)?;
    let loading =
        if is_new { LibraryLoadHost::of_new() } else { LibraryLoadHost::without_timeout() };
    let functions = load(interpreter, source, loading)?;
    let is_stateful = interpreter.may_keep_state(functions.iter().map(|(_, function)| function));
    let (infos, references): (_, Vec<_>) = functions.into_iter().unzip();
    references.into_iter().for_each(|function| interpreter.forget(function));
    library_of(name, source, infos, is_stateful)
}

/// Runs a library's code and returns the functions that it registers.
fn load(
    machine: &mut Interpreter,
    source: &[u8],
    mut loading: LibraryLoadHost,
) -> Result<Vec<(FunctionInfo, Reference)>, SourceError> {
    let (_, code) = ringfort_script::read_library(source).map_err(SourceError::Invalid)?;
    let registered = machine.load_library(code, &mut loading).map_err(SourceError::Invalid)?;
    let split = |one: ringfort_script::RegisteredFunction| {
        let (name, description, flags) = (one.name, one.description, one.flags);
        (FunctionInfo { name, description, flags }, one.function)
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
            false => TickAction::GoOn,
        }
    }

    fn set_replicated(&mut self, _: bool) {}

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

    /// Regression: stored libraries must load without a timeout, so that a node on a busy machine
    /// can load its own files.
    #[test]
    fn load_timeout_applies_only_to_new_libraries() {
        let source = b"#!lua name=slow
            for number = 1, 1e6 do end
            redis.register_function('f', function() end)";
        let load = |loading| load(&mut Interpreter::new(REDIS_VERSION), source, loading);
        assert!(
            load(LibraryLoadHost { until_us: Some(0), logs: false })
                .unwrap_err()
                .to_string()
                .contains("FUNCTION LOAD timeout")
        );
        assert_eq!(load(LibraryLoadHost::without_timeout()).unwrap().len(), 1);
    }
}
