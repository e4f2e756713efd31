//! A safe interface to Lua 5.1's C API: a state with its memory, the stack of the function that is being called, and functions
//! written in Rust.
//!
//! **Errors.** Lua raises errors with `longjmp`, which runs no destructors. So no error is raised while a Rust value is alive:
//!
//! - Only functions of the API are used that cannot fail but for want of memory.
//! - Memory is never refused to Rust ([`Memory`]).
//! - A Rust function returns its error to [`enter`], which raises it when all values have been dropped.
//!
//! **Memory** is the process's, and counted. The limit holds while Lua code runs. Where a Rust function exceeds it, the script
//! fails when that function returns.

use std::alloc::{Layout, alloc, dealloc, realloc};
use std::any::Any;
use std::ffi::{CStr, c_char, c_int, c_void};
use std::marker::PhantomData;
use std::ops::Range;
use std::rc::Rc;

use mlua_sys::{self as ffi, lua_State};

/// Those of Lua's own libraries that scripts see something of.
#[derive(Clone, Copy, Debug)]
pub enum Library {
    /// With coroutines.
    Base,
    Table,
    String,
    Math,
    Os,
}

/// The table that only Rust sees.
pub const REGISTRY: c_int = ffi::LUA_REGISTRYINDEX;

/// As many results as there are.
pub const ALL: c_int = ffi::LUA_MULTRET;

/// A value that is kept from the garbage collector.
#[derive(Debug, PartialEq, Eq)]
pub struct Reference(c_int);

/// Where a function that is being called stands.
#[derive(Debug, PartialEq, Eq)]
pub struct Place {
    /// It has no lines: it is written in C, or in Rust.
    pub is_foreign: bool,
    /// As it was named when it was loaded.
    pub source: Vec<u8>,
    pub line: c_int,
}

/// What a value is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// There is no argument here.
    None,
    Nil,
    Boolean,
    Number,
    String,
    Table,
    Function,
    /// Userdata of both sorts, and threads.
    Other,
}

/// Why a function written in Rust fails.
#[derive(Debug)]
pub enum Raise {
    /// With where the caller stands before it, as Lua's own functions do.
    Message(Vec<u8>),
    /// The value on top of the stack.
    Value,
    /// The script is to end with this: see [`Pulse`].
    End(Vec<u8>),
}

impl Raise {
    pub fn new(text: impl Into<String>) -> Raise {
        Raise::Message(text.into().into_bytes())
    }

    /// An argument is not what it should be.
    pub fn argument(at: c_int, function: &str, what: &str) -> Raise {
        Raise::new(format!("bad argument #{at} to '{function}' ({what})"))
    }
}

/// Where a function finds the `index`th value, from 1 on, that it was pushed with.
pub const fn captured(index: c_int) -> c_int {
    ffi::lua_upvalueindex(index)
}

/// How many results there are, the last on top of the stack.
pub type Results = Result<c_int, Raise>;

/// A check that is called at intervals while Lua runs. Its error ends the script: it is raised again at every instruction, so
/// that catching it does not help.
pub type Pulse = fn(&Stack) -> Result<(), Raise>;

/// How many numbers the libraries keep for a script.
const KEPT: usize = 8;

/// Beside a state: whose memory is counted, and what its functions need.
struct Memory {
    used_bytes: usize,
    limit_bytes: usize,
    /// Rust runs: nothing is refused.
    is_lifted: bool,
    /// What [`Stack::context`] gives.
    context: Rc<dyn Any>,
    pulse: Pulse,
    kept: [u64; KEPT],
}

const ALIGN: usize = 16;

fn layout(bytes: usize) -> Layout {
    Layout::from_size_align(bytes, ALIGN).expect("a size that was allocated before, or is checked")
}

