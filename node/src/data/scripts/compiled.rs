//! One worker's Lua interpreter, with the scripts and functions it has compiled on their first use.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use ringfort_core::error::Error;
use ringfort_core::resp::Protocol;
use ringfort_script::{Host, HostCallStatus, Interpreter, LogLevel, Reference, TickAction};
use ringfort_server::REDIS_VERSION;

use super::cache::{Digest, Source};
use super::libraries::{FunctionInfo, Functions, Library, library_of};

#[derive(Default)]
pub struct Scripts {
    /// The worker's Lua interpreter. `None` while a running script owns it, and until the first
    /// script is compiled.
    machine: Option<Interpreter>,
    has_machine: bool,
    scripts: HashMap<Digest, (Arc<Source>, Reference)>,
    /// The total source size in bytes of the Lua scripts that this worker has compiled.
    text_bytes: usize,
    /// The library functions (for FCALL) loaded in this worker's Lua interpreter, by lowercase
    /// name.
    functions: HashMap<String, (FunctionInfo, Reference)>,
    loaded: Vec<Arc<Library>>,
    /// The version of the node's list of function libraries that this worker has compiled
    /// (`loaded`), if any.
    version: Option<u64>,
    /// Compiled Lua functions to free once the running script returns the interpreter.
    gone: Vec<Reference>,
    /// Set by DEBUG SET-DISABLE-DENY-SCRIPTS: scripts may call DEBUG and CLIENT LIST.
    pub may_debug: bool,
}

/// The maximum total source size of the scripts that one worker keeps compiled. Beyond it, all are
/// dropped and recompiled on demand. Compiled code takes up to about ten times as much, out of the
/// memory that running scripts also need.
const TEXT_BYTES_MAX: usize = 32 << 20;

impl Scripts {
    /// Takes the worker's Lua interpreter for a script that starts running. Panics if another
    /// script has it.
    pub fn take_machine(&mut self) -> Interpreter {
        self.machine
            .take()
            .expect("a script is compiled before it starts, and only one runs at a time")
    }

    pub fn give_back(&mut self, mut machine: Interpreter) {
        self.gone.drain(..).for_each(|function| machine.forget(function));
        self.machine = Some(machine);
    }

    /// Returns whether a running script has the worker's Lua interpreter.
    fn is_taken(&self) -> bool {
        self.machine.is_none() && self.has_machine
    }

    fn machine(&mut self) -> &mut Interpreter {
        assert!(!self.is_taken(), "only one script can use the interpreter at a time");
        self.has_machine = true;
        self.machine.get_or_insert_with(|| Interpreter::new(REDIS_VERSION))
    }

    fn forget_function(&mut self, function: Reference) {
        match &mut self.machine {
            Some(machine) => machine.forget(function),
            None => self.gone.push(function),
        }
    }

    pub fn memory_bytes(&self) -> usize {
        self.machine.as_ref().map_or(0, Interpreter::used_bytes)
    }

    pub fn script(&self, digest: &Digest) -> Option<&(Arc<Source>, Reference)> {
        self.scripts.get(digest)
    }

    pub fn compile(&mut self, digest: Digest, source: Arc<Source>) -> Result<(), Error> {
        if self.scripts.contains_key(&digest) {
            return Ok(());
        }
        if self.text_bytes + source.text.len() > TEXT_BYTES_MAX {
            // Scripts are recompiled when they are next called.
            self.forget_all();
        }
        let function = self.machine().compile(source.code()).map_err(not_compiled)?;
        self.text_bytes += source.text.len();
        self.scripts.insert(digest, (source, function));
        Ok(())
    }

    /// Frees this worker's compiled copy of a script that the node's script cache has evicted.
    pub fn forget(&mut self, digest: &Digest) {
        if let Some((source, function)) = self.scripts.remove(digest) {
            self.text_bytes -= source.text.len();
            self.forget_function(function);
        }
    }

    pub fn forget_all(&mut self) {
        self.text_bytes = 0;
        for (_, (_, function)) in std::mem::take(&mut self.scripts) {
            self.forget_function(function);
        }
    }

    /// Looks up a function by name. First reloads the libraries from `all` if their version
    /// `number` has changed.
    pub fn function(
        &mut self,
        name: &str,
        number: u64,
        all: &Functions,
    ) -> Option<&(FunctionInfo, Reference)> {
        if self.version != Some(number) {
            self.take_libraries(all);
            self.version = Some(number);
        }
        self.function_here(name)
    }

    /// Looks up a function among the libraries already loaded on this worker.
    pub fn function_here(&self, name: &str) -> Option<&(FunctionInfo, Reference)> {
        self.functions.get(&name.to_ascii_lowercase())
    }

