//! One core's Lua interpreter, and the scripts and functions that it has compiled, each when it first runs on this core.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use ringfort_core::error::Error;
use ringfort_core::resp::Protocol;
use ringfort_script::{Called, Host, LogLevel, Machine, Reference, Tick};
use ringfort_server::REDIS_VERSION;

use super::cache::{Digest, Source};
use super::libraries::{FunctionInfo, Functions, Library, library_of};

#[derive(Default)]
pub struct Scripts {
    /// `None` while a script owns it, and until the first script is compiled.
    machine: Option<Machine>,
    has_machine: bool,
    scripts: HashMap<Digest, (Arc<Source>, Reference)>,
    /// Length of the texts of all compiled scripts.
    text_bytes: usize,
    /// By name in lower case.
    functions: HashMap<String, (FunctionInfo, Reference)>,
    loaded: Vec<Arc<Library>>,
    /// The version of the node's list of libraries that `loaded` reflects.
    version: Option<u64>,
    /// Functions to be freed when the interpreter is back.
    gone: Vec<Reference>,
    /// DEBUG SET-DISABLE-DENY-SCRIPTS.
    pub may_debug: bool,
}

/// The most text that stays compiled. Its code takes up to some ten times as much of the memory that running scripts need too.
const TEXT_BYTES_MAX: usize = 32 << 20;

impl Scripts {
    /// Hands the interpreter to a script. Panics if another script has it.
    pub fn take_machine(&mut self) -> Machine {
        self.machine.take().expect("whoever begins a script has compiled it")
    }

    pub fn give_back(&mut self, mut machine: Machine) {
        self.gone.drain(..).for_each(|function| machine.forget(function));
        self.machine = Some(machine);
    }

    /// Whether a script has the interpreter.
    fn is_taken(&self) -> bool {
        self.machine.is_none() && self.has_machine
    }

    fn machine(&mut self) -> &mut Machine {
        assert!(!self.is_taken(), "one script at a time");
        self.has_machine = true;
        self.machine.get_or_insert_with(|| Machine::new(REDIS_VERSION))
    }

    fn forget_function(&mut self, function: Reference) {
        match &mut self.machine {
            Some(machine) => machine.forget(function),
            None => self.gone.push(function),
        }
    }

    pub fn memory_bytes(&self) -> usize {
        self.machine.as_ref().map_or(0, Machine::used_bytes)
    }

    pub fn script(&self, digest: &Digest) -> Option<&(Arc<Source>, Reference)> {
        self.scripts.get(digest)
    }

    pub fn compile(&mut self, digest: Digest, source: Arc<Source>) -> Result<(), Error> {
        if self.scripts.contains_key(&digest) {
            return Ok(());
        }
        if self.text_bytes + source.text.len() > TEXT_BYTES_MAX {
            // Scripts that are called again are compiled again.
            self.forget_all();
        }
        let function = self.machine().compile(source.code()).map_err(not_compiled)?;
        self.text_bytes += source.text.len();
        self.scripts.insert(digest, (source, function));
        Ok(())
    }

    /// Frees a script that the node's cache has evicted.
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

    /// A function of the node's libraries, which are loaded here if they are not yet.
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

    /// The same, of those that are loaded.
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
            match load(self.machine(), &library.source, Loading::for_as_long_as_it_takes()) {
                Ok(functions) => {
                    let named = |(info, function): (FunctionInfo, Reference)| {
                        (info.key(), (info, function))
                    };
                    self.functions.extend(functions.into_iter().map(named));
                }
                // It loaded once, on one core.
                Err(text) => crate::warning!("Library {} cannot be loaded: {text}", library.name),
            }
            self.loaded.push(Arc::clone(library));
        }
    }
}

/// Why a script cannot be compiled, if it cannot.
pub fn check_script(source: &Source) -> Result<(), Error> {
    Machine::new(REDIS_VERSION).compile(source.code()).map(drop).map_err(not_compiled)
}

fn not_compiled(text: String) -> Error {
    Error::text(format!("ERR Error compiling script (new function): {text}"))
}

/// A library, if its code is one. `is_new`: it was never loaded anywhere, and may have no end.
pub fn check_library(source: &[u8], is_new: bool) -> Result<Library, String> {
    let (name, _) = ringfort_script::read_library(source)?;
    let loading = if is_new { Loading::of_new() } else { Loading::for_as_long_as_it_takes() };
    let functions = load(&mut Machine::new(REDIS_VERSION), source, loading)?;
    library_of(name, source, functions.into_iter().map(|(info, _)| info).collect())
}

/// What the code of a library registers.
fn load(
    machine: &mut Machine,
    source: &[u8],
    mut loading: Loading,
) -> Result<Vec<(FunctionInfo, Reference)>, String> {
    let (_, code) = ringfort_script::read_library(source)?;
    let registered = machine.load_library(code, &mut loading)?;
    let split = |one: ringfort_script::Registered| {
        let (name, description, flags) = (one.name, one.description, one.flags);
        (FunctionInfo { name, description, flags }, one.function)
    };
    Ok(registered.into_iter().map(split).collect())
}

/// The host of a library that is being loaded: it calls no commands.
struct Loading {
    until_us: Option<u64>,
}

impl Loading {
    fn of_new() -> Loading {
        const TIME_US: u64 = 500_000;
        Loading { until_us: Some(ringfort_net::clock::monotonic_us() + TIME_US) }
    }

    /// It was loaded before, so it has an end; and without it a node does not start, or cannot follow its primary.
    fn for_as_long_as_it_takes() -> Loading {
        Loading { until_us: None }
    }
}

impl Host for Loading {
    fn call(
        &mut self,
        _: &ringfort_core::resp::args::Args,
        _: Protocol,
        _: &mut Vec<u8>,
    ) -> Called {
        unreachable!("a library has no such function while it is loaded")
    }

    fn take_reply(&mut self, _: &mut Vec<u8>) {}

    fn tick(&mut self) -> Tick {
        match self.until_us.is_some_and(|until_us| ringfort_net::clock::monotonic_us() > until_us) {
            true => Tick::End("FUNCTION LOAD timeout".to_owned()),
            false => Tick::GoOn,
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

    /// What was compiled of them was taken from what every later script could have.
    #[test]
    fn large_scripts_leave_room_for_others() {
        let mut scripts = Scripts::default();
        let mut compile = |number: u8, bytes: usize| {
            let text = format!("return '{}'", "x".repeat(bytes));
            let source = Source::new(text.as_bytes()).unwrap();
            scripts.compile([number; 20], Arc::new(source)).expect("a program");
            (scripts.scripts.len(), scripts.memory_bytes())
        };
        let mut most_bytes = 0;
        for number in 0..10 {
            most_bytes = compile(number, TEXT_BYTES_MAX / 2).1.max(most_bytes);
        }
        assert!(most_bytes < 5 * TEXT_BYTES_MAX, "{most_bytes}");
        assert_eq!(compile(10, 1).0, 2);
    }

    /// On a busy machine a node could not load its own file.
    #[test]
    fn only_new_libraries_have_to_hurry() {
        let source = b"#!lua name=slow
            for number = 1, 1e6 do end
            redis.register_function('f', function() end)";
        let load = |loading| load(&mut Machine::new(REDIS_VERSION), source, loading);
        assert!(load(Loading { until_us: Some(0) }).unwrap_err().contains("FUNCTION LOAD timeout"));
        assert_eq!(load(Loading::for_as_long_as_it_takes()).unwrap().len(), 1);
    }
}