unsafe extern "C" fn allocate(
    memory: *mut c_void,
    old: *mut c_void,
    old_bytes: usize,
    new_bytes: usize,
) -> *mut c_void {
    // SAFETY: it is the one that `State::new` gave, which lives as long as the state; nobody else has a reference to it
    // while Lua calls this.
    let memory = unsafe { &mut *memory.cast::<Memory>() };
    let old_bytes = if old.is_null() { 0 } else { old_bytes };
    if new_bytes == 0 {
        if old_bytes > 0 {
            // SAFETY: Lua frees what it got from here, and says how large it was.
            unsafe { dealloc(old.cast(), layout(old_bytes)) };
        }
        memory.used_bytes -= old_bytes;
        return std::ptr::null_mut();
    }
    let used_bytes = memory.used_bytes - old_bytes + new_bytes;
    let is_refused = !memory.is_lifted && used_bytes > memory.limit_bytes && new_bytes > old_bytes;
    if is_refused || new_bytes > isize::MAX as usize - ALIGN {
        return std::ptr::null_mut();
    }
    // SAFETY: the size is not zero, and `old` is null or came from here with that size.
    let new = unsafe {
        match old_bytes {
            0 => alloc(layout(new_bytes)),
            _ => realloc(old.cast(), layout(old_bytes), new_bytes),
        }
    };
    if !new.is_null() {
        memory.used_bytes = used_bytes;
    }
    new.cast()
}

/// The memory's bookkeeping of a running state.
fn memory_of(lua: *mut lua_State) -> *mut Memory {
    let mut memory = std::ptr::null_mut();
    // SAFETY: the state is alive; the call writes the pointer that `State::new` gave.
    unsafe { ffi::lua_getallocf(lua, &mut memory) };
    memory.cast()
}

/// A Lua state. One script at a time runs in it.
pub struct State {
    lua: *mut lua_State,
    memory: *mut Memory,
}

impl State {
    pub fn new(limit_bytes: usize, pulse: Pulse, context: Rc<dyn Any>) -> State {
        let memory = Box::new(Memory {
            used_bytes: 0,
            limit_bytes,
            is_lifted: true,
            context,
            pulse,
            kept: [0; KEPT],
        });
        let memory = Box::into_raw(memory);
        // SAFETY: the allocator keeps to Lua's contract; its data lives until `drop` has closed the state.
        let lua = unsafe { ffi::lua_newstate(allocate, memory.cast()) };
        assert!(!lua.is_null(), "no memory for a Lua state");
        let mut state = State { lua, memory };
        // What Lua says where it cannot bear that there is no memory for it.
        for text in [&b"error in error handling"[..], b"C stack overflow"] {
            let mut stack = state.stack();
            stack.push_bytes(text);
            stack.refer();
        }
        state
    }

    /// The stack, with no function running.
    pub fn stack(&mut self) -> Stack<'_> {
        Stack { lua: self.lua, state: PhantomData }
    }

    pub fn used_bytes(&self) -> usize {
        // SAFETY: it lives as long as `self`, and Lua does not run now.
        unsafe { (*self.memory).used_bytes }
    }

    /// Sets how many instructions lie between two calls of the pulse.
    pub fn watch(&mut self, instructions: c_int) {
        // SAFETY: as above; the hook keeps to what Lua asks of one.
        unsafe { ffi::lua_sethook(self.lua, Some(ask_pulse), ffi::LUA_MASKCOUNT, instructions) };
    }
}

/// Lua's hook.
unsafe extern "C-unwind" fn ask_pulse(lua: *mut lua_State, _: *mut ffi::lua_Debug) {
    /// `false`: the error is on top of the stack.
    fn goes_on(lua: *mut lua_State) -> bool {
        let mut stack = Stack { lua, state: PhantomData };
        let memory = memory_of(lua);
        // SAFETY: the bookkeeping lives as long as the state, and is touched by this thread only.
        unsafe { (*memory).is_lifted = true };
        let result = stack.pulse();
        if let Err(Raise::Message(text) | Raise::End(text)) = &result {
            stack.push_bytes(text);
        }
        // SAFETY: as above. From now on it is asked at every instruction, so that no script lives on by catching this.
        unsafe {
            if result.is_err() {
                ffi::lua_sethook(lua, Some(ask_pulse), ffi::LUA_MASKCOUNT, 1);
            }
            (*memory).is_lifted = false;
        }
        result.is_ok()
    }
    if !goes_on(lua) {
        // SAFETY: the error is on the stack, and no value that needs dropping is alive here.
        unsafe { ffi::lua_error(lua) };
    }
}

impl Drop for State {
    fn drop(&mut self) {
        // SAFETY: nothing runs in the state, whose memory is given back before its bookkeeping is.
        unsafe {
            ffi::lua_close(self.lua);
            drop(Box::from_raw(self.memory));
        }
    }
}

