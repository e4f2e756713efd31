//! Value encodings of RDB, DUMP and RESTORE.
//!
//! [`string`] and [`length`] are the building blocks, [`value`] knows the types of values, [`entry`] writes a key with its value,
//! [`slices`] writes a large value in slices, [`dump`] is what DUMP answers and RESTORE takes.
//!
//! **Writing.** The encoding depends on the RDB version that the reader knows ([`Format`]). Three versions are written:
//!
//! | version | for | encodings |
//! | --- | --- | --- |
//! | 9 | Redis 5 and 6 (`rdb-compat 9`) | no listpacks: all but intsets element by element; streams of the first form |
//! | 10 | Redis 7.0 and all since: the default | listpacks, but for sets; streams of the second form |
//! | 80 | Valkey 9 | TTLs of hash fields; listpacks of sets; streams of the third form |
//!
//! **Reading.** Parsing works on a slice ([`input`]) and says when it ends too early, so that the
//! receiver of a stream can come back with more of it. A [`ValueDecoder`] keeps the part of a value
//! that it has built until then. Input is validated before it is trusted: listpacks, intsets, and
//! the ziplists and zipmaps of older versions, which are converted to the present forms.
//!
//! Deliberately absent: IO, and the frame around the entries of a whole file, which is the replication crate's.
//!
//! Source of the formats: the files and payloads that Redis 7.0 and Valkey write, and their `src/rdb.h`.

pub mod crc64;
mod decoder;
pub mod dump;
pub mod entry;
pub mod hash;
pub mod input;
pub mod length;
pub mod list;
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
pub mod value;

pub use decoder::ValueDecoder;
pub use entry::AccessHint;
pub use input::{DecodeError, Input};
pub use value::{Builder, Family, Format, StoredValue};
