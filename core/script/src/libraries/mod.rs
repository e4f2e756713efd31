//! The libraries that scripts find beside Lua's own functions.
//!
//! Each file pushes a table of functions (`push`), or replaces functions in Lua's own table of that name (`set`).

pub mod arguments;
pub mod bits;
pub mod coroutines;
pub mod json;
pub mod msgpack;
pub mod pattern;
pub mod random;
pub mod structs;
pub mod text;

/// Which library uses which of the numbers that a state keeps ([`Stack::kept`](crate::lua::Stack::kept)).
pub mod kept {
    pub const RANDOM: usize = 0;
    pub const JSON: usize = 1;
}

/// To be called before each script: resets the settings of the last one.
pub fn begin(stack: &mut crate::lua::Stack) {
    stack.keep(kept::JSON, 0);
}
