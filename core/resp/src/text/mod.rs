//! Parsing and formatting of numbers, scores, versions, glob patterns and untrusted words.

pub mod glob;
pub mod long_double;
pub mod number;
pub mod plain;
pub mod printf;
pub mod score;
pub mod utf8;
pub mod version;
