//! A worker's Lua interpreter: compiles scripts, loads function libraries and runs one script at a
//! time.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;

use ringfort_resp::args::Args;
use ringfort_resp::text::number::hex;
use ringfort_resp::{Protocol, Reply};

use crate::Host;
use crate::api::{self, RegisteredFunction};
use crate::context::{ScriptContext, pulse};
use crate::coroutine::ScriptCoroutine;
use crate::libraries;
use crate::libraries::json::shared::{CjsonChanges, CjsonSettings};
use crate::lua::{LuaError, LuaState, LuaType, Reference, Results, Stack};
use crate::reply;
use crate::sandbox::Sandbox;
use crate::state_analysis::{self, LibraryState, LoadedTables};

/// The memory limit in bytes of a worker's Lua interpreter, which all its scripts share.
const MEMORY_BYTES_MAX: usize = 1 << 30;

/// The number of Lua instructions between two calls of [`Host::tick`]. That many instructions take
/// on the order of ten microseconds.
const HOOK_INSTRUCTIONS: i32 = 10_000;

/// The growth of an interpreter's memory after which its garbage is collected between scripts. Within
/// this range it is three times the memory that was kept, which Lua's own collector rarely reaches.
const GROWTH_BYTES_MIN: usize = 2 << 20;
const GROWTH_BYTES_MAX: usize = 32 << 20;

/// After this many calls of [`Interpreter::collect_if_idle`] without a script, garbage is collected.
const IDLE_ROUNDS: u8 = 10;
/// Each cycle also halves Lua's table of strings, if that is sparse.
const IDLE_CYCLES: u8 = 4;

pub struct Interpreter {
    state: Rc<RefCell<LuaState>>,
    inside: Rc<ScriptContext>,
    sandbox: Sandbox,
    error_handler: Reference,
    outcome: Rc<RefCell<ScriptOutcome>>,
    /// The baseline for deciding when to collect garbage between scripts: the lowest memory use of
    /// the Lua state, in bytes, since the last such collection.
    kept_bytes: usize,
    /// Counts the idle rounds up to [`IDLE_ROUNDS`], and then the collector's cycles.
    idle_count: u8,
    /// The copies of each library's tables, by the number of the reference that keeps those alive.
    loaded_tables: BTreeMap<i32, LoadedTables>,
}

/// An interpreter that runs no script, and can therefore move to another thread.
pub struct IdleInterpreter(Interpreter);

// SAFETY: an interpreter's `Rc`s are cloned only into its own Lua state and into the coroutine of a
// running script. `into_idle` checks that there is no such coroutine, so all clones move together.
// Neither Lua nor this crate has thread-local state.
unsafe impl Send for IdleInterpreter {}

impl IdleInterpreter {
    pub fn into_interpreter(self) -> Interpreter {
        self.0
    }

    pub fn used_bytes(&self) -> usize {
        self.0.used_bytes()
    }
}

/// The result of a script.
#[derive(Debug, Default)]
pub struct ScriptOutcome {
    pub reply: Vec<u8>,
    /// Whether the script's reply is an error from a command that it called, which the error
    /// statistics have already counted.
    pub is_counted: bool,
    /// Whether the script's reply exceeded the size limit and was truncated.
    pub is_cut: bool,
    /// For the scripts that start later.
    pub cjson_changes: CjsonChanges,
}

/// Identifies a script or function in error messages.
#[derive(Clone, Debug)]
pub enum ScriptName {
    /// A script, identified by its SHA-1 digest.
    Script([u8; 20]),
    Function(String),
}

impl fmt::Display for ScriptName {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        match self {
            ScriptName::Script(digest) => formatter.write_str(&hex(digest)),
            ScriptName::Function(name) => formatter.write_str(name),
        }
    }
}

/// The parameters of one script or function call.
pub struct ScriptInvocation<'a> {
    /// Identifies the script or function to call. Also selects how keys and arguments are passed:
    /// as parameters to a function, or as the globals `KEYS` and `ARGV` to a script.
    pub name: ScriptName,
    pub keys: Args<'a>,
    pub args: Args<'a>,
    /// The calling client's RESP version.
    pub protocol: Protocol,
    pub reply_bytes_max: usize,
    /// Seeds `math.random`, if this is the interpreter's first call.
    pub random_seed: u64,
    /// As earlier scripts have left them.
    pub cjson_settings: CjsonSettings,
}

