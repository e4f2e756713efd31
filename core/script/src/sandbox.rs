//! The sandbox: the global environment of scripts, in which everything shared between scripts is
//! read-only.
//!
//! Lua 5.1 has no read-only tables, so a script sees an empty proxy in place of each shared table.
//! The proxy's metatable forwards reads to the real table and rejects writes. Functions that bypass
//! metatables, such as `next` and `rawset`, are replaced with proxy-aware versions.
//!
//! Built-in functions are also replaced if a script could use them to write out of bounds, to use
//! unbounded time or stack, or to run forever. Each replacement documents what it prevents
//! ([`set_guarded`], [`crate::libraries`]).

use std::cell::Cell;

use crate::libraries::arguments::{integer, integer_or, refused};
use crate::libraries::{bits, coroutines, json, msgpack, random, structs, text};
use crate::lua::{ALL, Library, LuaError, LuaType, REGISTRY, Reference, Results, Stack};

/// The names of Lua's built-in globals that are exposed to scripts unchanged.
const OWN: &[&str] = &[
    "_VERSION", "assert", "error", "gcinfo", "ipairs", "rawequal", "select", "tonumber",
    "tostring", "type",
];

/// The Lua registry key of the table that maps each read-only proxy table, as scripts see it, to
/// its real table.
const LOCKED: &str = "locked";

/// The Lua registry key under which the original built-in `next` function is saved.
const OWN_NEXT: &str = "next";

/// The two global environments of a Lua state: one for running scripts and one for loading function
/// libraries.
pub struct Sandbox {
    /// The read-only proxy that serves as the table of globals.
    pub globals: Reference,
    /// The real table of Lua globals while scripts run. Scripts see it only through a read-only
    /// proxy.
    pub names: Reference,
    /// The real table of globals while a function library is being loaded.
    loading_globals: Reference,
    is_loading: Cell<bool>,
    metatable: Reference,
}

impl Sandbox {
    /// Builds the two read-only Lua global environments: one for running scripts and one for
    /// loading function libraries. `api` and `loading_api` push the `redis` table of each.
    pub fn new(stack: &mut Stack, api: fn(&mut Stack), loading_api: fn(&mut Stack)) -> Sandbox {
        for library in [Library::Base, Library::Table, Library::String, Library::Math, Library::Os]
        {
            stack.open(library);
        }
        stack.push_table(0, 0);
        stack.set_field(REGISTRY, LOCKED);
        stack.push_globals();
        let own = stack.top();
        stack.push_table(0, 40);
        let names = stack.top();
        for name in OWN {
            stack.get_field(own, name);
            stack.set_field(names, name);
        }
        set_guarded(stack, own, names);
        for (name, push) in libraries() {
            stack.get_field(own, name);
            push(stack);
            lock(stack);
            stack.set_field(names, name);
        }
        api(stack);
        add_api(stack, names);

        stack.push_table(0, 2);
        let of_loading = stack.top();
        loading_api(stack);
        refuse_unknown(stack, -1);
        add_api(stack, of_loading);
        let loading_globals = stack.refer();

        stack.push_copy(names);
        lock(stack);
        stack.push_copy(-1);
        stack.set_field(names, "_G");
        stack.get_metatable(-1);
        // As in Redis, `getmetatable(_G)` returns a table. Use a dummy, because the actual
        // metatable exposes the real globals.
        stack.push_table(0, 0);
        lock(stack);
        stack.set_field(-2, "__metatable");
        let metatable = stack.refer();
        let globals = stack.refer();
        let names = stack.refer();
        stack.pop(1);
        Sandbox { globals, names, loading_globals, is_loading: Cell::new(false), metatable }
    }

    /// Switches the globals to the library-loading environment if `is_loading`, and otherwise to
    /// the script environment.
    pub fn show(&self, stack: &mut Stack, is_loading: bool) {
        if self.is_loading.replace(is_loading) == is_loading {
            return;
        }
        let names = if is_loading { &self.loading_globals } else { &self.names };
        stack.push_referred(&self.metatable);
        stack.push_referred(names);
        stack.set_field(-2, "__index");
        stack.pop(1);
    }
}

type Push = fn(&mut Stack);

