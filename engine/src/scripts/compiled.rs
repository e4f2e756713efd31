//! One worker's Lua interpreters, with the scripts and functions that each has compiled on their
//! first use. A worker has more than one only while long scripts are suspended.

use std::sync::Arc;

use ahash::HashMap;
use ringfort_resp::error::Error;
use ringfort_script::{Interpreter, Reference, ScriptInvocation};
use ringfort_server::facts::{FactReader, Version};
use ringfort_server::reported_version;

use super::cache::{Digest, Source};
use super::error::SourceError;
use super::hints::Hints;
use super::libraries::{Functions, Library};
use super::loaded::{LibraryTables, LoadedLibraries, check_library_in};
use crate::node::Node;
use crate::worker::Worker;

/// Each suspended script keeps an interpreter. Once a worker has this many, a new script waits for
/// them.
const SUSPENDED_MAX: usize = 4;

/// One worker's Lua interpreters, and its view of the node's function libraries.
#[derive(Default)]
pub struct Scripts {
    all: Vec<Compiled>,
    pub(super) functions: FactReader<Functions>,
    pub(crate) hints: Hints,
    /// Set by DEBUG SET-DISABLE-DENY-SCRIPTS: scripts may call DEBUG and CLIENT LIST.
    pub may_debug: bool,
}

impl Scripts {
    /// Returns the index of an interpreter that no script is using.
    #[inline]
    pub(super) fn free_index(&mut self) -> usize {
        self.all.iter().position(|compiled| !compiled.is_taken()).unwrap_or_else(|| {
            self.all.push(Compiled::default());
            self.all.len() - 1
        })
    }

    #[inline]
    pub(super) fn at(&mut self, index: usize) -> &mut Compiled {
        &mut self.all[index]
    }

    /// Returns the source of a script that interpreter `index` has compiled.
    #[inline]
    pub(super) fn source(&self, index: usize, digest: &Digest) -> Option<&Source> {
        self.all[index].script(digest).map(|script| &*script.source)
    }

    #[inline]
    pub(super) fn is_full(&self) -> bool {
        self.all.len() >= SUSPENDED_MAX
            && self.all.iter().filter(|compiled| compiled.is_taken()).count() >= SUSPENDED_MAX
    }

    #[inline]
    pub fn memory_bytes(&self) -> usize {
        match &self.all[..] {
            [] => 0,
            [only] => only.bytes,
            all => all.iter().map(|compiled| compiled.bytes).sum(),
        }
    }

    /// Frees this worker's compiled copies of a script that the node's script cache has evicted.
    pub fn forget(&mut self, digest: &Digest) {
        self.all.iter_mut().for_each(|compiled| compiled.forget(digest));
    }

    pub fn forget_all(&mut self) {
        self.all.iter_mut().for_each(Compiled::forget_all);
    }

    pub(crate) fn collect_if_idle(&mut self) {
        for compiled in &mut self.all {
            if let Some(machine) = &mut compiled.machine {
                machine.collect_if_idle();
                compiled.bytes = machine.used_bytes();
            }
        }
    }

    /// Frees an interpreter that was added for a concurrent script.
    pub(crate) fn trim(&mut self) {
        if self.all.len() > 1 {
            self.all.pop_if(|compiled| !compiled.is_taken());
        }
    }
}

/// One interpreter, with the scripts and libraries that it has compiled.
#[derive(Default)]
pub(super) struct Compiled {
    /// The interpreter's size when it last ran.
    pub(super) bytes: usize,
    /// The Lua interpreter. `None` while a running script owns it, and until the first
    /// script is compiled.
    machine: Option<Interpreter>,
    has_machine: bool,
    scripts: HashMap<Digest, CompiledScript>,
    /// The total source size in bytes of the Lua scripts that this worker has compiled.
    text_bytes: usize,
    /// The stateless function libraries.
    libraries: LoadedLibraries,
    /// Compiled Lua functions to free once the running script returns the interpreter.
    gone: Vec<Reference>,
}

pub(super) struct CompiledScript {
    source: Arc<Source>,
    pub function: Reference,
}