impl Interpreter {
    pub fn new(redis_version: &'static str) -> Interpreter {
        let inside = Rc::new(ScriptContext {
            stage: Rc::new(ScriptCoroutine::default()),
            redis_version,
            protocol: Protocol::Resp2.into(),
            talk: Default::default(),
            registered: RefCell::new(None),
            used_bytes: Cell::new(0),
        });
        let mut state = LuaState::new(MEMORY_BYTES_MAX, pulse, Rc::clone(&inside) as Rc<_>);
        let mut stack = state.stack();
        let sandbox = Sandbox::new(&mut stack, api::push, api::push_for_loading);
        stack.push_referred(&sandbox.globals);
        stack.set_globals();
        stack.push_function(describe_error);
        let error_handler = stack.refer();
        state.watch(HOOK_INSTRUCTIONS);
        let state = Rc::new(RefCell::new(state));
        Interpreter {
            state,
            inside,
            sandbox,
            error_handler,
            outcome: Rc::default(),
            kept_bytes: 0,
            idle_count: 0,
            loaded_tables: BTreeMap::new(),
        }
    }

    /// Prepares the interpreter for moving to another thread. Panics if a script is suspended.
    pub fn into_idle(self) -> IdleInterpreter {
        assert!(!self.inside.stage.is_pending(), "a suspended script stays on its thread");
        IdleInterpreter(self)
    }

