//! The operations on a [`Stack`]. The [parent module](super) explains errors and the memory limit.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::ops::Range;
use std::rc::Rc;

use mlua_sys::{self as ffi, lua_State};
use ringfort_resp::text::printf::as_lua;

use super::{
    Callable, Library, LuaError, LuaType, Reference, Results, SourceLocation, Stack, count_hook,
    enter, lua_setlevel, memory_of,
};

// Safety argument for all methods below: the state is alive and belongs to this thread, because a
// `Stack` either borrows it or was created by `enter` for the duration of a call. The caller must
// pass valid indices. A wrong index within the stack only yields a wrong value. For an index above
// the top, callers check `kind` first, which Lua supports for any index within the space guaranteed
// by `reserve`.
impl Stack<'_> {
    pub fn top(&self) -> c_int {
        // SAFETY: The state is alive; see the note on `impl Stack`.
        unsafe { ffi::lua_gettop(self.lua) }
    }

    /// Sets the stack size to `top`, removing values above it or padding with nil.
    pub fn set_top(&mut self, top: c_int) {
        // SAFETY: The state is alive; see the note on `impl Stack`.
        unsafe { ffi::lua_settop(self.lua, top) };
    }

    pub fn pop(&mut self, count: c_int) {
        self.set_top(-count - 1);
    }

    /// Ensures space for `count` more values on the Lua stack. A function starts with 20 free
    /// slots. Fails if the stack cannot grow that far.
    pub fn reserve(&mut self, count: c_int) -> Result<(), LuaError> {
        // SAFETY: see above; the memory limit does not apply while Rust code runs.
        match unsafe { ffi::lua_checkstack(self.lua, count) } {
            0 => Err(LuaError::new("stack overflow")),
            _ => Ok(()),
        }
    }

    #[inline]
    pub fn kind(&self, at: c_int) -> LuaType {
        // SAFETY: The state is alive; see the note on `impl Stack`.
        match unsafe { ffi::lua_type(self.lua, at) } {
            ffi::LUA_TNONE => LuaType::None,
            ffi::LUA_TNIL => LuaType::Nil,
            ffi::LUA_TBOOLEAN => LuaType::Boolean,
            ffi::LUA_TNUMBER => LuaType::Number,
            ffi::LUA_TSTRING => LuaType::String,
            ffi::LUA_TTABLE => LuaType::Table,
            ffi::LUA_TFUNCTION => LuaType::Function,
            _ => LuaType::Other,
        }
    }

    /// Returns the type name of the value at `at`, as Lua's `type` would.
    pub fn kind_name(&self, at: c_int) -> &'static str {
        // SAFETY: see above; the names are static strings in Lua.
        let name =
            unsafe { CStr::from_ptr(ffi::lua_typename(self.lua, ffi::lua_type(self.lua, at))) };
        name.to_str().unwrap_or("value")
    }

    /// Returns whether the value at `at` is truthy: neither nil nor false.
    pub fn truth(&self, at: c_int) -> bool {
        // SAFETY: The state is alive; see the note on `impl Stack`.
        unsafe { ffi::lua_toboolean(self.lua, at) != 0 }
    }

    /// Returns the value at Lua stack index `at` if it is a number or a numeric string.
    #[inline]
    pub fn number(&self, at: c_int) -> Option<f64> {
        // SAFETY: The state is alive; see the note on `impl Stack`.
        unsafe {
            // Lua returns zero for other values.
            let number = ffi::lua_tonumber(self.lua, at);
            (number != 0.0 || ffi::lua_isnumber(self.lua, at) != 0).then_some(number)
        }
    }

    /// Returns the bytes of the value at `at` if it is a string. Numbers are not converted.
    #[inline]
    pub fn bytes(&self, at: c_int) -> Option<&[u8]> {
        let mut length = 0;
        // SAFETY: see above. A string is not moved or freed while it is on the stack, and the stack
        // does not change while `self` is borrowed.
        unsafe {
            if ffi::lua_type(self.lua, at) != ffi::LUA_TSTRING {
                return None;
            }
            let start = ffi::lua_tolstring(self.lua, at, &mut length);
            Some(std::slice::from_raw_parts(start.cast(), length))
        }
    }

    /// Returns a copy of the string at `at`, or a number formatted as Lua does. Returns `None` for
    /// other types.
    pub fn text(&self, at: c_int) -> Option<Vec<u8>> {
        if let Some(bytes) = self.bytes(at) {
            return Some(bytes.to_vec());
        }
        let number = (self.kind(at) == LuaType::Number).then(|| self.number(at))??;
        Some(as_lua(number).into_bytes())
    }

    /// Returns whether the value at `at` is `cjson.null`, a null light userdata.
    pub fn is_null(&self, at: c_int) -> bool {
        // SAFETY: The state is alive; see the note on `impl Stack`.
        unsafe {
            ffi::lua_type(self.lua, at) == ffi::LUA_TLIGHTUSERDATA
                && ffi::lua_touserdata(self.lua, at).is_null()
        }
    }

    /// Returns the length of the string at `at`, or the array length of the table there.
    pub fn len(&self, at: c_int) -> usize {
        // SAFETY: The state is alive; see the note on `impl Stack`.
        unsafe { ffi::lua_objlen(self.lua, at) }
    }

    // --- Pushing
    // ------------------------------------------------------------------------------------------

    pub fn push_nil(&mut self) {
        // SAFETY: The state is alive; see the note on `impl Stack`.
        unsafe { ffi::lua_pushnil(self.lua) };
    }

    pub fn push_boolean(&mut self, value: bool) {
        // SAFETY: The state is alive; see the note on `impl Stack`.
        unsafe { ffi::lua_pushboolean(self.lua, value.into()) };
    }

    pub fn push_number(&mut self, value: f64) {
        // SAFETY: The state is alive; see the note on `impl Stack`.
        unsafe { ffi::lua_pushnumber(self.lua, value) };
    }

    #[inline]
    pub fn push_bytes(&mut self, bytes: &[u8]) {
        // SAFETY: see above; Lua copies the bytes.
        unsafe { ffi::lua_pushlstring_(self.lua, bytes.as_ptr().cast(), bytes.len()) };
    }

    /// Pushes `cjson.null`: a light userdata that is truthy and equal to itself.
    pub fn push_null(&mut self) {
        // SAFETY: see above; the pointer is never dereferenced.
        unsafe { ffi::lua_pushlightuserdata(self.lua, std::ptr::null_mut()) };
    }

    /// Pushes the byte range `part` of the string at Lua stack index `at` as a new string. Fails if
    /// that would exceed the memory limit. Panics if the range is out of bounds.
    pub fn push_part(&mut self, at: c_int, part: Range<usize>) -> Result<(), LuaError> {
        self.afford(part.len())?;
        let part = &self.bytes(at).unwrap_or_default()[part];
        // SAFETY: see above; the string is not moved or freed while it is on the stack, and Lua
        // copies the bytes.
        unsafe { ffi::lua_pushlstring_(self.lua, part.as_ptr().cast(), part.len()) };
        Ok(())
    }

    pub fn push_copy(&mut self, at: c_int) {
        // SAFETY: The state is alive; see the note on `impl Stack`.
        unsafe { ffi::lua_pushvalue(self.lua, at) };
    }

    /// Pushes a new table, preallocated for `elements` array elements and `fields` other entries.
    pub fn push_table(&mut self, elements: usize, fields: usize) {
        /// The most slots preallocated for a new Lua table, because the declared count may exceed
        /// the actual data.
        const ROOM_MAX: usize = 1 << 16;
        let room = |count: usize| count.min(ROOM_MAX) as c_int;
        // SAFETY: The state is alive; see the note on `impl Stack`.
        unsafe { ffi::lua_createtable(self.lua, room(elements), room(fields)) };
    }

    /// Pushes a Rust function on the Lua stack, so that Lua can call it. A closure that captures
    /// data fails to compile.
    pub fn push_function<F: Callable>(&mut self, _function: F) {
        // SAFETY: see above; `enter` follows Lua's contract for C functions.
        unsafe { ffi::lua_pushcclosure(self.lua, enter::<F>, 0) };
    }

    /// Pushes a Rust function that takes the top `count` values as its upvalues. The function
    /// accesses them through [`captured`](super::captured).
    pub fn push_closure<F: Callable>(&mut self, _function: F, count: c_int) {
        // SAFETY: as above.
        unsafe { ffi::lua_pushcclosure(self.lua, enter::<F>, count) };
    }

    /// Sets the field `name` of the table at Lua stack index `table` to a Rust function.
    pub fn set_function<F: Callable>(&mut self, table: c_int, name: &str, function: F) {
        self.push_bytes(name.as_bytes());
        self.push_function(function);
        self.set(if table < 0 && table > ffi::LUA_REGISTRYINDEX { table - 2 } else { table });
    }

    /// Pushes the source location of the function `level` calls up the call stack, such as
    /// `user_script:1: `. Pushes an empty string if there is none.
    pub fn push_place(&mut self, level: c_int) {
        // SAFETY: The state is alive; see the note on `impl Stack`.
        unsafe { ffi::luaL_where(self.lua, level) };
    }

    /// Opens a Lua standard library, which defines its globals.
    pub fn open(&mut self, library: Library) {
        let open = match library {
            Library::Base => ffi::luaopen_base,
            Library::Table => ffi::luaopen_table,
            Library::String => ffi::luaopen_string,
            Library::Math => ffi::luaopen_math,
            Library::Os => ffi::luaopen_os,
        };
        // SAFETY: see above; these functions can fail only by running out of memory.
        unsafe {
            ffi::lua_pushcclosure(self.lua, open, 0);
            ffi::lua_call(self.lua, 0, 0);
        }
    }

    /// Pushes the table of globals.
    pub fn push_globals(&mut self) {
        self.push_copy(ffi::LUA_GLOBALSINDEX);
    }

    /// Pops a table and makes it the table of globals.
    pub fn set_globals(&mut self) {
        self.replace(ffi::LUA_GLOBALSINDEX);
    }

    /// Pops a value from the Lua stack, stores it in the Lua registry and returns a handle to it.
    pub fn refer(&mut self) -> Reference {
        // SAFETY: The state is alive; see the note on `impl Stack`.
        Reference(unsafe { ffi::luaL_ref(self.lua, ffi::LUA_REGISTRYINDEX) })
    }

    pub fn push_referred(&mut self, reference: &Reference) {
        self.get_element(ffi::LUA_REGISTRYINDEX, reference.0 as usize);
    }

    pub fn forget(&mut self, reference: Reference) {
        // SAFETY: see above; the reference came from `refer` and cannot be cloned, so it is
        // released only once.
        unsafe { ffi::luaL_unref(self.lua, ffi::LUA_REGISTRYINDEX, reference.0) };
    }

    /// Returns the name by which the running function was called, and whether it was a method call
    /// such as `text:rep(3)`. Returns `None` if Lua cannot determine the name.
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

    /// Returns the source location of the function `level` calls up from the running one, or `None`
    /// if the call stack is not that deep.
    pub fn place(&self, level: c_int) -> Option<SourceLocation> {
        // SAFETY: see above; `lua_getstack` initializes the fields that `lua_getinfo` reads, and
        // the strings stay valid until they are copied.
        unsafe {
            let mut activation: ffi::lua_Debug = std::mem::zeroed();
            if ffi::lua_getstack(self.lua, level, &mut activation) == 0 {
                return None;
            }
            ffi::lua_getinfo(self.lua, c"Sl".as_ptr(), &mut activation);
            Some(SourceLocation {
                is_foreign: CStr::from_ptr(activation.what) == c"C",
                source: CStr::from_ptr(activation.source).to_bytes().to_vec(),
                line: activation.currentline,
            })
        }
    }

    // --- Moving
    // -------------------------------------------------------------------------------------------

    /// Moves the top value of the Lua stack to index `at`, shifting the values from there upwards.
    pub fn insert(&mut self, at: c_int) {
        // SAFETY: The state is alive; see the note on `impl Stack`.
        unsafe { ffi::lua_insert(self.lua, at) };
    }

    /// Pops the top value and stores it at index `at`, overwriting the value there.
    pub fn replace(&mut self, at: c_int) {
        // SAFETY: The state is alive; see the note on `impl Stack`.
        unsafe { ffi::lua_replace(self.lua, at) };
    }

    // --- Raw table access
    // -------------------------------------------------------------------------

    /// Replaces the key on top of the stack with its value in the table at `table`. Ignores
    /// metamethods.
    pub fn get(&mut self, table: c_int) {
        // SAFETY: see above; no metamethod is called.
        unsafe { ffi::lua_rawget_(self.lua, table) };
    }

    /// Replaces the key on top of the stack with its value in the table at `table`, honouring
    /// `__index` as a script's lookup would.
    pub fn look_up(&mut self, table: c_int) -> Result<(), LuaError> {
        unsafe extern "C-unwind" fn look_up(lua: *mut lua_State) -> c_int {
            // SAFETY: `call` passes a table and a key, and catches any error raised by a
            // metamethod.
            unsafe { ffi::lua_gettable_(lua, 1) };
            1
        }
        self.push_copy(table);
        // SAFETY: The state is alive; see the note on `impl Stack`.
        unsafe { ffi::lua_pushcclosure(self.lua, look_up, 0) };
        self.insert(-3);
        self.insert(-2);
        self.call(2, 1)
    }

    /// Pushes element `index` of the table at `table`.
    pub fn get_element(&mut self, table: c_int, index: usize) {
        // SAFETY: The state is alive; see the note on `impl Stack`.
        unsafe { ffi::lua_rawgeti_(self.lua, table, index as c_int) };
    }

    /// Pushes the field `name` of the table at `table`. Ignores metamethods.
    pub fn get_field(&mut self, table: c_int, name: &str) {
        self.push_bytes(name.as_bytes());
        self.get(if table < 0 && table > ffi::LUA_REGISTRYINDEX { table - 1 } else { table });
    }

    /// Pops a value (top) and a key (below it) and stores them in the table at `table`. The key
    /// must not be nil or NaN.
    pub fn set(&mut self, table: c_int) {
        // SAFETY: see above; Lua raises an error for nil and NaN keys, which callers rule out.
        unsafe { ffi::lua_rawset(self.lua, table) };
    }

    /// Pops a value and stores it as element `index` of the table at `table`.
    pub fn set_element(&mut self, table: c_int, index: usize) {
        // SAFETY: The state is alive; see the note on `impl Stack`.
        unsafe { ffi::lua_rawseti_(self.lua, table, index as c_int) };
    }

    /// Pops a value and stores it as field `name` of the table at `table`.
    pub fn set_field(&mut self, table: c_int, name: &str) {
        self.push_bytes(name.as_bytes());
        self.insert(-2);
        self.set(if table < 0 && table > ffi::LUA_REGISTRYINDEX { table - 1 } else { table });
    }

    /// Iterates over the table at `table`: pops a key and pushes the next key and its value.
    /// Returns `false` and pushes nothing at the end. Start with a nil key, and do not modify the
    /// table during the iteration.
    pub fn next(&mut self, table: c_int) -> bool {
        // SAFETY: see above; the key is nil or was returned by this function, so it is in the
        // table.
        unsafe { ffi::lua_next(self.lua, table) != 0 }
    }

    /// Pushes the metatable of the value at `at`. Returns `false` and pushes nothing if it has
    /// none.
    pub fn get_metatable(&mut self, at: c_int) -> bool {
        // SAFETY: The state is alive; see the note on `impl Stack`.
        unsafe { ffi::lua_getmetatable(self.lua, at) != 0 }
    }

    /// Pops a table and sets it as the metatable of the table at `at`.
    pub fn set_metatable(&mut self, at: c_int) {
        // SAFETY: The state is alive; see the note on `impl Stack`.
        unsafe { ffi::lua_setmetatable(self.lua, at) };
    }

    // --- Calling
    // ------------------------------------------------------------------------------------------

    /// Makes a protected Lua call (`lua_pcall`) of the function below the top `arguments` values.
    /// The function and its arguments are replaced with `results` return values, or with the raised
    /// value on error.
    pub fn call(&mut self, arguments: c_int, results: c_int) -> Result<(), LuaError> {
        // To Lua, index 0 means that there is no error handler.
        self.call_handled(arguments, results, 0)
    }

    /// Like [`Stack::call`], with an error handler at index `handler`. The handler runs where the
    /// error is raised, and its result replaces the error.
    pub fn call_handled(
        &mut self,
        arguments: c_int,
        results: c_int,
        handler: c_int,
    ) -> Result<(), LuaError> {
        let memory = memory_of(self.lua);
        // SAFETY: see above; the call is protected, so no `longjmp` crosses this frame.
        let status = unsafe {
            let was_lifted = std::mem::replace(&mut (*memory).heap.is_limit_suspended, false);
            let status = ffi::lua_pcall(self.lua, arguments, results, handler);
            (*memory).heap.is_limit_suspended = was_lifted;
            status
        };
        if status == ffi::LUA_OK { Ok(()) } else { Err(LuaError::Value) }
    }

    /// Returns whether the value at `at` is a function written in Lua.
    pub fn is_lua_function(&self, at: c_int) -> bool {
        // SAFETY: The state is alive; see the note on `impl Stack`.
        self.kind(at) == LuaType::Function && unsafe { ffi::lua_iscfunction(self.lua, at) == 0 }
    }

    /// Returns an address that identifies the table or function at `at` while it is alive.
    pub fn address(&self, at: c_int) -> *const c_void {
        // SAFETY: see above.
        unsafe { ffi::lua_topointer(self.lua, at) }
    }

    /// Pushes upvalue `number`, counted from 1, of the function at `at`. Returns false, and pushes
    /// nothing, if there is no such upvalue.
    pub fn push_upvalue(&mut self, at: c_int, number: c_int) -> bool {
        // SAFETY: see above; the call checks the value's type and the number.
        !unsafe { ffi::lua_getupvalue(self.lua, at, number) }.is_null()
    }

    /// Returns the bytecode of the function at `at`, or `None` if it is not written in Lua.
    pub fn bytecode(&mut self, at: c_int) -> Option<Vec<u8>> {
        unsafe extern "C-unwind" fn append(
            _: *mut lua_State,
            part: *const c_void,
            bytes: usize,
            code: *mut c_void,
        ) -> c_int {
            if bytes > 0 {
                // SAFETY: `code` is the vector below, and Lua passes `bytes` readable bytes.
                unsafe {
                    let part = std::slice::from_raw_parts(part.cast(), bytes);
                    (*code.cast::<Vec<u8>>()).extend_from_slice(part);
                }
            }
            0
        }
        let mut code = Vec::<u8>::new();
        self.push_copy(at);
        // SAFETY: see above; `append` uses the vector only during this call.
        let status = unsafe { ffi::lua_dump(self.lua, append, (&raw mut code).cast(), 0) };
        self.pop(1);
        (status == 0).then_some(code)
    }

    /// Replaces the function on top of the stack with a new coroutine that will run it.
    pub fn make_coroutine(&mut self) {
        // SAFETY: see above; the new thread is anchored on the stack and has space for one
        // function.
        unsafe {
            let coroutine = ffi::lua_newthread(self.lua);
            self.insert(-2);
            ffi::lua_xmove(self.lua, coroutine, 1);
        }
    }

    /// Returns the status of the coroutine at `at`, as `coroutine.status` does, or `None` if the
    /// value is not a coroutine.
    pub fn coroutine_status(&self, at: c_int) -> Option<&'static str> {
        // SAFETY: see above; a coroutine stays alive while it is on the stack, and `lua_getstack`
        // only writes to `activation`.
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
                // Not started yet: its function is still on its stack.
                ffi::LUA_OK if ffi::lua_gettop(coroutine) > 0 => "suspended",
                _ => "dead",
            })
        }
    }

    /// Resumes the suspended coroutine at `at` with the top `arguments` values, and runs it until
    /// it yields or returns. Returns the number of results, which replace the arguments. If the
    /// coroutine raises an error, that error is on top of the stack.
    pub fn resume(&mut self, at: c_int, arguments: c_int) -> Results {
        let memory = memory_of(self.lua);
        // SAFETY: see above; a suspended coroutine is a different thread from this one, so values
        // can be moved between them. `lua_resume` catches its errors. Stack space is reserved
        // before values are moved. The memory limit does not apply to that, because Lua cannot
        // handle an error in a coroutine that is not running.
        unsafe {
            let coroutine = ffi::lua_tothread(self.lua, at);
            if ffi::lua_checkstack(coroutine, arguments) == 0 {
                return Err(LuaError::new("too many arguments to resume"));
            }
            ffi::lua_xmove(self.lua, coroutine, arguments);
            lua_setlevel(self.lua, coroutine);
            let was_lifted = std::mem::replace(&mut (*memory).heap.is_limit_suspended, false);
            let status = ffi::lua_resume_(coroutine, arguments);
            (*memory).heap.is_limit_suspended = was_lifted;
            if !matches!(status, ffi::LUA_OK | ffi::LUA_YIELD) {
                ffi::lua_xmove(coroutine, self.lua, 1);
                return Err(LuaError::Value);
            }
            let results = ffi::lua_gettop(coroutine);
            if ffi::lua_checkstack(self.lua, results) == 0 {
                return Err(LuaError::new("too many results to resume"));
            }
            ffi::lua_xmove(coroutine, self.lua, results);
            Ok(results)
        }
    }

    /// Compiles `source` and pushes the resulting function. `name` is the chunk name in messages.
    /// On error, pushes the message instead.
    ///
    /// Rejects bytecode, which Lua does not validate, and source long enough to overflow the
    /// parser's `int` counters.
    pub fn load(&mut self, source: &[u8], name: &CStr) -> Result<(), LuaError> {
        if source.first() == ffi::LUA_SIGNATURE.first() {
            self.push_bytes(b"compiled code is not accepted");
            return Err(LuaError::Value);
        }
        if source.len() > c_int::MAX as usize {
            self.push_bytes(b"chunk is too long");
            return Err(LuaError::Value);
        }
        // The parser interns the chunk name without protecting it from garbage collection. Pushing
        // the same string here keeps it alive.
        self.push_bytes(name.to_bytes());
        let start = source.as_ptr().cast::<c_char>();
        let length = source.len();
        let lua = self.lua;
        let memory = memory_of(lua);
        // SAFETY: see above; the parser runs in protected mode.
        let parse = || unsafe {
            let was_lifted = std::mem::replace(&mut (*memory).heap.is_limit_suspended, false);
            let status = ffi::luaL_loadbuffer(lua, start, length, name.as_ptr());
            (*memory).heap.is_limit_suspended = was_lifted;
            status
        };
        let mut status = parse();
        if status == ffi::LUA_ERRMEM {
            // Earlier scripts may have left garbage. Collect it and retry.
            self.pop(1);
            self.collect_garbage();
            status = parse();
        }
        self.replace(-2);
        if status == ffi::LUA_OK { Ok(()) } else { Err(LuaError::Value) }
    }

    pub fn used_bytes(&self) -> usize {
        // SAFETY: The state is alive; see the note on `impl Stack`.
        unsafe { (*memory_of(self.lua)).heap.used_bytes }
    }

    /// Checks that `bytes` more bytes fit within the memory limit, collecting garbage first if
    /// necessary. Call this before a large allocation.
    #[inline]
    pub fn afford(&self, bytes: usize) -> Result<(), LuaError> {
        let memory = memory_of(self.lua);
        // SAFETY: The state is alive; see the note on `impl Stack`.
        let is_short = || unsafe { (*memory).heap.available_bytes() < bytes };
        if is_short() {
            self.pulse()?;
            // SAFETY: see above; values on the stack are not collected.
            unsafe { ffi::lua_gc(self.lua, ffi::LUA_GCCOLLECT, 0) };
        }
        if is_short() { Err(LuaError::new("not enough memory")) } else { Ok(()) }
    }

    /// Runs Lua's garbage collector, and returns the free memory to the heap.
    pub fn collect_garbage(&mut self) {
        // SAFETY: see above; no finalizers exist that could fail.
        unsafe { ffi::lua_gc(self.lua, ffi::LUA_GCCOLLECT, 0) };
        self.trim();
    }

    /// Returns the free memory to the heap.
    pub fn trim(&mut self) {
        // SAFETY: The state is alive; see the note on `impl Stack`.
        unsafe { (*memory_of(self.lua)).heap.trim() };
    }

    /// Runs a short step of Lua's garbage collector. Returns whether that has ended a cycle.
    pub fn collect_some_garbage(&mut self) -> bool {
        // SAFETY: see above; no finalizers exist that could fail.
        unsafe { ffi::lua_gc(self.lua, ffi::LUA_GCSTEP, 0) == 1 }
    }

    /// Returns the context passed to [`LuaState::new`](super::LuaState::new). Panics if its type is not `T`.
    pub fn context<T: 'static>(&self) -> Rc<T> {
        // SAFETY: The state is alive; see the note on `impl Stack`.
        let context = unsafe { Rc::clone(&(*memory_of(self.lua)).context) };
        context.downcast().expect("context has the type that was passed to State::new")
    }

    /// Calls the periodic hook, which can suspend the Lua script or return an error that aborts it.
    /// Functions whose running time the script controls, such as pattern matching, must call this
    /// about every 10,000 steps. Strings on this stack remain valid.
    pub fn pulse(&self) -> Result<(), LuaError> {
        // SAFETY: The state is alive; see the note on `impl Stack`.
        let pulse = unsafe { (*memory_of(self.lua)).pulse };
        pulse(self)
    }

    /// If `step`, the iteration count of a long loop, is a multiple of 10,000: calls the periodic
    /// hook that can suspend or abort the Lua script, and checks that `bytes`, which the loop has
    /// allocated outside Lua, fit in the memory limit. Otherwise does nothing.
    #[inline]
    pub fn spend(&self, step: usize, bytes: usize) -> Result<(), LuaError> {
        if !step.is_multiple_of(10_000) {
            return Ok(());
        }
        self.pulse()?;
        self.afford(bytes + 1)
    }

    /// Makes Lua call the periodic hook, which can suspend or abort the script, before every
    /// instruction from now on.
    pub fn run_hook_next_instruction(&mut self) {
        // SAFETY: see above; the hook follows Lua's contract for hooks.
        unsafe { ffi::lua_sethook(self.lua, Some(count_hook), ffi::LUA_MASKCOUNT, 1) };
    }

    /// Returns the integer that a Lua library stored in the Lua state under index `at` with
    /// [`Stack::keep`]. All start at 0.
    pub fn kept(&self, at: usize) -> u64 {
        // SAFETY: The state is alive; see the note on `impl Stack`.
        unsafe { (*memory_of(self.lua)).kept[at] }
    }

    pub fn keep(&mut self, at: usize, number: u64) {
        // SAFETY: The state is alive; see the note on `impl Stack`.
        unsafe { (*memory_of(self.lua)).kept[at] = number };
    }
}
