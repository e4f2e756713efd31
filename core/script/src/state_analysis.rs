//! Decides whether a library's functions can keep state from one call to the next.
//!
//! Globals are read-only, so such state must be in an upvalue: a local variable of the library. The
//! analysis is conservative. A function counts as stateless only if every upvalue that it can reach
//! is a scalar, a string or a stateless function, and no code assigns to an upvalue.

use std::collections::HashSet;

use crate::lua::{LuaType, Reference, Stack};
use crate::sandbox::unwrap_proxy;

/// The amount of bytecode that the analysis of one library reads. A library can create millions of
/// closures from the same code, and counts as stateful if they exceed this.
const BYTECODE_BYTES_MAX: usize = 16 << 20;

pub fn may_keep_state<'a>(
    stack: &mut Stack,
    functions: impl IntoIterator<Item = &'a Reference>,
) -> bool {
    let mut analysis = Analysis { seen: HashSet::new(), bytecode_bytes: 0 };
    functions.into_iter().any(|function| reaches_state(stack, function, &mut analysis))
}

struct Analysis {
    /// The addresses of the functions that have been examined.
    seen: HashSet<usize>,
    bytecode_bytes: usize,
}

fn reaches_state(stack: &mut Stack, function: &Reference, analysis: &mut Analysis) -> bool {
    let top = stack.top();
    stack.push_referred(function);
    // The values above `top` are yet to be examined.
    let mut is_stateful = false;
    while stack.top() > top && !is_stateful {
        let at = stack.top();
        is_stateful = match stack.kind(at) {
            LuaType::Function if analysis.seen.insert(stack.address(at)) => {
                push_upvalues(stack, at, analysis)
            }
            // The sandbox's own tables, such as `redis`, are read-only.
            LuaType::Table => !unwrap_proxy(stack, at),
            LuaType::Other => true,
            _ => false,
        };
        // Remove the examined value.
        if stack.top() > at { stack.replace(at) } else { stack.pop(1) }
    }
    stack.set_top(top);
    is_stateful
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