    /// Returns the state that the `functions` of a newly loaded library can keep between calls. The
    /// analysis is conservative. The caller must release the reference in the result.
    pub fn analyse_state<'a>(
        &mut self,
        functions: impl IntoIterator<Item = &'a Reference>,
    ) -> LibraryState {
        let (state, tables) =
            state_analysis::analyse(&mut self.state.borrow_mut().stack(), functions);
        if let LibraryState::Tables(reference) = &state {
            self.loaded_tables.insert(reference.number(), tables);
        }
        state
    }

    /// Returns whether a function has written to the `tables` of its library since their analysis.
    pub fn have_tables_changed(&self, tables: &Reference) -> bool {
        self.loaded_tables[&tables.number()].have_changed()
    }

    /// Returns the bytes used by the interpreter. While a script is suspended, this is the value at
    /// its last yield.
    pub fn used_bytes(&self) -> usize {
        match self.state.try_borrow() {
            Ok(state) => state.used_bytes(),
            Err(_) => self.inside.used_bytes.get(),
        }
    }

    /// Compiles a script. Returns the compiler's message on error.
    pub fn compile(&mut self, code: &[u8]) -> Result<Reference, String> {
        let mut state = self.state.borrow_mut();
        let mut stack = state.stack();
        stack.set_top(0);
        let function = match stack.load(code, c"@user_script") {
            Ok(()) => Ok(stack.refer()),
            Err(_) => Err(text_on_top(&stack)),
        };
        drop(state);
        self.collect_garbage_if_grown();
        function
    }

    /// Collects garbage between scripts if memory use has grown much. Lua only collects while it
    /// allocates, and only when memory has doubled. That threshold can be above the limit, so garbage
    /// alone could make the next script run out of memory.
    pub fn collect_garbage_if_grown(&mut self) {
        self.idle_count = 0;
        let mut state = self.state.borrow_mut();
        self.kept_bytes = self.kept_bytes.min(state.used_bytes());
        if state.used_bytes() < self.grown_bytes() {
            return;
        }
        let mut stack = state.stack();
        self.drop_last_call(&mut stack);
        stack.collect_garbage();
        self.kept_bytes = state.used_bytes();
    }

    fn grown_bytes(&self) -> usize {
        self.kept_bytes + (3 * self.kept_bytes).clamp(GROWTH_BYTES_MIN, GROWTH_BYTES_MAX)
    }

    /// Collects some garbage if no script has run for a while. Call it periodically between scripts.
    pub fn collect_if_idle(&mut self) {
        /// They take about a millisecond.
        const STEPS_MAX: usize = 1000;
        if self.idle_count < IDLE_ROUNDS {
            self.idle_count += 1;
        } else if self.idle_count < IDLE_ROUNDS + IDLE_CYCLES {
            let mut state = self.state.borrow_mut();
            let mut stack = state.stack();
            self.drop_last_call(&mut stack);
            let has_ended = (0..STEPS_MAX).any(|_| stack.collect_some_garbage());
            stack.trim();
            self.idle_count += u8::from(has_ended);
        }
    }

    /// Makes garbage of the last script's arguments and result.
    fn drop_last_call(&self, stack: &mut Stack) {
        stack.set_top(0);
        stack.push_referred(&self.sandbox.names);
        for name in ["KEYS", "ARGV"] {
            stack.push_nil();
            stack.set_field(-2, name);
        }
        stack.pop(1);
    }

    pub fn forget(&mut self, reference: Reference) {
        self.idle_count = 0;
        self.loaded_tables.remove(&reference.number());
        self.state.borrow_mut().stack().forget(reference);
    }

    /// Compiles and runs a function library's Lua code, as for FUNCTION LOAD. Returns the functions
    /// that it registers, or the error message.
    pub fn load_library(
        &mut self,
        code: &[u8],
        host: &mut dyn Host,
    ) -> Result<Vec<RegisteredFunction>, String> {
        let (state, failure) = (Rc::clone(&self.state), Rc::new(RefCell::new(None)));
        {
            let mut state = state.borrow_mut();
            let mut stack = state.stack();
            stack.set_top(0);
            self.sandbox.show(&mut stack, true);
            if stack.load(code, c"@user_function").is_err() {
                return Err(format!("Error compiling function: {}", text_on_top(&stack)));
            }
        }
        *self.inside.registered.borrow_mut() = Some(Vec::new());
        let failed = Rc::clone(&failure);
        self.inside.stage.begin(move || {
            let mut state = state.borrow_mut();
            let mut stack = state.stack();
            if stack.call(0, 0).is_err() {
                let code = if stack.kind(-1) == LuaType::Table {
                    stack.get_field(-1, "err");
                    ""
                } else {
                    "ERR "
                };
                *failed.borrow_mut() = Some(format!("{code}{}", text_on_top(&stack)));
            }
        });
        let has_ended = self.inside.stage.resume(host);
        assert!(has_ended, "a library must not yield while loading");
        let registered = self.inside.registered.take().expect("set above");
        // An aborted script leaves the hook firing at every instruction, so restore the interval.
        self.state.borrow_mut().watch(HOOK_INSTRUCTIONS);
        let Some(text) = failure.take() else { return Ok(registered) };
        registered.into_iter().for_each(|one| self.forget(one.function));
        Err(format!("Error registering functions: {text}"))
    }

    /// Prepares a call of a compiled script or function. [`Interpreter::resume`] then runs it. Only
    /// one call can be in progress at a time.
    pub fn begin(&mut self, function: &Reference, call: ScriptInvocation) {
        let is_function = matches!(call.name, ScriptName::Function(_));
        self.inside.protocol.set(Protocol::Resp2);
        let mut state = self.state.borrow_mut();
        state.watch(HOOK_INSTRUCTIONS);
        let mut stack = state.stack();
        let cjson_settings = call.cjson_settings;
        cjson_settings.install(&mut stack);
        libraries::random::seed_once(&mut stack, call.random_seed);
        stack.set_top(0);
        stack.push_referred(&self.error_handler);
        stack.push_referred(function);
        self.sandbox.show(&mut stack, false);
        if is_function {
            push_list(&mut stack, &call.keys);
            push_list(&mut stack, &call.args);
        }
        stack.push_referred(&self.sandbox.names);
        for (name, list) in [("KEYS", &call.keys), ("ARGV", &call.args)] {
            if is_function {
                stack.push_nil()
            } else {
                push_list(&mut stack, list)
            }
            stack.set_field(-2, name);
        }
        stack.pop(1);
        drop(state);
        let (state, inside) = (Rc::clone(&self.state), Rc::clone(&self.inside));
        let outcome = Rc::clone(&self.outcome);
        let (name, protocol) = (call.name, call.protocol);
        let (arguments, bytes_max) = (if is_function { 2 } else { 0 }, call.reply_bytes_max);
        let grown_bytes = self.grown_bytes();
        self.inside.stage.begin(move || {
            let mut state = state.borrow_mut();
            let mut stack = state.stack();
            let result = stack.call_handled(arguments, 1, 1);
            let mut outcome = outcome.borrow_mut();
            let mut bytes = std::mem::take(&mut outcome.reply);
            let mut reply = Reply::new(&mut bytes, protocol).limited(bytes_max);
            let written = match result {
                Ok(()) => reply::write(&mut stack, &mut reply, inside.protocol.get())
                    .and_then(|it| collect_in_steps(&mut stack, grown_bytes).map(|()| it)),
                Err(_) => Ok(write_failure(&mut stack, &mut reply, &name)),
            };
            outcome.is_cut = !reply.has_room();
            outcome.is_counted = matches!(written, Ok(true));
            if let Err(LuaError::End(reason)) = written {
                bytes.clear();
                Reply::new(&mut bytes, protocol).error_line(&[b"ERR ", &reason[..]].concat());
            }
            outcome.reply = bytes;
            outcome.cjson_changes = cjson_settings.changes(&stack);
        });
    }

    /// Starts or resumes the prepared script call, and runs it until it finishes or yields. Returns
    /// its outcome, or `None` if it yielded at the request of `host`, the server.
    pub fn resume(&mut self, host: &mut dyn Host) -> Option<ScriptOutcome> {
        let has_ended = self.inside.stage.resume(host);
        has_ended.then(|| {
            self.collect_garbage_if_grown();
            self.outcome.take()
        })
    }
}

