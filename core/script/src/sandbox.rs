//! The sandbox: the global environment of scripts, in which everything that scripts share is read-only.
//!
//! Lua 5.1 has no read-only tables. So a script sees an empty proxy in place of each shared table. The proxy's metatable looks
//! names up in the real table and refuses writes. Functions that bypass metatables, such as `next` and `rawset`, are replaced by
//! versions that know of proxies.
//!
//! Functions of Lua's own libraries are replaced too where a script could use them to write out of bounds, to take any amount of
//! time or stack, or to run for ever. Each replacement says what it prevents ([`set_guarded`], [`crate::libraries`]).

use std::cell::Cell;

use crate::libraries::arguments::{integer, integer_or, refused};
use crate::libraries::{bits, coroutines, json, msgpack, random, structs, text};
use crate::lua::{ALL, Kind, Library, REGISTRY, Raise, Reference, Results, Stack};

/// Lua's own functions that scripts keep as they are.
const OWN: &[&str] = &[
    "_VERSION", "assert", "error", "gcinfo", "ipairs", "rawequal", "select", "tonumber",
    "tostring", "type",
];

/// The registry's name for the table that leads from each proxy to its real table.
const LOCKED: &str = "locked";

/// The registry's name for Lua's own `next`.
const OWN_NEXT: &str = "next";

/// The global environments of a Lua state: one for running scripts, one for loading libraries of functions.
pub struct Sandbox {
    /// The table in which global names are looked up: a proxy.
    pub globals: Reference,
    /// The real table behind it while scripts run.
    pub names: Reference,
    /// The real table behind it while a library of functions is loaded.
    names_of_loading: Reference,
    is_loading: Cell<bool>,
    metatable: Reference,
}

impl Sandbox {
    /// `api` pushes the functions of `redis`, `loading_api` those that are there while a library is loaded.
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
        lock(stack);
        for name in ["redis", "server"] {
            stack.push_copy(-1);
            stack.set_field(names, name);
        }
        stack.pop(1);
        refuse_unknown(stack, names);

        stack.push_table(0, 2);
        let of_loading = stack.top();
        loading_api(stack);
        refuse_unknown(stack, -1);
        lock(stack);
        for name in ["redis", "server"] {
            stack.push_copy(-1);
            stack.set_field(of_loading, name);
        }
        stack.pop(1);
        refuse_unknown(stack, of_loading);
        let names_of_loading = stack.refer();

        stack.push_copy(names);
        lock(stack);
        stack.push_copy(-1);
        stack.set_field(names, "_G");
        stack.get_metatable(-1);
        // Scripts find a metatable there, as in Redis, but not the one that leads to the real table.
        stack.push_table(0, 0);
        lock(stack);
        stack.set_field(-2, "__metatable");
        let metatable = stack.refer();
        let globals = stack.refer();
        let names = stack.refer();
        stack.pop(1);
        Sandbox { globals, names, names_of_loading, is_loading: Cell::new(false), metatable }
    }

    /// Switches the global environment: to that of loading libraries, or to that of running scripts.
    pub fn show(&self, stack: &mut Stack, is_loading: bool) {
        if self.is_loading.replace(is_loading) == is_loading {
            return;
        }
        let names = if is_loading { &self.names_of_loading } else { &self.names };
        stack.push_referred(&self.metatable);
        stack.push_referred(names);
        stack.set_field(-2, "__index");
        stack.pop(1);
    }
}

type Push = fn(&mut Stack);

/// The libraries of scripts beside `redis`. Each `push` finds Lua's own table of this name on top of the stack, or nil, and
/// replaces it by the one that scripts see.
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
        // The strings' own metatable has this table too: `("x"):rep(3)`.
        ("string", text::set),
        ("table", |stack| {
            stack.set_function(-1, "insert", insert);
        }),
        ("os", |stack| {
            stack.get_field(-1, "clock");
            stack.push_table(0, 1);
            stack.insert(-2);
            stack.set_field(-2, "clock");
            stack.replace(-2);
        }),
    ]
}

/// Replaces the table on top by a read-only proxy of it.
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

/// Has the table at `table` raise an error for names that it does not have.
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
    Err(Raise::new(format!("Script attempted to access nonexistent global variable '{name}'")))
}

fn refuse_change(_: &mut Stack) -> Results {
    Err(Raise::new("Attempt to modify a readonly table"))
}

/// Replaces the value at `at` by the real table if it is a proxy. Returns whether it was one.
fn see_through(stack: &mut Stack, at: i32) -> bool {
    if stack.kind(at) != Kind::Table || !stack.get_metatable(at) {
        return false;
    }
    stack.pop(1);
    stack.get_field(REGISTRY, LOCKED);
    stack.push_copy(at);
    stack.get(-2);
    let is_locked = stack.kind(-1) == Kind::Table;
    if is_locked {
        stack.push_copy(-1);
        stack.replace(at);
    }
    stack.pop(2);
    is_locked
}

/// Replaces the functions that would see a proxy as the empty table that it is, or would write to it, and those of Lua's own that
/// would do harm.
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

fn table_argument(stack: &Stack, at: i32, function: &str) -> Result<(), Raise> {
    match stack.kind(at) {
        Kind::Table => Ok(()),
        Kind::None => Err(Raise::argument(at, function, "table expected, got no value")),
        _ => {
            let what = format!("table expected, got {}", stack.kind_name(at));
            Err(Raise::argument(at, function, &what))
        }
    }
}

fn next(stack: &mut Stack) -> Results {
    table_argument(stack, 1, "next")?;
    stack.set_top(2);
    see_through(stack, 1);
    if stack.kind(2) == Kind::Nil {
        return Ok(if stack.next(1) { 2 } else { no_next(stack) });
    }
    // Lua raises an error if there is no such key, which only a call can catch.
    stack.get_field(REGISTRY, OWN_NEXT);
    stack.insert(1);
    stack.call(2, 2)?;
    Ok(if stack.kind(-2) == Kind::Nil { no_next(stack) } else { 2 })
}

