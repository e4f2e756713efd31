//! A safe wrapper for the Lua 5.1 C API: a state with memory accounting, the stack of the running
//! function, and Lua functions written in Rust.
//!
//! **Errors.** Lua raises errors with `longjmp`, which runs no destructors. An error must therefore
//! never be raised while a Rust value is alive:
//!
//! - This module uses only API functions that cannot fail except by running out of memory.
//! - The memory limit never fails an allocation while Rust code runs ([`LuaStateData`]).
//! - A Rust function returns its error to [`enter`], which raises it after all values have been
//!   dropped.
//!
//! **Memory** comes from a [`LuaMemory`]. Its limit is enforced while Lua code runs. If a Rust
//! function exceeds the limit, the script fails when that function returns.

mod stack;

use std::any::Any;
use std::ffi::{c_int, c_void};
use std::marker::PhantomData;
use std::rc::Rc;

use mlua_sys::{self as ffi, lua_State};

use crate::memory::LuaMemory;

/// The Lua standard libraries that are exposed to scripts, at least in part.
#[derive(Clone, Copy, Debug)]
pub enum Library {
    /// Lua's base library, including `coroutine`.
    Base,
    Table,
    String,
    Math,
    Os,
}

/// Pseudo-index of the Lua registry, a table that scripts cannot access.
pub const REGISTRY: c_int = ffi::LUA_REGISTRYINDEX;

/// Result count that makes a call return all its results (`LUA_MULTRET`).
pub const ALL: c_int = ffi::LUA_MULTRET;

/// A handle to a value stored in the Lua registry, which protects the value from garbage
/// collection.
#[derive(Debug, PartialEq, Eq)]
pub struct Reference(c_int);

impl Reference {
    /// Identifies the reference among those of its state, until it is forgotten.
    pub(crate) fn number(&self) -> c_int {
        self.0
    }
}

/// The current source location of a function on the Lua call stack.
#[derive(Debug, PartialEq, Eq)]
pub struct SourceLocation {
    /// Whether the function is written in C or Rust, and so has no line numbers.
    pub is_foreign: bool,
    /// The chunk name (source name) under which a Lua function was loaded.
    pub source: Vec<u8>,
    pub line: c_int,
}

/// The type of a Lua value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LuaType {
    /// The Lua stack index holds no value (`LUA_TNONE`).
    None,
    Nil,
    Boolean,
    Number,
    String,
    Table,
    Function,
    /// Full userdata, light userdata or a thread.
    Other,
}

/// An error raised by a Lua function written in Rust.
#[derive(Debug)]
pub enum LuaError {
    /// A Lua error message to raise, prefixed with the caller's source location as Lua's built-in
    /// functions do.
    Message(Vec<u8>),
    /// Raise the value on top of the Lua stack as the error.
    Value,
    /// Abort the Lua script with this message, which it cannot recover from by catching it. See
    /// [`PeriodicHook`].
    End(Vec<u8>),
}

impl LuaError {
    pub fn new(text: impl Into<String>) -> LuaError {
        LuaError::Message(text.into().into_bytes())
    }

    /// Builds Lua's "bad argument" error for argument `at` of `function`, with `what` as the
    /// reason.
    pub fn argument(at: c_int, function: &str, what: &str) -> LuaError {
        LuaError::new(format!("bad argument #{at} to '{function}' ({what})"))
    }
}

/// Returns the pseudo-index of the running closure's upvalue `index`, counted from 1.
pub const fn captured(index: c_int) -> c_int {
    ffi::lua_upvalueindex(index)
}

/// The return value of a Lua function written in Rust: the number of results that it left on top of
/// the stack.
pub type Results = Result<c_int, LuaError>;

/// The periodic hook, called at intervals while Lua runs. An error from the hook aborts the script:
/// it is raised again at every instruction, so the script cannot recover by catching it.
pub type PeriodicHook = fn(&Stack) -> Result<(), LuaError>;

/// The number of integer slots in a Lua state where libraries such as `math.random` keep their
/// state.
const KEPT: usize = 11;

