//! A copy of a Lua table's memory, which shows whether the table has been written to.
//!
//! Lua 5.1 cannot trap a write to an existing field, and a comparison through its API takes tens of
//! nanoseconds per field. So this compares the table's slots directly.
//!
//! Source of the layout: Lua 5.1.5, `lobject.h`. That series has had its last release.

use std::ffi::{c_int, c_void};
use std::mem::MaybeUninit;

/// Lua's `Table`.
#[repr(C)]
struct Table {
    next_object: *const c_void,
    type_tag: u8,
    mark: u8,
    absent_metamethods: u8,
    log2_nodes: u8,
    metatable: *const c_void,
    array: *const Value,
    nodes: *const Node,
    last_free: *const Node,
    gray_list: *const c_void,
    array_len: c_int,
}

/// Lua's `TValue`. Only its size is used.
#[repr(C)]
struct Value(f64, c_int);

/// Lua's `Node`: a value, and a key with a link. Only its size is used.
#[repr(C)]
struct Node(Value, Value, *const c_void);

/// Memory with padding, which is never read as a Rust value.
type Memory = [MaybeUninit<u8>];

unsafe extern "C" {
    fn memcmp(left: *const c_void, right: *const c_void, bytes: usize) -> c_int;
}

pub struct TableCopy {
    table: *const Table,
    metatable: *const c_void,
    parts: [Box<Memory>; 2],
}

impl TableCopy {
    /// Returns the bytes that a copy of `table` would have.
    ///
    /// # Safety
    /// `table` is what `lua_topointer` returns for a table that is alive.
    pub unsafe fn bytes_of(table: *const c_void) -> usize {
        // SAFETY: the caller's guarantee.
        unsafe { parts_of(table.cast()) }.iter().map(|part| part.len()).sum()
    }

    /// # Safety
    /// As for [`TableCopy::bytes_of`].
    pub unsafe fn new(table: *const c_void) -> TableCopy {
        let table: *const Table = table.cast();
        // SAFETY: the caller's guarantee.
        let (metatable, parts) = unsafe { ((*table).metatable, parts_of(table)) };
        TableCopy { table, metatable, parts: parts.map(Box::from) }
    }

    /// Returns whether the table still has the same contents. A `false` may be wrong, because a write
    /// that has been undone can leave a trace.
    ///
    /// # Safety
    /// The table is still alive. The result is reliable only if all its original keys and values are
    /// too, or another one could have the same address.
    pub unsafe fn is_current(&self) -> bool {
        // SAFETY: the caller's guarantee.
        let (metatable, parts) = unsafe { ((*self.table).metatable, parts_of(self.table)) };
        let is_same = |(now, before): (&Memory, &Memory)| {
            // SAFETY: both have that many bytes.
            now.len() == before.len()
                && (now.is_empty()
                    || unsafe { memcmp(now.as_ptr().cast(), before.as_ptr().cast(), now.len()) }
                        == 0)
        };
        metatable == self.metatable
            && parts.into_iter().zip(self.parts.iter().map(Box::as_ref)).all(is_same)
    }
}

/// Returns the array part and the hash part of `table`.
///
/// # Safety
/// The table is alive, and no Lua code runs while the slices are in use.
unsafe fn parts_of<'t>(table: *const Table) -> [&'t Memory; 2] {
    // SAFETY: a table owns `array_len` values, and has at least one node.
    unsafe {
        let table = &*table;
        let array: &Memory = match table.array_len as usize {
            0 => &[],
            len => std::slice::from_raw_parts(table.array.cast(), len * size_of::<Value>()),
        };
        let node_bytes = size_of::<Node>() << table.log2_nodes;
        [array, std::slice::from_raw_parts(table.nodes.cast(), node_bytes)]
    }
}
