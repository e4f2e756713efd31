//! The payload format of DUMP and RESTORE: a value's type and encoding, a two-byte RDB version, and
//! an eight-byte checksum of everything before it. Both numbers are little-endian.
//!
//! Payloads from Redis 8.6 and later may differ in two ways: the checksum is 0 in those meant only
//! for its replicas, and key metadata may precede the type.

use super::hash::Templates;
use super::input::{DecodeError, Input, MayExpand};
use super::value::{self, DecodeContext, Format, RdbFlavor, StoredValue};
use super::version::{NewerData, NewerVersions};
use super::{crc64, length, module, opcode};
use crate::{EntryRef, Value};

/// The default RDB version for writing DUMP payloads: the newest that Redis 7.0 reads.
pub const VERSION: u16 = 10;

/// The Redis RDB versions that Ringfort reads, in DUMP payloads and files. 17 is Redis 8.12. Valkey
/// uses its own range.
pub const REDIS_VERSIONS: std::ops::RangeInclusive<u16> = 1..=17;
/// The Valkey RDB versions that Ringfort reads.
pub const VALKEY_VERSIONS: std::ops::RangeInclusive<u16> = 80..=82;

/// The first RDB version in which a DUMP payload may omit its checksum.
const VERSION_WITHOUT_CHECKSUM: u16 = 13;

/// Serializes an entry's value as a DUMP payload, in a version that loses nothing.
pub fn dump(entry: &EntryRef, format: Format) -> Vec<u8> {
    dump_for(entry, format, NewerVersions::all())
}

/// Serializes an entry's value as a DUMP payload: in `format`, or in one of the `newer` versions
/// if that preserves more.
pub fn dump_for(entry: &EntryRef, format: Format, newer: NewerVersions) -> Vec<u8> {
    let value = entry.value();
    let format = raised(&value, format, newer);
    let mut body = vec![value::type_byte_of(&value, format)];
    value::write(&mut body, &value, format);
    sealed(body, format.version)
}

/// Returns the format for a value's payload: `format`, with a newer version if the value needs one.
pub fn format_of(value: &Value, format: Format) -> Format {
    raised(value, format, NewerVersions::all())
}

fn raised(value: &Value, format: Format, newer: NewerVersions) -> Format {
    Format { version: newer.best_for(NewerData::of(value)).unwrap_or(format.version), ..format }
}

/// Completes a payload by appending the version and checksum to `body`, a value's type and
/// encoding.
pub fn sealed(mut body: Vec<u8>, version: u16) -> Vec<u8> {
    body.extend_from_slice(&version.to_le_bytes());
    let checksum = crc64::checksum(0, &body);
    body.extend_from_slice(&checksum.to_le_bytes());
    body
}

/// A validated and decoded DUMP payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadedPayload<'a> {
    pub value: StoredValue<'a>,
    /// The RDB version that the payload declares.
    pub version: u16,
}

/// Why a DUMP payload was rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LoadError {
    /// The payload is too short, fails its checksum, or has an unsupported version.
    VersionOrChecksum,
    Value(DecodeError),
}

/// Verifies the RDB version and checksum at the end of a DUMP payload, and returns the bytes before
/// them and the version. Payloads of Redis 8.6 and later may have a zero checksum.
pub fn unsealed(payload: &[u8]) -> Result<(&[u8], u16), LoadError> {
    let (summed, checksum) = payload.split_last_chunk::<8>().ok_or(LoadError::VersionOrChecksum)?;
    let (body, version) = summed.split_last_chunk::<2>().ok_or(LoadError::VersionOrChecksum)?;
    let version = u16::from_le_bytes(*version);
    let is_known = version <= *REDIS_VERSIONS.end() || VALKEY_VERSIONS.contains(&version);
    let has_none = *checksum == [0; 8]
        && version >= VERSION_WITHOUT_CHECKSUM
        && RdbFlavor::of_version(version) == RdbFlavor::Redis;
    if !is_known || !has_none && crc64::checksum(0, summed).to_le_bytes() != *checksum {
        return Err(LoadError::VersionOrChecksum);
    }
    Ok((body, version))
}

/// Verifies a DUMP payload's version and checksum and decodes its value, for RESTORE. As in Redis,
/// bytes after the value are ignored.
pub fn load<'a>(
    payload: &'a [u8],
    context: &DecodeContext,
) -> Result<LoadedPayload<'a>, LoadError> {
    load_within(payload, context, &|_| true)
}

/// Like [`load`], but fails at the first compressed string that `may_expand` refuses.
pub fn load_within<'a>(
    payload: &'a [u8],
    context: &DecodeContext,
    may_expand: MayExpand<'a>,
) -> Result<LoadedPayload<'a>, LoadError> {
    let (body, version) = unsealed(payload)?;
    let mut input = Input::new(body);
    input.limit_expansion(may_expand);
    let value = parse(&mut input, RdbFlavor::of_version(version), context);
    Ok(LoadedPayload { value: value.map_err(LoadError::Value)?, version })
}

