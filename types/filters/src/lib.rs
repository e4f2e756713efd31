//! Bloom and cuckoo filters, count-min sketches, Top-K and t-digest, and their commands.

#![forbid(unsafe_code)]

use ringfort_store::extension::ExtensionType;

pub const TYPES: &[&ExtensionType] = &[];