/// A function that keeps its own error to itself.
pub trait Callable: Fn(&mut Stack) -> Results + Copy + 'static {}
impl<F: Fn(&mut Stack) -> Results + Copy + 'static> Callable for F {}

unsafe extern "C-unwind" {
    /// Has `to` count nested calls from where `from` stands.
    fn lua_setlevel(from: *mut lua_State, to: *mut lua_State);
}

/// Calls `F`, a function item without data, for Lua.
unsafe extern "C-unwind" fn enter<F: Callable>(lua: *mut lua_State) -> c_int {
    /// `Err`: the error is on top of the stack.
    fn run<F: Callable>(lua: *mut lua_State) -> Result<c_int, ()> {
        const { assert!(size_of::<F>() == 0, "a function item has no data") };
        // SAFETY: a value without data can be made of nothing, and `F` exists: somebody passed one to `push_function`.
        let function: F = unsafe { std::ptr::NonNull::dangling().read() };
        let memory = memory_of(lua);
        // SAFETY: the bookkeeping lives as long as the state, and is touched by this thread only.
        unsafe { (*memory).is_lifted = true };
        let mut stack = Stack { lua, state: PhantomData };
        let results = function(&mut stack).map_err(|raise| match raise {
            Raise::Value => {}
            Raise::End(text) => {
                stack.set_top(0);
                stack.push_bytes(&text);
                stack.ask_pulse_at_once();
            }
            Raise::Message(text) => {
                // It may have left no room.
                stack.set_top(0);
                stack.push_place(1);
                let place = stack.bytes(-1).unwrap_or_default().to_vec();
                stack.push_bytes(&[place, text].concat());
            }
        });
        // SAFETY: as above.
        let is_over = || unsafe { (*memory).used_bytes > (*memory).limit_bytes };
        if is_over() {
            stack.collect_garbage();
        }
        let results = if is_over() && results.is_ok() {
            stack.set_top(0);
            stack.push_bytes(b"not enough memory");
            Err(())
        } else {
            results
        };
        // SAFETY: as above.
        unsafe { (*memory).is_lifted = false };
        results
    }
    match run::<F>(lua) {
        Ok(results) => results,
        // SAFETY: the error is on the stack, and no value that needs dropping is alive here.
        Err(()) => unsafe { ffi::lua_error(lua) },
    }
}

/// The stack of a function that is being called, its arguments from 1 on. Positions below zero count from the top.
pub struct Stack<'a> {
    lua: *mut lua_State,
    state: PhantomData<&'a mut State>,
}