/// Data attached to a Lua state: memory accounting, and the context that Rust functions need.
struct LuaStateData {
    heap: LuaMemory,
    /// The embedder's data attached to a Lua state, which Rust functions called from Lua get from
    /// [`Stack::context`].
    context: Rc<dyn Any>,
    pulse: PeriodicHook,
    kept: [u64; KEPT],
}

unsafe extern "C" fn allocate(
    memory: *mut c_void,
    old: *mut c_void,
    old_bytes: usize,
    new_bytes: usize,
) -> *mut c_void {
    // SAFETY: `LuaState::new` passed this pointer to Lua, and it stays valid as long as the state.
    // No other reference to it exists while Lua calls the allocator. Lua passes only blocks from
    // there, with their sizes.
    unsafe { (*memory.cast::<LuaStateData>()).heap.resize(old.cast(), old_bytes, new_bytes).cast() }
}

/// Returns the [`LuaStateData`] attached to a live Lua state.
fn memory_of(lua: *mut lua_State) -> *mut LuaStateData {
    let mut memory = std::ptr::null_mut();
    // SAFETY: The state is alive. The call writes the pointer that `LuaState::new` passed to Lua.
    unsafe { ffi::lua_getallocf(lua, &mut memory) };
    memory.cast()
}

/// A Lua state. It runs one script at a time.
pub struct LuaState {
    lua: *mut lua_State,
    memory: *mut LuaStateData,
}

impl LuaState {
    pub fn new(limit_bytes: usize, pulse: PeriodicHook, context: Rc<dyn Any>) -> LuaState {
        let memory = Box::new(LuaStateData {
            heap: LuaMemory::new(limit_bytes),
            context,
            pulse,
            kept: [0; KEPT],
        });
        let memory = Box::into_raw(memory);
        // SAFETY: The allocator follows Lua's contract, and its user data lives until `drop` has
        // closed the state.
        let lua = unsafe { ffi::lua_newstate(allocate, memory.cast()) };
        assert!(!lua.is_null(), "failed to allocate a Lua state");
        let mut state = LuaState { lua, memory };
        // Intern these messages now and keep them alive. Lua creates them at points where it cannot
        // handle an allocation failure.
        for text in [&b"error in error handling"[..], b"C stack overflow"] {
            let mut stack = state.stack();
            stack.push_bytes(text);
            stack.refer();
        }
        state
    }

    /// Returns the state's stack, for use while no Lua function is running.
    pub fn stack(&mut self) -> Stack<'_> {
        Stack { lua: self.lua, state: PhantomData }
    }

    /// Returns the state's memory, including its free blocks.
    pub fn used_bytes(&self) -> usize {
        // SAFETY: `memory` lives as long as `self`, and Lua is not running.
        unsafe { (*self.memory).heap.total_bytes() }
    }

    /// Makes Lua call the periodic hook, which can suspend or abort the script, every
    /// `instructions` VM instructions.
    pub fn watch(&mut self, instructions: c_int) {
        // SAFETY: The state is alive and not running, and the hook follows Lua's contract for
        // hooks.
        unsafe { ffi::lua_sethook(self.lua, Some(count_hook), ffi::LUA_MASKCOUNT, instructions) };
    }
}

/// The count hook registered with Lua. Calls the state's [`PeriodicHook`] and raises its error.
unsafe extern "C-unwind" fn count_hook(lua: *mut lua_State, _: *mut ffi::lua_Debug) {
    /// Runs the Lua script's periodic hook, and returns whether the script may continue. On
    /// `false`, the error is on top of the stack, and the hook then fires at every instruction.
    fn goes_on(lua: *mut lua_State) -> bool {
        let mut stack = Stack { lua, state: PhantomData };
        let memory = memory_of(lua);
        // SAFETY: `memory` lives as long as the state, and only this thread accesses it.
        unsafe { (*memory).heap.is_limit_suspended = true };
        let result = stack.pulse();
        if let Err(LuaError::Message(text) | LuaError::End(text)) = &result {
            stack.push_bytes(text);
        }
        // SAFETY: As above. After an error the hook runs at every instruction, so the script cannot
        // keep running by catching the error.
        unsafe {
            if result.is_err() {
                ffi::lua_sethook(lua, Some(count_hook), ffi::LUA_MASKCOUNT, 1);
            }
            (*memory).heap.is_limit_suspended = false;
        }
        result.is_ok()
    }
    if !goes_on(lua) {
        // SAFETY: The error is on the stack, and no value with a destructor is alive in this frame.
        unsafe { ffi::lua_error(lua) };
    }
}

