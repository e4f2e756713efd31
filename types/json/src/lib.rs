//! JSON documents and their commands.
//!
//! The commands follow RedisJSON, including its order of object members and its reading of unusual
//! paths. Writes are replicated as they were sent, so both must reach the same document.

#![forbid(unsafe_code)]

mod cbor;
pub mod commands;
mod document;
mod draft;
mod float;
mod parse;
mod path;
mod print;
pub mod read;
mod value;

use ringfort_store::extension::ExtensionType;

pub const TYPES: &[&ExtensionType] = &[&document::TYPE];
