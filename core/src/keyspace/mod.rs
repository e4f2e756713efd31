//! The key space as one worker sees it, and that worker's part of commands that span all keys.

pub mod debug;
pub mod digest;
pub mod effects;
pub mod extensions;
pub mod flush;
pub mod guards;
pub mod key_list;
pub mod keys;
pub mod loaded_keys;
pub mod notify;
pub mod scan;
pub mod snapshot;
pub mod view;
