//! Decides whether a library's functions can keep state from one call to the next.
//!
//! Globals are read-only, so such state must be in an upvalue: a local variable of the library. The
//! analysis visits every value that the functions can reach through those. Code that may assign to an
//! upvalue makes the library stateful. Whether a table is written to shows only when the functions
//! run, so the tables are copied for a comparison after each call.

use std::collections::HashSet;
use std::ffi::c_void;

use crate::lua::{LuaType, Reference, Stack};
use crate::sandbox::unwrap_proxy;
use crate::table_copy::TableCopy;

/// The amount of bytecode that the analysis of one library reads. A library can create millions of
/// closures from the same code, and counts as stateful if they exceed this.
const BYTECODE_BYTES_MAX: usize = 16 << 20;

/// A library with larger tables counts as stateful. Comparing this much takes about ten microseconds.
const TABLE_BYTES_MAX: usize = 256 << 10;

/// The state that a library's functions can keep between calls.
#[derive(Debug, PartialEq, Eq)]
pub enum LibraryState {
    None,
    /// Nothing, until they write to one of the library's tables. Pass the reference to
    /// [`Interpreter::have_tables_changed`](crate::Interpreter::have_tables_changed).
    Tables(Reference),
    Variables,
}

/// The tables of a library as they were when it was loaded. They belong to the interpreter whose
/// stack was analysed, and must be dropped before their reference is forgotten.
#[derive(Default)]
pub struct LoadedTables(Vec<TableCopy>);

impl LoadedTables {
    pub fn have_changed(&self) -> bool {
        // SAFETY: the reference keeps the tables, and all that they contained, alive.
        self.0.iter().any(|copy| !unsafe { copy.is_current() })
    }
}

pub fn analyse<'a>(
    stack: &mut Stack,
    functions: impl IntoIterator<Item = &'a Reference>,
) -> (LibraryState, LoadedTables) {
    let top = stack.top();
    stack.push_table(0, 0);
    let mut analysis = Analysis { found: top + 1, ..Analysis::default() };
    for function in functions {
        stack.push_referred(function);
        analysis.add_top(stack);
    }
    let mut examined = 0;
    let mut is_stateful = false;
    while examined < analysis.found_len && !is_stateful {
        examined += 1;
        stack.get_element(analysis.found, examined);
        is_stateful = analysis.examine_top(stack);
        stack.set_top(analysis.found);
    }
    let state = match is_stateful {
        true => LibraryState::Variables,
        false if analysis.tables.0.is_empty() => LibraryState::None,
        false => LibraryState::Tables(stack.refer()),
    };
    stack.set_top(top);
    (state, analysis.tables)
}

#[derive(Default)]
struct Analysis {
    /// The stack index of a list of the values that have been found, and its length.
    found: i32,
    found_len: usize,
    /// The addresses of the functions and tables among them.
    seen: HashSet<*const c_void>,
    tables: LoadedTables,
    table_bytes: usize,
    bytecode_bytes: usize,
}

impl Analysis {
    /// Pops a value, and adds it to those that have been found.
    fn add_top(&mut self, stack: &mut Stack) {
        let is_new = match stack.kind(-1) {
            LuaType::Function | LuaType::Table => self.seen.insert(stack.address(-1)),
            LuaType::Nil | LuaType::Boolean | LuaType::Number => false,
            _ => true,
        };
        if is_new {
            self.found_len += 1;
            stack.set_element(self.found, self.found_len);
        } else {
            stack.pop(1);
        }
    }

    /// Adds what the value on top of the stack refers to. Returns whether it makes the library
    /// stateful.
    fn examine_top(&mut self, stack: &mut Stack) -> bool {
        let at = stack.top();
        match stack.kind(at) {
            LuaType::Function => {
                let is_stateful = push_upvalues(stack, at, self);
                while stack.top() > at {
                    self.add_top(stack);
                }
                is_stateful
            }
            // The sandbox's own tables, such as `redis`, are read-only.
            LuaType::Table => !unwrap_proxy(stack, at) && !self.add_table(stack, at),
            kind => kind == LuaType::Other,
        }
    }