impl Drop for LuaState {
    fn drop(&mut self) {
        // SAFETY: The state is not running. It is closed before `memory`, which its allocator uses,
        // is freed.
        unsafe {
            ffi::lua_close(self.lua);
            drop(Box::from_raw(self.memory));
        }
    }
}

/// A Rust function that Lua can call. It returns its error instead of raising it.
pub trait Callable: Fn(&mut Stack) -> Results + Copy + 'static {}
impl<F: Fn(&mut Stack) -> Results + Copy + 'static> Callable for F {}

unsafe extern "C-unwind" {
    /// Lua's C API function that copies the count of nested C calls from the Lua thread `from` to
    /// `to`.
    fn lua_setlevel(from: *mut lua_State, to: *mut lua_State);
}

/// The C trampoline through which Lua calls the Rust function `F`, which must be zero-sized.
/// Returns its result count, or raises its error as a Lua error.
unsafe extern "C-unwind" fn enter<F: Callable>(lua: *mut lua_State) -> c_int {
    /// Calls the Rust function `F` for Lua with the memory limit suspended, and returns its result
    /// count. Fails if `F` does, or if the limit is exceeded afterwards; the error is then on top
    /// of the stack.
    fn run<F: Callable>(lua: *mut lua_State) -> Result<c_int, ()> {
        const { assert!(size_of::<F>() == 0, "the function must be zero-sized") };
        // SAFETY: Reading a zero-sized value from a dangling pointer is valid, and `F` is inhabited
        // because a value of it was passed to `push_function`.
        let function: F = unsafe { std::ptr::NonNull::dangling().read() };
        let memory = memory_of(lua);
        // SAFETY: `memory` lives as long as the state, and only this thread accesses it.
        unsafe { (*memory).heap.is_limit_suspended = true };
        let mut stack = Stack { lua, state: PhantomData };
        let results = function(&mut stack).map_err(|raise| match raise {
            LuaError::Value => {}
            LuaError::End(text) => {
                stack.set_top(0);
                stack.push_bytes(&text);
                stack.run_hook_next_instruction();
            }
            LuaError::Message(text) => {
                // The function may have filled the stack, so clear it first.
                stack.set_top(0);
                stack.push_place(1);
                let place = stack.bytes(-1).unwrap_or_default().to_vec();
                stack.push_bytes(&[place, text].concat());
            }
        });
        // SAFETY: as above.
        let is_over = || unsafe { (*memory).heap.is_exceeded() };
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
        unsafe { (*memory).heap.is_limit_suspended = false };
        results
    }
    match run::<F>(lua) {
        Ok(results) => results,
        // SAFETY: The error is on the stack, and no value with a destructor is alive in this frame.
        Err(()) => unsafe { ffi::lua_error(lua) },
    }
}

/// The Lua stack of the running function. Its arguments start at index 1. Negative indices count
/// from the top.
pub struct Stack<'a> {
    lua: *mut lua_State,
    state: PhantomData<&'a mut LuaState>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compilation_respects_the_memory_limit() {
        let mut state = LuaState::new(1 << 23, |_| Ok(()), Rc::new(()));
        let mut stack = state.stack();
        assert!(stack.load("a = a ".repeat(1 << 20).as_bytes(), c"=long").is_err());
        assert_eq!(stack.bytes(-1), Some(&b"not enough memory"[..]));
        assert!(stack.load(b"a = a", c"=short").is_ok());
    }
}