fn no_next(stack: &mut Stack) -> i32 {
    stack.push_nil();
    1
}

fn pairs(stack: &mut Stack) -> Results {
    table_argument(stack, 1, "pairs")?;
    stack.set_top(1);
    let is_locked = stack.get_metatable(1) && {
        stack.pop(1);
        stack.push_copy(1);
        let is_locked = see_through(stack, 2);
        stack.pop(1);
        is_locked
    };
    // Lua's own is quicker, and would give the real table away.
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
    see_through(stack, 1);
    stack.get(1);
    Ok(1)
}

fn is_key(stack: &Stack, at: i32) -> Result<(), Raise> {
    match stack.kind(at) {
        Kind::Nil | Kind::None => Err(Raise::new("table index is nil")),
        Kind::Number if stack.number(at).is_some_and(f64::is_nan) => {
            Err(Raise::new("table index is NaN"))
        }
        _ => Ok(()),
    }
}

fn rawset(stack: &mut Stack) -> Results {
    table_argument(stack, 1, "rawset")?;
    stack.set_top(3);
    if see_through(stack, 1) {
        return refuse_change(stack);
    }
    is_key(stack, 2)?;
    stack.set(1);
    Ok(1)
}

/// `table.insert`.
fn insert(stack: &mut Stack) -> Results {
    table_argument(stack, 1, "insert")?;
    if see_through(stack, 1) {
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
        _ => return Err(Raise::new("wrong number of arguments to 'insert'")),
    }
    Ok(0)
}

/// `unpack`. Lua's own counts the results in an `int`, and writes beyond its stack where that overflows.
fn unpack(stack: &mut Stack) -> Results {
    if stack.kind(1) != Kind::Table {
        let what = format!("table expected, got {}", stack.kind_name(1));
        return Err(refused(stack, 1, what));
    }
    let first = integer_or(stack, 2, 1)? as i32;
    let last = integer_or(stack, 3, stack.len(1) as i64)? as i32;
    let count = (i64::from(last) - i64::from(first) + 1).max(0);
    let count = i32::try_from(count).ok().filter(|count| stack.reserve(*count).is_ok());
    let count = count.ok_or_else(|| Raise::new("too many results to unpack"))?;
    for index in first..=last {
        stack.get_element(1, index as usize);
    }
    Ok(count)
}

fn getmetatable(stack: &mut Stack) -> Results {
    if stack.kind(1) == Kind::None {
        return Err(Raise::argument(1, "getmetatable", "value expected"));
    }
    stack.set_top(1);
    // The metatables of strings and of proxies are shared by all scripts.
    if stack.kind(1) != Kind::Table || !stack.get_metatable(1) {
        stack.push_nil();
        return Ok(1);
    }
    stack.get_field(-1, "__metatable");
    if stack.kind(-1) != Kind::Nil {
        return Ok(1);
    }
    stack.pop(1);
    if see_through(stack, 1) {
        stack.push_nil();
    }
    Ok(1)
}

fn setmetatable(stack: &mut Stack) -> Results {
    table_argument(stack, 1, "setmetatable")?;
    if !matches!(stack.kind(2), Kind::Nil | Kind::Table) {
        return Err(Raise::argument(2, "setmetatable", "nil or table expected"));
    }
    stack.set_top(2);
    if see_through(stack, 1) {
        return refuse_change(stack);
    }
    if stack.get_metatable(1) {
        stack.get_field(-1, "__metatable");
        if stack.kind(-1) != Kind::Nil {
            return Err(Raise::new("cannot change a protected metatable"));
        }
        stack.set_top(2);
    }
    stack.set_metatable(1);
    Ok(1)
}

/// `pcall`. The error of a command is caught as its text, as in Redis before 7.0.
fn pcall(stack: &mut Stack) -> Results {
    let arguments = stack.top() - 1;
    if arguments < 0 {
        return Err(Raise::argument(1, "pcall", "value expected"));
    }
    if stack.call(arguments, ALL).is_err() {
        if stack.kind(-1) == Kind::Table {
            stack.get_field(-1, "err");
            if !matches!(stack.kind(-1), Kind::String | Kind::Number) {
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

/// `xpcall`. The handler runs when the failed function has ended. Lua's own runs it where the error is raised, and a handler that
/// never returns could not be ended there.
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

/// Compiles source text for `load` and `loadstring`. Bytecode is refused, as Lua does not validate it.
fn loaded(stack: &mut Stack, source: &[u8], name_at: i32) -> Results {
    let name = stack.text(name_at).unwrap_or_else(|| source.to_vec());
    let name: Vec<u8> = name.into_iter().take_while(|byte| *byte != 0).collect();
    let name = std::ffi::CString::new(name).expect("without zeros");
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
        return Err(Raise::argument(1, "loadstring", &what));
    };
    loaded(stack, &source, 2)
}

fn load(stack: &mut Stack) -> Results {
    if stack.kind(1) != Kind::Function {
        let what = format!("function expected, got {}", stack.kind_name(1));
        return Err(Raise::argument(1, "load", &what));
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
            None if stack.kind(-1) == Kind::Nil => break,
            None => return Err(Raise::new("reader function must return a string")),
        }
        stack.pop(1);
    }
    if stack.kind(2) == Kind::None {
        stack.set_top(1);
        stack.push_bytes(b"=(load)");
    }
    loaded(stack, &source, 2)
}

/// `collectgarbage`. Scripts can start a collection and ask for the memory in use, but cannot tune the collector.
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
