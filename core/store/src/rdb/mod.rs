//! The value encodings of RDB, DUMP and RESTORE.
//!
//! [`string`] and [`length`] are the building blocks. [`value`] dispatches on the value type,
//! [`entry`] writes a key with its value, [`slices`] writes a large value incrementally, and
//! [`dump`] handles DUMP and RESTORE payloads.
//!
//! **Writing.** The encoding depends on the RDB version that the reader supports ([`Format`]).
//! These versions are written ([`version`] chooses one):
//!
//! | version | for | encodings |
//! | --- | --- | --- |
//! | 9 | Redis 5 and 6 (`rdb-compat 9`) | no listpacks: collections other than intsets element by element; streams of version 1 |
//! | 10 | Redis 7.0 and later (the default) | listpacks, except for sets; streams of version 2 |
//! | 12 | Redis 7.4 and later | hash field TTLs; listpacks for sets; streams of version 3 |
//! | 14 | Redis 8.8 and later | the same, and streams of version 5 where needed |
//! | 80 | Valkey 9 | hash field TTLs; listpacks for sets; streams of version 3 |
//!
//! **Reading.** Parsing works on a slice ([`input`]) and reports when it is incomplete, so that the
//! caller can retry with more input. A [`ValueDecoder`] keeps the partly built value in between.
//! Listpacks and intsets are validated before use, as are the ziplists and zipmaps of older
//! versions, which are converted to the current encodings.
//!
//! Deliberately absent: IO, and the framing of a whole RDB file, which is in the replication crate.
//!
//! Source of the formats: the files and payloads that Redis 7.0 and Valkey write, and their
//! `src/rdb.h`.

pub mod crc64;
mod decoder;
pub mod dump;
pub mod entry;
mod extension;
pub mod hash;
pub mod input;
pub mod length;
pub mod list;
mod long_field;
mod long_string;
pub mod lzf;
pub mod module;
pub mod opcode;
pub mod pieces;
pub mod set;
pub mod slices;
pub mod sorted_set;
pub mod stream;
pub mod string;
mod string_reader;
pub mod value;
pub mod version;

pub use decoder::ValueDecoder;
pub use entry::AccessHint;
pub use input::{DecodeError, Input};
pub use value::{DecodeContext, Format, RdbFlavor, StoredValue};
pub use version::{NewerData, NewerVersions};