// Every method: the state is alive and this thread's, since `Stack` borrows it or was made by `enter` for the time of the
// call. Positions are the caller's to get right: a wrong one within the stack is a wrong value, and what lies above it is
// asked for with `kind` first, which Lua answers for any position up to the room that `reserve` has made.
impl Stack<'_> {
    pub fn top(&self) -> c_int {
        // SAFETY: see above.
        unsafe { ffi::lua_gettop(self.lua) }
    }

    /// Removes what lies above, or fills up with nil.
    pub fn set_top(&mut self, top: c_int) {
        // SAFETY: see above.
        unsafe { ffi::lua_settop(self.lua, top) };
    }

    pub fn pop(&mut self, count: c_int) {
        self.set_top(-count - 1);
    }

    /// Makes room for so many more values: there are twenty places at first. Error: the stack is full.
    pub fn reserve(&mut self, count: c_int) -> Result<(), Raise> {
        // SAFETY: see above; memory is not refused to Rust.
        match unsafe { ffi::lua_checkstack(self.lua, count) } {
            0 => Err(Raise::new("stack overflow")),
            _ => Ok(()),
        }
    }

    pub fn kind(&self, at: c_int) -> Kind {
        // SAFETY: see above.
        match unsafe { ffi::lua_type(self.lua, at) } {
            ffi::LUA_TNONE => Kind::None,
            ffi::LUA_TNIL => Kind::Nil,
            ffi::LUA_TBOOLEAN => Kind::Boolean,
            ffi::LUA_TNUMBER => Kind::Number,
            ffi::LUA_TSTRING => Kind::String,
            ffi::LUA_TTABLE => Kind::Table,
            ffi::LUA_TFUNCTION => Kind::Function,
            _ => Kind::Other,
        }
    }

    /// The word that `type` has for it.
    pub fn kind_name(&self, at: c_int) -> &'static str {
        // SAFETY: see above; the names are constants of Lua's.
        let name =
            unsafe { CStr::from_ptr(ffi::lua_typename(self.lua, ffi::lua_type(self.lua, at))) };
        name.to_str().unwrap_or("value")
    }

    /// Whether it is anything but nil and false.
    pub fn truth(&self, at: c_int) -> bool {
        // SAFETY: see above.
        unsafe { ffi::lua_toboolean(self.lua, at) != 0 }
    }

    /// A number, or a string that spells one.
    pub fn number(&self, at: c_int) -> Option<f64> {
        // SAFETY: see above.
        unsafe { (ffi::lua_isnumber(self.lua, at) != 0).then(|| ffi::lua_tonumber(self.lua, at)) }
    }

    /// The bytes of a string, and of nothing else.
    #[inline]
    pub fn bytes(&self, at: c_int) -> Option<&[u8]> {
        let mut length = 0;
        // SAFETY: see above. A string stays where it is while it is on the stack, which does not change while `self` is
        // borrowed.
        unsafe {
            if ffi::lua_type(self.lua, at) != ffi::LUA_TSTRING {
                return None;
            }
            let start = ffi::lua_tolstring(self.lua, at, &mut length);
            Some(std::slice::from_raw_parts(start.cast(), length))
        }
    }

    /// The bytes of a string, or of a number as Lua writes it.
    pub fn text(&self, at: c_int) -> Option<Vec<u8>> {
        if let Some(bytes) = self.bytes(at) {
            return Some(bytes.to_vec());
        }
        let number = (self.kind(at) == Kind::Number).then(|| self.number(at))??;
        Some(crate::number::as_lua(number).into_bytes())
    }

    /// Whether it is the light userdata that stands for JSON's null.
    pub fn is_null(&self, at: c_int) -> bool {
        // SAFETY: see above.
        unsafe {
            ffi::lua_type(self.lua, at) == ffi::LUA_TLIGHTUSERDATA
                && ffi::lua_touserdata(self.lua, at).is_null()
        }
    }

    /// The length of a string, or that of the list in a table.
    pub fn len(&self, at: c_int) -> usize {
        // SAFETY: see above.
        unsafe { ffi::lua_objlen(self.lua, at) }
    }

    // --- Pushing ------------------------------------------------------------------------------------------

    pub fn push_nil(&mut self) {
        // SAFETY: see above.
        unsafe { ffi::lua_pushnil(self.lua) };
    }

    pub fn push_boolean(&mut self, value: bool) {
        // SAFETY: see above.
        unsafe { ffi::lua_pushboolean(self.lua, value.into()) };
    }

    pub fn push_number(&mut self, value: f64) {
        // SAFETY: see above.
        unsafe { ffi::lua_pushnumber(self.lua, value) };
    }

    #[inline]
    pub fn push_bytes(&mut self, bytes: &[u8]) {
        // SAFETY: see above; Lua copies the bytes.
        unsafe { ffi::lua_pushlstring_(self.lua, bytes.as_ptr().cast(), bytes.len()) };
    }

    /// JSON's null: userdata that is true and equal to itself.
    pub fn push_null(&mut self) {
        // SAFETY: see above; nobody follows the pointer.
        unsafe { ffi::lua_pushlightuserdata(self.lua, std::ptr::null_mut()) };
    }

    /// Pushes a part of the string at `at`. Panics if it has no such part. Error: there is no room for it.
    pub fn push_part(&mut self, at: c_int, part: Range<usize>) -> Result<(), Raise> {
        self.afford(part.len())?;
        let part = &self.bytes(at).unwrap_or_default()[part];
        // SAFETY: see above; the string stays where it is while it is on the stack, and Lua copies the part.
        unsafe { ffi::lua_pushlstring_(self.lua, part.as_ptr().cast(), part.len()) };
        Ok(())
    }

    pub fn push_copy(&mut self, at: c_int) {
        // SAFETY: see above.
        unsafe { ffi::lua_pushvalue(self.lua, at) };
    }

    /// With room for so many elements and fields.
    pub fn push_table(&mut self, elements: usize, fields: usize) {
        /// What is announced is not always there.
        const ROOM_MAX: usize = 1 << 16;
        let room = |count: usize| count.min(ROOM_MAX) as c_int;
        // SAFETY: see above.
        unsafe { ffi::lua_createtable(self.lua, room(elements), room(fields)) };
    }

    /// A function item; one that holds data does not compile.
    pub fn push_function<F: Callable>(&mut self, _function: F) {
        // SAFETY: see above; `enter` keeps to what Lua asks of a function.
        unsafe { ffi::lua_pushcclosure(self.lua, enter::<F>, 0) };
    }

    /// The same with the `count` values on top, which it takes. The function finds them at [`captured`].
    pub fn push_closure<F: Callable>(&mut self, _function: F, count: c_int) {
        // SAFETY: as above.
        unsafe { ffi::lua_pushcclosure(self.lua, enter::<F>, count) };
    }

    /// Sets a field of the table at `table` to a function.
    pub fn set_function<F: Callable>(&mut self, table: c_int, name: &str, function: F) {
        self.push_bytes(name.as_bytes());
        self.push_function(function);
        self.set(if table < 0 && table > ffi::LUA_REGISTRYINDEX { table - 2 } else { table });
    }

    /// Where the function stands that called the running one, `level` calls up: `user_script:1: `, or nothing.
    pub fn push_place(&mut self, level: c_int) {
        // SAFETY: see above.
        unsafe { ffi::luaL_where(self.lua, level) };
    }

    /// Has one of Lua's own libraries set its globals.
    pub fn open(&mut self, library: Library) {
        let open = match library {
            Library::Base => ffi::luaopen_base,
            Library::Table => ffi::luaopen_table,
            Library::String => ffi::luaopen_string,
            Library::Math => ffi::luaopen_math,
            Library::Os => ffi::luaopen_os,
        };
        // SAFETY: see above; these functions fail for want of memory only.
        unsafe {
            ffi::lua_pushcclosure(self.lua, open, 0);
            ffi::lua_call(self.lua, 0, 0);
        }
    }

    /// Pushes the table that globals are in.
    pub fn push_globals(&mut self) {
        self.push_copy(ffi::LUA_GLOBALSINDEX);
    }

    /// Makes the table on top the one that global names are looked up in, and pops it.
    pub fn set_globals(&mut self) {
        self.replace(ffi::LUA_GLOBALSINDEX);
    }

    /// Pops a value and keeps it.
    pub fn refer(&mut self) -> Reference {
        // SAFETY: see above.
        Reference(unsafe { ffi::luaL_ref(self.lua, ffi::LUA_REGISTRYINDEX) })
    }

    pub fn push_referred(&mut self, reference: &Reference) {
        self.get_element(ffi::LUA_REGISTRYINDEX, reference.0 as usize);
    }

    pub fn forget(&mut self, reference: Reference) {
        // SAFETY: see above; it came from `refer`, and there is no second one like it.
        unsafe { ffi::luaL_unref(self.lua, ffi::LUA_REGISTRYINDEX, reference.0) };
    }

    /// The name by which the running function was called, if Lua can tell, and whether as a method: `text:rep(3)`.
    pub fn called_as(&self) -> Option<(Vec<u8>, bool)> {
        // SAFETY: as in `place`.
        unsafe {
            let mut activation: ffi::lua_Debug = std::mem::zeroed();
            if ffi::lua_getstack(self.lua, 0, &mut activation) == 0 {
                return None;
            }
            ffi::lua_getinfo(self.lua, c"n".as_ptr(), &mut activation);
            if activation.name.is_null() {
                return None;
            }
            let is_method = CStr::from_ptr(activation.namewhat) == c"method";
            Some((CStr::from_ptr(activation.name).to_bytes().to_vec(), is_method))
        }
    }

    /// The function `level` calls up from the running one.
    pub fn place(&self, level: c_int) -> Option<Place> {
        // SAFETY: see above; `lua_getstack` fills in what `lua_getinfo` reads, whose strings are alive for now.
        unsafe {
            let mut activation: ffi::lua_Debug = std::mem::zeroed();
            if ffi::lua_getstack(self.lua, level, &mut activation) == 0 {
                return None;
            }
            ffi::lua_getinfo(self.lua, c"Sl".as_ptr(), &mut activation);
            Some(Place {
                is_foreign: CStr::from_ptr(activation.what) == c"C",
                source: CStr::from_ptr(activation.source).to_bytes().to_vec(),
                line: activation.currentline,
            })
        }
    }

    // --- Moving -------------------------------------------------------------------------------------------

    /// Moves the top to `at`, what lies there up.
    pub fn insert(&mut self, at: c_int) {
        // SAFETY: see above.
        unsafe { ffi::lua_insert(self.lua, at) };
    }

    /// Moves the top into the place of what is at `at`.
    pub fn replace(&mut self, at: c_int) {
        // SAFETY: see above.
        unsafe { ffi::lua_replace(self.lua, at) };
    }

    // --- Tables, without their metatables -----------------------------------------------------------------

    /// Replaces the key on top by its value in the table at `table`.
    pub fn get(&mut self, table: c_int) {
        // SAFETY: see above; no metamethod is called.
        unsafe { ffi::lua_rawget_(self.lua, table) };
    }

    /// Replaces the key on top by its value in the table at `table` as scripts see it: with its metatable.
    pub fn look_up(&mut self, table: c_int) -> Result<(), Raise> {
        unsafe extern "C-unwind" fn look_up(lua: *mut lua_State) -> c_int {
            // SAFETY: `call` gives a table and a key, and catches what their metatable raises.
            unsafe { ffi::lua_gettable_(lua, 1) };
            1
        }
        self.push_copy(table);
        // SAFETY: see above.
        unsafe { ffi::lua_pushcclosure(self.lua, look_up, 0) };
        self.insert(-3);
        self.insert(-2);
        self.call(2, 1)
    }

    /// Pushes element `index` of the table at `table`.
    pub fn get_element(&mut self, table: c_int, index: usize) {
        // SAFETY: see above.
        unsafe { ffi::lua_rawgeti_(self.lua, table, index as c_int) };
    }

    /// Pushes a field of the table at `table`, which is not relative to the top.
    pub fn get_field(&mut self, table: c_int, name: &str) {
        self.push_bytes(name.as_bytes());
        self.get(if table < 0 && table > ffi::LUA_REGISTRYINDEX { table - 1 } else { table });
    }

    /// Sets the key below the top to the value on top, and pops both. The key must be neither nil nor no number.
    pub fn set(&mut self, table: c_int) {
        // SAFETY: see above; Lua refuses nil and not-a-number as keys with an error, which callers exclude.
        unsafe { ffi::lua_rawset(self.lua, table) };
    }

    /// Sets element `index` to the value on top, and pops it.
    pub fn set_element(&mut self, table: c_int, index: usize) {
        // SAFETY: see above.
        unsafe { ffi::lua_rawseti_(self.lua, table, index as c_int) };
    }

    /// Sets a field to the value on top, and pops it.
    pub fn set_field(&mut self, table: c_int, name: &str) {
        self.push_bytes(name.as_bytes());
        self.insert(-2);
        self.set(if table < 0 && table > ffi::LUA_REGISTRYINDEX { table - 1 } else { table });
    }

    /// Replaces the key on top by the next one and its value. `false`: there is none, and the key is gone. Begin with nil, and
    /// do not change the table meanwhile.
    pub fn next(&mut self, table: c_int) -> bool {
        // SAFETY: see above; the key is nil or came from here, so it is in the table.
        unsafe { ffi::lua_next(self.lua, table) != 0 }
    }

    /// Pushes the metatable of a value; `false`: it has none.
    pub fn get_metatable(&mut self, at: c_int) -> bool {
        // SAFETY: see above.
        unsafe { ffi::lua_getmetatable(self.lua, at) != 0 }
    }

    /// Gives the table at `at` the one on top as its metatable, and pops that.
    pub fn set_metatable(&mut self, at: c_int) {
        // SAFETY: see above.
        unsafe { ffi::lua_setmetatable(self.lua, at) };
    }

    // --- Calling ------------------------------------------------------------------------------------------

    /// Calls the function below its `arguments`, which lie on top; its results take their place. Error: the value that it
    /// raised takes it.
    pub fn call(&mut self, arguments: c_int, results: c_int) -> Result<(), Raise> {
        let memory = memory_of(self.lua);
        // SAFETY: see above; the call is protected, so nothing jumps over this frame.
        let status = unsafe {
            let was_lifted = std::mem::replace(&mut (*memory).is_lifted, false);
            let status = ffi::lua_pcall(self.lua, arguments, results, 0);
            (*memory).is_lifted = was_lifted;
            status
        };
        if status == ffi::LUA_OK { Ok(()) } else { Err(Raise::Value) }
    }

    /// The same with a function at `handler` that is given the error where it is raised, and returns another.
    pub fn call_handled(
        &mut self,
        arguments: c_int,
        results: c_int,
        handler: c_int,
    ) -> Result<(), Raise> {
        let memory = memory_of(self.lua);
        // SAFETY: as in `call`.
        let status = unsafe {
            let was_lifted = std::mem::replace(&mut (*memory).is_lifted, false);
            let status = ffi::lua_pcall(self.lua, arguments, results, handler);
            (*memory).is_lifted = was_lifted;
            status
        };
        if status == ffi::LUA_OK { Ok(()) } else { Err(Raise::Value) }
    }

    /// Whether it is a function written in Lua.
    pub fn is_own_function(&self, at: c_int) -> bool {
        // SAFETY: see above.
        self.kind(at) == Kind::Function && unsafe { ffi::lua_iscfunction(self.lua, at) == 0 }
    }

    /// Puts a coroutine in the place of the function on top, which it will run.
    pub fn make_coroutine(&mut self) {
        // SAFETY: see above; the new state is on the stack, and has room for a function.
        unsafe {
            let coroutine = ffi::lua_newthread(self.lua);
            self.insert(-2);
            ffi::lua_xmove(self.lua, coroutine, 1);
        }
    }

    /// The word that Lua has for how a coroutine stands; `None`: it is none.
    pub fn coroutine_status(&self, at: c_int) -> Option<&'static str> {
        // SAFETY: see above; a coroutine lives while it is on the stack, and `lua_getstack` fills in what it is given.
        unsafe {
            let coroutine = ffi::lua_tothread(self.lua, at);
            if coroutine.is_null() {
                return None;
            }
            let mut activation: ffi::lua_Debug = std::mem::zeroed();
            Some(match ffi::lua_status(coroutine) {
                _ if coroutine == self.lua => "running",
                ffi::LUA_YIELD => "suspended",
                ffi::LUA_OK if ffi::lua_getstack(coroutine, 0, &mut activation) != 0 => "normal",
                // What it is to run.
                ffi::LUA_OK if ffi::lua_gettop(coroutine) > 0 => "suspended",
                _ => "dead",
            })
        }
    }

    /// Lets the coroutine at `at`, which must be suspended, go on with the `arguments` values on top, until it yields or ends.
    /// Returns how many results take their place. Error: what it raised is on top.
    pub fn resume(&mut self, at: c_int, arguments: c_int) -> Results {
        let memory = memory_of(self.lua);
        // SAFETY: see above; a suspended coroutine is not this state, so that values can move between the two. What it raises
        // ends in `lua_resume`. There is room in it before it is given any; memory is not refused for that, because Lua has
        // nowhere to go with an error that a coroutine has while it does not run.
        unsafe {
            let coroutine = ffi::lua_tothread(self.lua, at);
            if ffi::lua_checkstack(coroutine, arguments) == 0 {
                return Err(Raise::new("too many arguments to resume"));
            }
            ffi::lua_xmove(self.lua, coroutine, arguments);
            lua_setlevel(self.lua, coroutine);
            let was_lifted = std::mem::replace(&mut (*memory).is_lifted, false);
            let status = ffi::lua_resume_(coroutine, arguments);
            (*memory).is_lifted = was_lifted;
            if !matches!(status, ffi::LUA_OK | ffi::LUA_YIELD) {
                ffi::lua_xmove(coroutine, self.lua, 1);
                return Err(Raise::Value);
            }
            let results = ffi::lua_gettop(coroutine);
            if ffi::lua_checkstack(self.lua, results) == 0 {
                return Err(Raise::new("too many results to resume"));
            }
            ffi::lua_xmove(coroutine, self.lua, results);
            Ok(results)
        }
    }

    /// Compiles source text to a function, called `name` in messages. Error: the message is on top. What begins like
    /// compiled code is refused: Lua would believe it. So is what is so long that the parser's `int`s could not count it.
    pub fn load(&mut self, source: &[u8], name: &CStr) -> Result<(), Raise> {
        if source.first() == ffi::LUA_SIGNATURE.first() {
            self.push_bytes(b"compiled code is not accepted");
            return Err(Raise::Value);
        }
        if source.len() > c_int::MAX as usize {
            self.push_bytes(b"chunk is too long");
            return Err(Raise::Value);
        }
        // The parser leaves the name that it makes a string of to the garbage collector. It is this one.
        self.push_bytes(name.to_bytes());
        let (start, length) = (source.as_ptr().cast::<c_char>(), source.len());
        let (lua, memory) = (self.lua, memory_of(self.lua));
        // SAFETY: see above; the parser runs protected.
        let parse = || unsafe {
            let was_lifted = std::mem::replace(&mut (*memory).is_lifted, false);
            let status = ffi::luaL_loadbuffer(lua, start, length, name.as_ptr());
            (*memory).is_lifted = was_lifted;
            status
        };
        let mut status = parse();
        if status == ffi::LUA_ERRMEM {
            // Others may have left garbage.
            self.pop(1);
            self.collect_garbage();
            status = parse();
        }
        self.replace(-2);
        if status == ffi::LUA_OK { Ok(()) } else { Err(Raise::Value) }
    }

    pub fn used_bytes(&self) -> usize {
        // SAFETY: see above.
        unsafe { (*memory_of(self.lua)).used_bytes }
    }

    /// To be asked before much is taken for a value. Error: the state may not have so many more bytes.
    pub fn afford(&self, bytes: usize) -> Result<(), Raise> {
        let memory = memory_of(self.lua);
        // SAFETY: see above.
        let is_short =
            || unsafe { (*memory).limit_bytes.saturating_sub((*memory).used_bytes) < bytes };
        if is_short() {
            self.pulse()?;
            // SAFETY: see above; what is on the stack stays.
            unsafe { ffi::lua_gc(self.lua, ffi::LUA_GCCOLLECT, 0) };
        }
        if is_short() { Err(Raise::new("not enough memory")) } else { Ok(()) }
    }

    /// Runs the garbage collector.
    pub fn collect_garbage(&mut self) {
        // SAFETY: see above; there are no finalizers that could fail.
        unsafe { ffi::lua_gc(self.lua, ffi::LUA_GCCOLLECT, 0) };
    }

    /// What the state was made with. Panics if that is not of this type.
    pub fn context<T: 'static>(&self) -> Rc<T> {
        // SAFETY: see above.
        let context = unsafe { Rc::clone(&(*memory_of(self.lua)).context) };
        context.downcast().expect("the type that the state was made with")
    }

    /// Calls the pulse. To be called about every ten thousand steps by functions whose running time a script decides, such as a
    /// pattern that backtracks. Bytes of this stack stay where they are.
    pub fn pulse(&self) -> Result<(), Raise> {
        // SAFETY: see above.
        let pulse = unsafe { (*memory_of(self.lua)).pulse };
        pulse(self)
    }

    /// To be called at each of many steps, the `step`th, with how many bytes were taken beside the state so far. Now and then it
    /// asks the pulse, and for the memory.
    #[inline]
    pub fn spend(&self, step: usize, bytes: usize) -> Result<(), Raise> {
        if !step.is_multiple_of(10_000) {
            return Ok(());
        }
        self.pulse()?;
        self.afford(bytes + 1)
    }

    /// Has the pulse called before the next instruction.
    pub fn ask_pulse_at_once(&mut self) {
        // SAFETY: see above; the hook keeps to what Lua asks of one.
        unsafe { ffi::lua_sethook(self.lua, Some(ask_pulse), ffi::LUA_MASKCOUNT, 1) };
    }

    /// A number that a library keeps: zero at first.
    pub fn kept(&self, at: usize) -> u64 {
        // SAFETY: see above.
        unsafe { (*memory_of(self.lua)).kept[at] }
    }

    pub fn keep(&mut self, at: usize, number: u64) {
        // SAFETY: see above.
        unsafe { (*memory_of(self.lua)).kept[at] = number };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_program_is_larger_than_the_memory() {
        let mut state = State::new(1 << 23, |_| Ok(()), Rc::new(()));
        let mut stack = state.stack();
        assert!(stack.load("a = a ".repeat(1 << 20).as_bytes(), c"=long").is_err());
        assert_eq!(stack.bytes(-1), Some(&b"not enough memory"[..]));
        assert!(stack.load(b"a = a", c"=short").is_ok());
    }
}
