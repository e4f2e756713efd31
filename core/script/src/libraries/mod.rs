//! The libraries available to scripts in addition to Lua's built-in functions.
//!
//! Each library module either pushes a new table of functions (`push`) or replaces functions in
//! Lua's built-in table of the same name (`set`).

pub mod arguments;
pub mod bits;
pub mod coroutines;
pub mod json;
pub mod msgpack;
pub mod pattern;
pub mod random;
pub mod structs;
pub mod text;
mod window;

/// The indices of the integer slots in a Lua state ([`Stack::kept`](crate::lua::Stack::kept)) where
/// `math.random` and `cjson` keep their state.
pub mod kept {
    pub const RANDOM: usize = 0;
    /// The first of ten, one for each setting.
    pub const JSON: usize = 1;
}

/// The initial capacity of an encoder's output, which a typical document then never outgrows.
const DOCUMENT_BYTES: usize = 2048;