/// The maximum total source size of the scripts that one worker keeps compiled. Beyond it, all are
/// dropped and recompiled on demand. Compiled code takes up to about ten times as much, out of the
/// memory that running scripts also need.
const TEXT_BYTES_MAX: usize = 32 << 20;

impl Compiled {
    /// Takes the Lua interpreter for a script that starts running. Panics if another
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
        self.machine.get_or_insert_with(|| Interpreter::new(reported_version::text()))
    }

    fn forget_function(&mut self, function: Reference) {
        match &mut self.machine {
            Some(machine) => machine.forget(function),
            None => self.gone.push(function),
        }
    }

    pub fn script(&self, digest: &Digest) -> Option<&CompiledScript> {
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
        self.scripts.insert(digest, CompiledScript { source, function });
        Ok(())
    }

    fn forget(&mut self, digest: &Digest) {
        if let Some(CompiledScript { source, function }) = self.scripts.remove(digest) {
            self.text_bytes -= source.text.len();
            self.forget_function(function);
        }
    }

    pub fn forget_all(&mut self) {
        self.text_bytes = 0;
        for (_, CompiledScript { function, .. }) in std::mem::take(&mut self.scripts) {
            self.forget_function(function);
        }
    }

    /// Prepares the call of a stateless function of `all`, and takes the interpreter for it. Also
    /// returns the library's tables. Returns `None` if the function's library could not be loaded,
    /// for example for lack of memory.
    pub fn begin_function(
        &mut self,
        name: &str,
        all: &Version<Functions>,
        call: ScriptInvocation,
    ) -> Option<(Interpreter, Option<Arc<LibraryTables>>)> {
        self.machine();
        let machine = self.machine.as_mut().expect("created above");
        let function = self.libraries.function(machine, all.number, all, name)?;
        machine.begin(&function.reference, call);
        let tables = function.tables.clone();
        Some((self.take_machine(), tables))
    }
}

impl<N: Node> Worker<N> {
    /// Checks that a script compiles, and returns the compile error if not.
    pub fn check_script(&mut self, source: &Source) -> Result<(), Error> {
        self.with_any_machine(|machine| {
            machine.compile(source.code()).map(|function| machine.forget(function))
        })
        .map_err(not_compiled)
    }

    /// Validates a function library that a client has sent, by running its code with a timeout.
    pub fn check_new_library(&mut self, source: &[u8]) -> Result<Library, SourceError> {
        self.with_any_machine(|machine| check_library_in(machine, source, true))
    }

    /// Calls `work` with an interpreter that no script is using.
    fn with_any_machine<T>(&mut self, work: impl FnOnce(&mut Interpreter) -> T) -> T {
        let index = self.scripts_mut().free_index();
        let compiled = self.scripts_mut().at(index);
        let machine = compiled.machine();
        let result = work(machine);
        machine.collect_garbage_if_grown();
        compiled.bytes = machine.used_bytes();
        result
    }
}

fn not_compiled(text: String) -> Error {
    Error::text(format!("ERR Error compiling script (new function): {text}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: compiled scripts must be dropped once their total source size exceeds the limit,
    /// so that they do not use up the memory of later scripts.
    #[test]
    fn compiled_scripts_are_dropped_at_the_size_limit() {
        let mut scripts = Compiled::default();
        let mut compile = |number: u8, bytes: usize| {
            let text = format!("return '{}'", "x".repeat(bytes));
            let source = Source::new(text.as_bytes()).unwrap();
            scripts.compile([number; 20], Arc::new(source)).expect("valid Lua");
            (scripts.scripts.len(), scripts.machine().used_bytes())
        };
        let mut most_bytes = 0;
        for number in 0..10 {
            let (_, used_bytes) = compile(number, TEXT_BYTES_MAX / 2);
            most_bytes = used_bytes.max(most_bytes);
        }
        assert!(most_bytes < 5 * TEXT_BYTES_MAX, "{most_bytes}");
        let (compiled_scripts, _) = compile(10, 1);
        assert_eq!(compiled_scripts, 2);
    }
}