    fn take_libraries(&mut self, all: &Functions) {
        let stays = |library: &Arc<Library>| {
            all.libraries.get(&library.name).is_some_and(|other| Arc::ptr_eq(library, other))
        };
        let (kept, gone): (Vec<_>, Vec<_>) = self.loaded.drain(..).partition(stays);
        for function in gone.iter().flat_map(|library| &library.functions) {
            if let Some((_, function)) = self.functions.remove(&function.key()) {
                self.forget_function(function);
            }
        }
        let known: HashSet<_> = kept.iter().map(Arc::as_ptr).collect();
        self.loaded = kept;
        for library in all.libraries.values() {
            if known.contains(&Arc::as_ptr(library)) {
                continue;
            }
            match load(self.machine(), &library.source, LibraryLoadHost::without_timeout()) {
                Ok(functions) => {
                    let named = |(info, function): (FunctionInfo, Reference)| {
                        (info.key(), (info, function))
                    };
                    self.functions.extend(functions.into_iter().map(named));
                }
                // This is unexpected, because the library has loaded successfully before.
                Err(text) => crate::warning!("Library {} cannot be loaded: {text}", library.name),
            }
            self.loaded.push(Arc::clone(library));
        }
    }
}

/// Checks in a fresh interpreter that a script compiles, and returns the compile error if not.
pub fn check_script(source: &Source) -> Result<(), Error> {
    Interpreter::new(REDIS_VERSION).compile(source.code()).map(drop).map_err(not_compiled)
}

fn not_compiled(text: String) -> Error {
    Error::text(format!("ERR Error compiling script (new function): {text}"))
}

/// Validates a function library by running its code in a fresh interpreter. `is_new` means that it
/// has never been loaded and might not terminate, so a timeout applies.
pub fn check_library(source: &[u8], is_new: bool) -> Result<Library, String> {
    let (name, _) = ringfort_script::read_library(source)?;
    let loading =
        if is_new { LibraryLoadHost::of_new() } else { LibraryLoadHost::without_timeout() };
    let functions = load(&mut Interpreter::new(REDIS_VERSION), source, loading)?;
    library_of(name, source, functions.into_iter().map(|(info, _)| info).collect())
}

/// Runs a library's code and returns the functions that it registers.
fn load(
    machine: &mut Interpreter,
    source: &[u8],
    mut loading: LibraryLoadHost,
) -> Result<Vec<(FunctionInfo, Reference)>, String> {
    let (_, code) = ringfort_script::read_library(source)?;
    let registered = machine.load_library(code, &mut loading)?;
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
}

impl LibraryLoadHost {
    fn of_new() -> LibraryLoadHost {
        const TIME_US: u64 = 500_000;
        LibraryLoadHost { until_us: Some(ringfort_net::clock::monotonic_us() + TIME_US) }
    }

    /// Creates the environment for loading a function library without a timeout, for a library that
    /// has loaded before and so terminates. Failing it would stop startup or replication.
    fn without_timeout() -> LibraryLoadHost {
        LibraryLoadHost { until_us: None }
    }
}

impl Host for LibraryLoadHost {
    fn call(
        &mut self,
        _: &ringfort_core::resp::args::Args,
        _: Protocol,
        _: &mut Vec<u8>,
    ) -> HostCallStatus {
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

    fn allows(&self, _: &ringfort_core::resp::args::Args) -> Option<bool> {
        None
    }

    fn log(&mut self, level: LogLevel, text: &str) {
        super::host::log(level, text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: compiled scripts must be dropped once their total source size exceeds the limit,
    /// so that they do not use up the memory of later scripts.
    #[test]
    fn compiled_scripts_are_dropped_at_the_size_limit() {
        let mut scripts = Scripts::default();
        let mut compile = |number: u8, bytes: usize| {
            let text = format!("return '{}'", "x".repeat(bytes));
            let source = Source::new(text.as_bytes()).unwrap();
            scripts.compile([number; 20], Arc::new(source)).expect("valid Lua");
            (scripts.scripts.len(), scripts.memory_bytes())
        };
        let mut most_bytes = 0;
        for number in 0..10 {
            most_bytes = compile(number, TEXT_BYTES_MAX / 2).1.max(most_bytes);
        }
        assert!(most_bytes < 5 * TEXT_BYTES_MAX, "{most_bytes}");
        assert_eq!(compile(10, 1).0, 2);
    }

    /// Regression: stored libraries must load without a timeout, so that a node on a busy machine
    /// can load its own files.
    #[test]
    fn load_timeout_applies_only_to_new_libraries() {
        let source = b"#!lua name=slow
            for number = 1, 1e6 do end
            redis.register_function('f', function() end)";
        let load = |loading| load(&mut Interpreter::new(REDIS_VERSION), source, loading);
        assert!(
            load(LibraryLoadHost { until_us: Some(0) })
                .unwrap_err()
                .contains("FUNCTION LOAD timeout")
        );
        assert_eq!(load(LibraryLoadHost::without_timeout()).unwrap().len(), 1);
    }
}