/// Returns the name and setup function of each Lua library that scripts see, except `redis`. A
/// setup function finds Lua's built-in table of that name (or nil) on top of the stack, and
/// modifies or replaces it.
fn libraries() -> [(&'static str, Push); 9] {
    fn instead(stack: &mut Stack, push: Push) {
        stack.pop(1);
        push(stack);
    }
    [
        ("bit", |stack| instead(stack, bits::push)),
        ("cjson", |stack| instead(stack, json::push)),
        ("cmsgpack", |stack| instead(stack, msgpack::push)),
        ("coroutine", coroutines::set),
        ("struct", |stack| instead(stack, structs::push)),
        ("math", random::set),
        // Modify the table in place, because the string metatable also refers to it:
        // `("x"):rep(3)`.
        ("string", text::set),
        ("table", |stack| stack.set_function(-1, "insert", insert)),
        ("os", |stack| {
            stack.get_field(-1, "clock");
            stack.push_table(0, 1);
            stack.insert(-2);
            stack.set_field(-2, "clock");
            stack.replace(-2);
        }),
    ]
}

/// Pops the `redis` table, and makes it the last addition to the globals at stack index `names`.
fn add_api(stack: &mut Stack, names: i32) {
    lock(stack);
    stack.push_copy(-1);
    stack.set_field(names, "redis");
    stack.set_field(names, "server");
    refuse_unknown(stack, names);
}

/// Replaces the table on top of the stack with a read-only proxy for it.
fn lock(stack: &mut Stack) {
    stack.push_table(0, 0);
    stack.push_table(0, 2);
    stack.push_copy(-3);
    stack.set_field(-2, "__index");
    stack.push_function(refuse_change);
    stack.set_field(-2, "__newindex");
    stack.set_metatable(-2);
    stack.get_field(REGISTRY, LOCKED);
    stack.push_copy(-2);
    stack.push_copy(-4);
    stack.set(-3);
    stack.pop(1);
    stack.replace(-2);
}

/// Makes the table at `table` raise an error when a missing key is read.
fn refuse_unknown(stack: &mut Stack, table: i32) {
    stack.push_copy(table);
    stack.push_table(0, 1);
    stack.push_function(refuse_name);
    stack.set_field(-2, "__index");
    stack.set_metatable(-2);
    stack.pop(1);
}

fn refuse_name(stack: &mut Stack) -> Results {
    let name = String::from_utf8_lossy(&stack.text(2).unwrap_or_default()).into_owned();
    Err(LuaError::new(format!("Script attempted to access nonexistent global variable '{name}'")))
}

fn refuse_change(_: &mut Stack) -> Results {
    Err(LuaError::new("Attempt to modify a readonly table"))
}

/// If the Lua value at stack index `at` is one of the sandbox's read-only proxy tables, replaces it
/// with the real table and returns `true`.
pub fn unwrap_proxy(stack: &mut Stack, at: i32) -> bool {
    if stack.kind(at) != LuaType::Table || !stack.get_metatable(at) {
        return false;
    }
    stack.pop(1);
    stack.get_field(REGISTRY, LOCKED);
    stack.push_copy(at);
    stack.get(-2);
    let is_locked = stack.kind(-1) == LuaType::Table;
    if is_locked {
        stack.push_copy(-1);
        stack.replace(at);
    }
    stack.pop(2);
    is_locked
}

/// Installs replacements for the Lua built-ins that would see the sandbox's read-only proxy tables
/// as empty, would write to them, or are unsafe to expose. `own` and `names` are the stack indices
/// of Lua's original globals and of the scripts' globals.
fn set_guarded(stack: &mut Stack, own: i32, names: i32) {
    stack.get_field(own, "next");
    stack.set_field(REGISTRY, OWN_NEXT);
    stack.set_function(names, "next", next);
    stack.set_function(names, "pairs", pairs);
    stack.set_function(names, "rawget", rawget);
    stack.set_function(names, "rawset", rawset);
    stack.set_function(names, "getmetatable", getmetatable);
    stack.set_function(names, "setmetatable", setmetatable);
    stack.set_function(names, "pcall", pcall);
    stack.set_function(names, "xpcall", xpcall);
    stack.set_function(names, "unpack", unpack);
    stack.set_function(names, "load", load);
    stack.set_function(names, "loadstring", loadstring);
    stack.set_function(names, "collectgarbage", collectgarbage);
}

fn table_argument(stack: &Stack, at: i32, function: &str) -> Result<(), LuaError> {
    match stack.kind(at) {
        LuaType::Table => Ok(()),
        LuaType::None => Err(LuaError::argument(at, function, "table expected, got no value")),
        _ => {
            let what = format!("table expected, got {}", stack.kind_name(at));
            Err(LuaError::argument(at, function, &what))
        }
    }
}

fn next(stack: &mut Stack) -> Results {
    table_argument(stack, 1, "next")?;
    stack.set_top(2);
    unwrap_proxy(stack, 1);
    if stack.kind(2) == LuaType::Nil {
        return Ok(if stack.next(1) { 2 } else { no_next(stack) });
    }
    // Lua raises an error if the key is not in the table, so this needs a protected call.
    stack.get_field(REGISTRY, OWN_NEXT);
    stack.insert(1);
    stack.call(2, 2)?;
    Ok(if stack.kind(-2) == LuaType::Nil { no_next(stack) } else { 2 })
}

fn no_next(stack: &mut Stack) -> i32 {
    stack.push_nil();
    1
}

fn pairs(stack: &mut Stack) -> Results {
    table_argument(stack, 1, "pairs")?;
    stack.set_top(1);
    stack.push_copy(1);
    let is_locked = unwrap_proxy(stack, 2);
    stack.pop(1);
    // The built-in `next` is faster, but a proxy needs our version, which iterates without exposing
    // the real table.
    if is_locked {
        stack.push_function(next)
    } else {
        stack.get_field(REGISTRY, OWN_NEXT)
    }
    stack.push_copy(1);
    stack.push_nil();
    Ok(3)
}

fn rawget(stack: &mut Stack) -> Results {
    table_argument(stack, 1, "rawget")?;
    stack.set_top(2);
    unwrap_proxy(stack, 1);
    stack.get(1);
    Ok(1)
}

fn is_key(stack: &Stack, at: i32) -> Result<(), LuaError> {
    match stack.kind(at) {
        LuaType::Nil | LuaType::None => Err(LuaError::new("table index is nil")),
        LuaType::Number if stack.number(at).is_some_and(f64::is_nan) => {
            Err(LuaError::new("table index is NaN"))
        }
        _ => Ok(()),
    }
}

fn rawset(stack: &mut Stack) -> Results {
    table_argument(stack, 1, "rawset")?;
    stack.set_top(3);
    if unwrap_proxy(stack, 1) {
        return refuse_change(stack);
    }
    is_key(stack, 2)?;
    stack.set(1);
    Ok(1)
}

/// Implements `table.insert`. Rejects read-only tables, and can be aborted while it shifts
/// elements.
fn insert(stack: &mut Stack) -> Results {
    table_argument(stack, 1, "insert")?;
    if unwrap_proxy(stack, 1) {
        return refuse_change(stack);
    }
    let end = stack.len(1) + 1;
    match stack.top() {
        2 => stack.set_element(1, end),
        3 => {
            let position = i64::from(integer(stack, 2)? as i32);
            let end = (end as i64).max(position);
            for index in (position + 1..=end).rev() {
                stack.spend((end - index + 1) as usize, 0)?;
                stack.get_element(1, (index - 1) as usize);
                stack.set_element(1, index as usize);
            }
            stack.set_element(1, position as usize);
        }
        _ => return Err(LuaError::new("wrong number of arguments to 'insert'")),
    }
    Ok(0)
}

/// Implements Lua's `unpack` with an overflow check. It replaces the built-in version, which counts
/// results in an `int` and writes past the end of its stack when that overflows.
fn unpack(stack: &mut Stack) -> Results {
    if stack.kind(1) != LuaType::Table {
        let what = format!("table expected, got {}", stack.kind_name(1));
        return Err(refused(stack, 1, what));
    }
    let first = integer_or(stack, 2, 1)? as i32;
    let last = integer_or(stack, 3, stack.len(1) as i64)? as i32;
    let count = (i64::from(last) - i64::from(first) + 1).max(0);
    let count = i32::try_from(count).ok().filter(|count| stack.reserve(*count).is_ok());
    let count = count.ok_or_else(|| LuaError::new("too many results to unpack"))?;
    for index in first..=last {
        stack.get_element(1, index as usize);
    }
    Ok(count)
}

fn getmetatable(stack: &mut Stack) -> Results {
    if stack.kind(1) == LuaType::None {
        return Err(LuaError::argument(1, "getmetatable", "value expected"));
    }
    stack.set_top(1);
    // Hide the metatables of strings and proxies, because all scripts share them.
    if stack.kind(1) != LuaType::Table || !stack.get_metatable(1) {
        stack.push_nil();
        return Ok(1);
    }
    stack.get_field(-1, "__metatable");
    if stack.kind(-1) != LuaType::Nil {
        return Ok(1);
    }
    stack.pop(1);
    if unwrap_proxy(stack, 1) {
        stack.push_nil();
    }
    Ok(1)
}

fn setmetatable(stack: &mut Stack) -> Results {
    table_argument(stack, 1, "setmetatable")?;
    if !matches!(stack.kind(2), LuaType::Nil | LuaType::Table) {
        return Err(LuaError::argument(2, "setmetatable", "nil or table expected"));
    }
    stack.set_top(2);
    if unwrap_proxy(stack, 1) {
        return refuse_change(stack);
    }
    if stack.get_metatable(1) {
        stack.get_field(-1, "__metatable");
        if stack.kind(-1) != LuaType::Nil {
            return Err(LuaError::new("cannot change a protected metatable"));
        }
        stack.set_top(2);
    }
    stack.set_metatable(1);
    Ok(1)
}

/// Implements Lua's `pcall`. An error table with an `err` field, such as a command's error, is
/// returned as a plain string, as in Redis before 7.0.
fn pcall(stack: &mut Stack) -> Results {
    let arguments = stack.top() - 1;
    if arguments < 0 {
        return Err(LuaError::argument(1, "pcall", "value expected"));
    }
    if stack.call(arguments, ALL).is_err() {
        if stack.kind(-1) == LuaType::Table {
            stack.get_field(-1, "err");
            if !matches!(stack.kind(-1), LuaType::String | LuaType::Number) {
                stack.pop(1);
            }
        }
        stack.push_boolean(false);
        stack.insert(-2);
        return Ok(2);
    }
    stack.reserve(1)?;
    stack.push_boolean(true);
    stack.insert(1);
    Ok(stack.top())
}

/// Implements `xpcall`. The handler runs after the failed function has unwound. The built-in
/// version runs it where the error is raised, where a handler that never returns could not be
/// aborted.
fn xpcall(stack: &mut Stack) -> Results {
    if stack.top() < 2 {
        return Err(refused(stack, 2, "value expected"));
    }
    stack.set_top(2);
    stack.push_copy(1);
    if stack.call(0, ALL).is_ok() {
        stack.push_boolean(true);
        stack.replace(2);
        return Ok(stack.top() - 1);
    }
    stack.push_copy(2);
    stack.insert(-2);
    if stack.call(1, 1).is_err() {
        stack.push_bytes(b"error in error handling");
    }
    stack.push_boolean(false);
    stack.insert(-2);
    Ok(2)
}

/// Compiles `source` for Lua's `load` and `loadstring`, with the chunk name at stack index
/// `name_at`. Returns to Lua the function, or nil and the error. Bytecode is rejected, because Lua
/// does not validate it.
fn loaded(stack: &mut Stack, source: &[u8], name_at: i32) -> Results {
    let name = stack.text(name_at).unwrap_or_else(|| source.to_vec());
    let name: Vec<u8> = name.into_iter().take_while(|byte| *byte != 0).collect();
    let name = std::ffi::CString::new(name).expect("name contains no NUL bytes");
    match stack.load(source, &name) {
        Ok(()) => Ok(1),
        Err(_) => {
            stack.push_nil();
            stack.insert(-2);
            Ok(2)
        }
    }
}

fn loadstring(stack: &mut Stack) -> Results {
    let Some(source) = stack.text(1) else {
        let what = format!("string expected, got {}", stack.kind_name(1));
        return Err(LuaError::argument(1, "loadstring", &what));
    };
    loaded(stack, &source, 2)
}

fn load(stack: &mut Stack) -> Results {
    if stack.kind(1) != LuaType::Function {
        let what = format!("function expected, got {}", stack.kind_name(1));
        return Err(LuaError::argument(1, "load", &what));
    }
    let mut source = Vec::new();
    loop {
        stack.push_copy(1);
        stack.call(0, 1)?;
        match stack.bytes(-1) {
            Some(b"") => break,
            Some(piece) => {
                stack.afford(source.len() + piece.len())?;
                source.extend_from_slice(piece);
            }
            None if stack.kind(-1) == LuaType::Nil => break,
            None => return Err(LuaError::new("reader function must return a string")),
        }
        stack.pop(1);
    }
    if stack.kind(2) == LuaType::None {
        stack.set_top(1);
        stack.push_bytes(b"=(load)");
    }
    loaded(stack, &source, 2)
}

/// Implements `collectgarbage`. Scripts can start a collection and query memory use, but cannot
/// tune the collector.
fn collectgarbage(stack: &mut Stack) -> Results {
    match stack.bytes(1).unwrap_or(b"collect") {
        b"count" => {
            let bytes = stack.used_bytes();
            stack.push_number(bytes as f64 / 1024.0);
        }
        b"collect" | b"step" => {
            stack.pulse()?;
            stack.collect_garbage();
            stack.push_number(0.0);
        }
        _ => stack.push_number(0.0),
    }
    Ok(1)
}
