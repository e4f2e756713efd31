//! Module data in RDB. Ringfort loads the values whose types are [extensions](crate::extension),
//! and skips all auxiliary data but the definitions of indexes.
//!
//! Module data is a sequence of parts, each prefixed with its type, so a reader can find the end
//! without knowing the module.
//!
//! Source: `src/rdb.h` and `src/module.c` of Redis 8.0; `src/keymeta.c` of Redis 8.8 for
//! [`skip_key_data_header`].

use super::input::{DecodeError, Input};
use super::{length, opcode, string};
use crate::extension::Field;

/// The name of the auxiliary field that holds Ringfort's definitions of indexes, which other servers
/// skip. It is a RESP array of two numbers and then the commands that recreate the indexes.
pub const INDEXES_AUX_FIELD: &str = "ringfort-search";

/// The module types under which Redis and Valkey save their indexes and spelling dictionaries.
pub const INDEX_MODULES: [&str; 3] = ["ft_index0", "scdtype00", VALKEY_INDEX_MODULE];

/// Valkey's search module. Its data holds whole indexes, in a format that Ringfort does not read.
pub const VALKEY_INDEX_MODULE: &str = "Vk-Search";

/// The opcodes that give the type of each item in a Redis module's data in an RDB, or mark its end.
pub(super) mod item_opcode {
    pub const END: u64 = 0;
    pub const SIGNED: u64 = 1;
    pub const UNSIGNED: u64 = 2;
    pub const FLOAT: u64 = 3;
    pub const DOUBLE: u64 = 4;
    pub const STRING: u64 = 5;
}

/// What [`skip_part`] has skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ModulePart {
    Data,
    End,
}

/// Skips the next typed item (number or string) of a Redis module's data in an RDB, and returns
/// whether it was data or the end marker.
pub fn skip_part(input: &mut Input) -> Result<ModulePart, DecodeError> {
    let at = input.position();
    match length::parse_plain(input)? {
        item_opcode::END => return Ok(ModulePart::End),
        item_opcode::SIGNED | item_opcode::UNSIGNED => drop(length::parse_plain(input)?),
        item_opcode::FLOAT => drop(input.take(4)?),
        item_opcode::DOUBLE => drop(input.take(8)?),
        item_opcode::STRING => string::skip(input)?,
        _ => return Err(Input::malformed(at, "unknown opcode in module data")),
    }
    Ok(ModulePart::Data)
}

/// Reads the next item of a module's data. Returns `None` for the end marker.
pub fn parse_field(input: &mut Input) -> Result<Option<Field>, DecodeError> {
    let at = input.position();
    Ok(Some(match length::parse_plain(input)? {
        item_opcode::END => return Ok(None),
        item_opcode::SIGNED | item_opcode::UNSIGNED => Field::Integer(length::parse_plain(input)?),
        item_opcode::FLOAT => Field::Double(f32::from_le_bytes(input.array()?).into()),
        item_opcode::DOUBLE => Field::Double(f64::from_le_bytes(input.array()?)),
        item_opcode::STRING => Field::Bytes(string::parse_bytes(input)?.into_owned()),
        _ => return Err(Input::malformed(at, "unknown opcode in module data")),
    }))
}

/// Reads the header of a module's auxiliary data, and returns its type's name and version. The
/// `when` field that follows them must be tagged as an unsigned integer.
pub fn parse_aux_header(input: &mut Input) -> Result<(String, u16), DecodeError> {
    let id = length::parse_plain(input)?;
    let at = input.position();
    if length::parse_plain(input)? != item_opcode::UNSIGNED {
        return Err(Input::malformed(at, "module aux data has no valid 'when' field"));
    }
    length::parse_plain(input)?;
    Ok((type_name(id), type_version(id)))
}

/// Skips the header of a module's per-key data. Fails if the module requires this data for loading
/// the key.
pub fn skip_key_data_header(input: &mut Input) -> Result<(), DecodeError> {
    /// The flag that marks a module's per-key RDB data as optional: the lowest bit of the four
    /// bytes that identify the module and its version.
    const IS_OPTIONAL: u8 = 1;
    let at = input.position();
    let class: [u8; 4] = input.array()?;
    if class[0] & IS_OPTIONAL == 0 {
        let name = "per-key module data";
        return Err(DecodeError::NotSupported { at, type_byte: opcode::KEY_MODULE_DATA, name });
    }
    Ok(())
}

/// A module type's ID is nine of these characters in six bits each, followed by a version.
const CHARACTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const VERSION_BITS: u32 = 10;

pub(super) fn type_version(id: u64) -> u16 {
    (id % (1 << VERSION_BITS)) as u16
}

/// Returns the nine-character name that a module type's ID encodes.
pub fn type_name(id: u64) -> String {
    let character =
        |index: u32| char::from(CHARACTERS[(id >> (VERSION_BITS + 6 * index) & 63) as usize]);
    (0..9).rev().map(character).collect()
}

pub(super) fn type_id(name: &str, version: u16) -> u64 {
    let digit = |byte| {
        CHARACTERS.iter().position(|character| *character == byte).expect("a valid name") as u64
    };
    name.bytes().fold(0, |id, byte| id << 6 | digit(byte)) << VERSION_BITS | u64::from(version)
}