    /// Copies the table at `at`, and adds its contents. Returns false if the tables are too large.
    fn add_table(&mut self, stack: &mut Stack, at: i32) -> bool {
        // SAFETY: the table is on the stack.
        self.table_bytes += unsafe { TableCopy::bytes_of(stack.address(at)) };
        if self.table_bytes > TABLE_BYTES_MAX {
            return false;
        }
        // SAFETY: as above.
        self.tables.0.push(unsafe { TableCopy::new(stack.address(at)) });
        if stack.get_metatable(at) {
            self.add_top(stack);
        }
        stack.push_nil();
        while stack.next(at) {
            self.add_top(stack);
            stack.push_copy(-1);
            self.add_top(stack);
        }
        true
    }
}

/// Pushes the upvalues of the function at `at`. Returns true if the function may assign to one, or
/// if it is too large to examine.
fn push_upvalues(stack: &mut Stack, at: i32, analysis: &mut Analysis) -> bool {
    /// Lua's limit of 60 upvalues, and room for examining one.
    const SLOTS: i32 = 70;
    if stack.reserve(SLOTS).is_err() {
        return true;
    }
    if (1..).take_while(|number| stack.push_upvalue(at, *number)).count() == 0 {
        return false;
    }
    // A built-in closure, such as the iterator of `gmatch`, has no bytecode and changes its
    // upvalues.
    let Some(code) = stack.bytecode(at) else { return true };
    analysis.bytecode_bytes += code.len();
    analysis.bytecode_bytes > BYTECODE_BYTES_MAX || assigns_upvalue(&code) != Some(false)
}

/// Returns whether the output of `lua_dump` has a SETUPVAL instruction, or `None` if it is
/// malformed.
fn assigns_upvalue(dump: &[u8]) -> Option<bool> {
    const HEADER_BYTES: usize = 12;
    Bytecode(dump.get(HEADER_BYTES..)?).function_assigns_upvalue()
}

/// The unread part of Lua 5.1 bytecode that this process has dumped, so it has native sizes and
/// byte order.
struct Bytecode<'a>(&'a [u8]);

impl<'a> Bytecode<'a> {
    fn take(&mut self, bytes: usize) -> Option<&'a [u8]> {
        self.0.split_off(..bytes)
    }

    fn word(&mut self) -> Option<usize> {
        Some(u32::from_ne_bytes(self.take(4)?.try_into().ok()?) as usize)
    }

    fn string(&mut self) -> Option<&'a [u8]> {
        let bytes = usize::from_ne_bytes(self.take(size_of::<usize>())?.try_into().ok()?);
        self.take(bytes)
    }

    /// Reads a function, including its nested functions. Their nesting is limited by the parser.
    fn function_assigns_upvalue(&mut self) -> Option<bool> {
        const OPCODE_MASK: usize = 0x3f;
        const SETUPVAL: usize = 8;
        // The source name, two line numbers and four counts of one byte.
        self.string()?;
        self.take(12)?;
        let mut assigns = false;
        for _instruction in 0..self.word()? {
            assigns |= self.word()? & OPCODE_MASK == SETUPVAL;
        }
        for _constant in 0..self.word()? {
            // Nil, boolean, number or string.
            match self.take(1)? {
                [0] => self.take(0),
                [1] => self.take(1),
                [3] => self.take(8),
                [4] => self.string(),
                _ => None,
            }?;
        }
        for _nested in 0..self.word()? {
            assigns |= self.function_assigns_upvalue()?;
        }
        let line_numbers = self.word()?;
        self.take(4 * line_numbers)?;
        for _local_variable in 0..self.word()? {
            self.string()?;
            self.take(8)?;
        }
        for _upvalue_name in 0..self.word()? {
            self.string()?;
        }
        Some(assigns)
    }
}
