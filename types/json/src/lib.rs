//! JSON documents and their commands.

#![forbid(unsafe_code)]

use ringfort_store::extension::ExtensionType;

pub const TYPES: &[&ExtensionType] = &[];