/// Collects the garbage of a script that has left more than `grown_bytes`, and yields meanwhile.
/// That spares its worker the pause of [`Interpreter::collect_garbage_if_grown`].
#[inline]
fn collect_in_steps(stack: &mut Stack, grown_bytes: usize) -> Result<(), LuaError> {
    // The first cycle may have marked the script's values while they were in use.
    for _ in 0..2 {
        while stack.used_bytes() >= grown_bytes && !stack.collect_some_garbage() {
            stack.pulse()?;
        }
    }
    Ok(())
}

fn text_on_top(stack: &Stack) -> String {
    String::from_utf8_lossy(&stack.text(-1).unwrap_or_default()).into_owned()
}

fn push_list(stack: &mut Stack, list: &Args) {
    stack.push_table(list.len(), 0);
    for (index, text) in list.iter().enumerate() {
        stack.push_bytes(text);
        stack.set_element(-2, index + 1);
    }
}

/// The Lua error handler, called where an error is raised. Builds a new error table with the
/// message, source and line. If the error is already a table, copies its message instead of
/// modifying it, because other scripts may share it.
fn describe_error(stack: &mut Stack) -> Results {
    stack.set_top(1);
    let (text, is_counted) = if stack.kind(1) == LuaType::Table {
        let is_counted = reply::is_counted(stack);
        stack.get_field(1, "err");
        (stack.text(-1).unwrap_or_else(|| b"ERR unknown error".to_vec()), is_counted)
    } else {
        let text = stack.text(1).unwrap_or_else(|| stack.kind_name(1).into());
        ([b"ERR ", &text[..]].concat(), false)
    };
    stack.set_top(0);
    reply::push_error(stack, &text, is_counted);
    let place = stack.place(1).filter(|place| !place.is_foreign).or_else(|| stack.place(2));
    if let Some(place) = place {
        stack.push_bytes(&place.source);
        stack.set_field(1, "source");
        stack.push_number(place.line.into());
        stack.set_field(1, "line");
    }
    Ok(1)
}

/// Writes the error on top of the stack as the reply. The error has passed through
/// [`describe_error`], unless memory ran out. Returns whether the error statistics have already
/// counted it.
fn write_failure(stack: &mut Stack, reply: &mut Reply, name: &ScriptName) -> bool {
    if stack.kind(-1) != LuaType::Table {
        let text = format!("ERR Error running script, {}", text_on_top(stack));
        reply.error_line(text.as_bytes());
        return false;
    }
    let mut field = |name| {
        stack.get_field(-1, name);
        let text = stack.text(-1);
        stack.pop(1);
        text
    };
    let mut text = field("err").unwrap_or_default();
    if let (Some(source), Some(line)) = (field("source"), field("line")) {
        let (source, line) = (String::from_utf8_lossy(&source), String::from_utf8_lossy(&line));
        text.extend_from_slice(format!(" script: {name}, on {source}:{line}.").as_bytes());
    }
    reply.error_line(&text);
    reply::is_counted(stack)
}