fn parse<'a>(
    input: &mut Input<'a>,
    flavor: RdbFlavor,
    context: &DecodeContext,
) -> Result<StoredValue<'a>, DecodeError> {
    let mut type_byte = input.byte()?;
    while flavor == RdbFlavor::Redis
        && matches!(type_byte, opcode::KEY_NO_EVICT | opcode::KEY_MODULE_DATA)
    {
        if type_byte == opcode::KEY_MODULE_DATA {
            for _ in 0..length::parse_plain(input)? {
                module::skip_key_data_header(input)?;
                while module::skip_part(input)? != module::ModulePart::End {}
            }
        }
        type_byte = input.byte()?;
    }
    value::check_type(flavor, type_byte, input.position() - 1)?;
    value::parse(type_byte, input, context, &Templates::default())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use ringfort_collections::Limits;

    use super::*;
    use crate::{Hasher, OwnedEntry};

    const FORMAT: Format = Format { version: 10, compress: true };

    fn loaded(payload: &[u8]) -> Result<LoadedPayload<'_>, LoadError> {
        let context =
            DecodeContext { hasher: Hasher::new([1, 2, 3, 4]), limits: Limits::default() };
        load(payload, &context)
    }

    fn payload(body: &[u8], version: u16) -> Vec<u8> {
        sealed(body.to_vec(), version)
    }

    #[test]
    fn payload_matches_redis() {
        // The replies of redis-server 7.0 to DUMP after `SET k 7` and `SET k hello`.
        let seven = OwnedEntry::integer(b"k", 7, None, 0);
        assert_eq!(dump(&seven.get(), FORMAT), b"\x00\xc0\x07\x0a\x00t\xcdH\xa2\x83\xab\xce\x92");
        let hello = OwnedEntry::string(b"k", b"hello", None, 0);
        assert_eq!(dump(&hello.get(), FORMAT), b"\x00\x05hello\x0a\x00cr\xdfve4 \n");
    }

    #[test]
    fn redis_and_valkey_versions_are_accepted() {
        for version in [0, 1, 9, 10, 11, 12, 13, 17, 80, 81, 82] {
            let payload = payload(b"\x00\x01a", version);
            let loaded = loaded(&payload).expect("a known version");
            assert_eq!(loaded.version, version);
            assert_eq!(loaded.value.to_vec().unwrap(), b"a");
        }
        for version in [18, 79, 83, u16::MAX] {
            assert_eq!(loaded(&payload(b"\x00\x01a", version)), Err(LoadError::VersionOrChecksum));
        }
    }

    /// Checks that a DUMP payload with a zero checksum is accepted only in the RDB versions of
    /// Redis 8.6 and later, not in older or Valkey ones. redis-server 8.8 sends such payloads to
    /// its replicas.
    #[test]
    fn a_checksum_may_be_missing_from_redis_8_6_on() {
        for (version, is_taken) in [(10, false), (12, false), (13, true), (17, true), (80, false)] {
            let mut payload = payload(b"\x00\x01a", version);
            let end = payload.len() - 8;
            payload[end..].fill(0);
            assert_eq!(loaded(&payload).is_ok(), is_taken, "{version}");
        }
    }

    #[test]
    fn key_metadata_before_the_type_is_skipped() {
        // The no-eviction flag, then module metadata with a number and a string.
        let front = b"\xf1\xf3\x01\x01abc\x02\x05\x05\x02xy\x00";
        let read = |front: &[u8], version| {
            let payload = payload(&[front, b"\x00\x01a"].concat(), version);
            loaded(&payload).map(|loaded| loaded.value.to_vec())
        };
        assert_eq!(read(front, 17), Ok(Some(b"a".to_vec())));
        assert!(matches!(read(front, 80), Err(LoadError::Value(DecodeError::Malformed { .. }))));
        // The module marks its metadata as required for loading the key.
        let needed = read(b"\xf3\x01\x00abc\x00", 17).unwrap_err();
        let LoadError::Value(error) = needed else { panic!("{needed:?}") };
        let expected = "per-key module data (RDB type 243) is not supported yet";
        assert_eq!(error.to_string(), expected);
    }

    #[test]
    fn corrupt_payload_is_rejected() {
        let good = payload(b"\x00\x01a", 10);
        for index in 0..good.len() {
            let mut bad = good.clone();
            bad[index] ^= 1;
            assert_eq!(loaded(&bad), Err(LoadError::VersionOrChecksum));
            assert_eq!(loaded(&good[..index]), Err(LoadError::VersionOrChecksum));
        }
        for body in [&b""[..], b"\x00", b"\x00\x02a", b"\x08\x00", b"\x01\x00"] {
            assert!(matches!(loaded(&payload(body, 10)), Err(LoadError::Value(_))), "{body:?}");
        }
    }

    proptest! {
        #[test]
        fn payload_round_trips(
            value in prop::collection::vec(0u8..5, 0..500),
            compress: bool,
        ) {
            let entry = OwnedEntry::string(b"k", &value, None, 0);
            let format = Format { version: 10, compress };
            let payload = dump(&entry.get(), format);
            prop_assert_eq!(loaded(&payload).unwrap().value.to_vec(), Some(value));
        }

        #[test]
        fn loading_never_panics(
            body in prop::collection::vec(any::<u8>(), 0..60),
            bare in prop::collection::vec(any::<u8>(), 0..60),
        ) {
            for version in [10, 17, 82] {
                let _ = loaded(&payload(&body, version));
            }
            let _ = loaded(&bare);
        }
    }
}
