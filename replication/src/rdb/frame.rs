//! The RDB grammar, as an incremental parser.
//!
//! A step either consumes one complete item from the front of the input, or reports how many bytes
//! it needs and changes nothing. Anything that a peer can make arbitrarily long (module data, slot
//! ranges, opcodes before a key) is split into several steps, so that it is not parsed repeatedly
//! while it arrives.
//!
//! Collections and long strings are the exception: their decoder consumes the elements that have
//! arrived, and the next step continues at the input's checkpoint.
//!
//! Items that Ringfort has no use for, and that do not affect the data, are skipped.

use std::borrow::Cow;

use ringfort_store::rdb::dump::{REDIS_VERSIONS, VALKEY_VERSIONS};
use ringfort_store::rdb::hash::Templates;
use ringfort_store::rdb::value::type_byte;
use ringfort_store::rdb::{
    AccessHint, DecodeContext, DecodeError, Input, RdbFlavor, StoredValue, ValueDecoder, length,
    module, opcode, string, value,
};

use super::error::RdbErrorKind;
use super::item::{Entry, ModuleData, RdbItem};

/// The first RDB version that ends with a checksum.
const CHECKSUM_VERSION: u16 = 5;

/// The state of the RDB parser.
#[derive(Debug, Default)]
pub(super) struct RdbParser {
    state: ParserState,
    family: RdbFlavor,
    has_checksum: bool,
    templates: Templates,
    /// The expiry time that the RDB gave for the next key, if any.
    expire_at: Option<i64>,
    access: AccessHint,
    /// The RDB entry whose value has only partly arrived. `None` except in [`ParserState::Value`].
    arriving: Option<Box<ArrivingEntry>>,
    /// The module data that is being read, if it is not skipped.
    definitions: Option<Box<ModuleData>>,
    /// Whether the RDB is only checked for validity, so that large values are discarded. See
    /// [`Reader::validating`](super::Reader::validating).
    validates_only: bool,
    /// See [`Reader::after_validation`](super::Reader::after_validation).
    is_validated: bool,
    /// See [`Reader::merged_elements`](super::Reader::merged_elements).
    merged_elements: u64,
}

/// An RDB entry whose value has only partly arrived.
#[derive(Debug)]
struct ArrivingEntry {
    key: Vec<u8>,
    decoder: ValueDecoder,
    /// The RDB input position since which the value's decoded elements have been kept. Validation
    /// discards earlier ones to bound memory.
    kept_from: usize,
}

/// When only validating an RDB, the parser discards a value's elements after this many bytes of
/// input.
const VALIDATED_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Copy, Debug, Default)]
enum ParserState {
    #[default]
    Header,
    Items,
    /// The RDB parser is in the middle of a key's value.
    Value,
    /// The RDB parser is in module data, up to its end marker. Data of `more` further modules for
    /// the next key follows.
    ModuleData {
        more: u64,
    },
    /// The RDB parser is before a module's data for the next key. Data of `more` further modules
    /// follows.
    KeyModuleData {
        more: u64,
    },
    /// The RDB parser is in a slot migration record, with this many slot ranges left.
    SlotRanges(u64),
    /// The RDB parser is in a hash template (a list of field names that hashes share), with `left`
    /// names left.
    TemplateNames {
        template: u64,
        left: u64,
    },
}

/// The result of one step of the RDB parser.
pub(super) enum ParsedStep<'a> {
    Item(RdbItem<'a>),
    /// The RDB parser produced no item: it skipped data, or stored an attribute of the next key,
    /// such as its expiry time.
    Passed,
    /// The end of the RDB. The checksum covers all preceding bytes, including the end opcode.
    End {
        checksum: Option<u64>,
    },
}

pub(super) type Step<'a> = Result<ParsedStep<'a>, ParseStop>;

/// The reason why a step of the RDB parser did not finish. Positions refer to the step's input.
pub(super) enum ParseStop {
    CutShort { needs: usize },
    Wrong { at: usize, reason: RdbErrorKind },
}

impl ParseStop {
    /// Names `key` if it has the type of a missing module.
    fn of_key(key: &[u8], error: DecodeError) -> ParseStop {
        const KEY_BYTES_MAX: usize = 128;
        let DecodeError::ModuleValue { at, .. } = error else { return error.into() };
        let key = key[..key.len().min(KEY_BYTES_MAX)].into();
        ParseStop::Wrong { at, reason: RdbErrorKind::ModuleKey { key, error } }
    }
}

impl From<DecodeError> for ParseStop {
    fn from(error: DecodeError) -> Self {
        match error {
            DecodeError::CutShort { needs } => ParseStop::CutShort { needs },
            DecodeError::Malformed { at, .. }
            | DecodeError::Empty { at, .. }
            | DecodeError::NotSupported { at, .. }
            | DecodeError::ModuleValue { at, .. } => {
                ParseStop::Wrong { at, reason: RdbErrorKind::Decode(error) }
            }
        }
    }
}

/// An RDB string entry whose key and value are both stored verbatim, neither compressed nor as
/// integers.
pub(super) struct PlainEntry<'a> {
    pub(super) key: &'a [u8],
    pub(super) value: &'a [u8],
    /// The encoded length of the RDB entry, in bytes.
    pub(super) bytes: usize,
}

impl RdbParser {
    pub(super) fn validating() -> RdbParser {
        RdbParser { validates_only: true, ..RdbParser::default() }
    }

    pub(super) fn after_validation() -> RdbParser {
        RdbParser { is_validated: true, ..RdbParser::default() }
    }

    pub(super) fn merged_elements(&self) -> u64 {
        self.merged_elements
    }

    /// Returns how many further input bytes are known to belong to the partly parsed RDB value, or
    /// 0 if there is none. See [`ValueDecoder::announced_bytes`].
    pub(super) fn announced_bytes(&self) -> usize {
        self.arriving.as_ref().map_or(0, |entry| entry.decoder.announced_bytes())
    }

    /// Parses the next RDB item in `unread` if it is a complete string entry whose key and value
    /// are stored verbatim and shorter than 16 KiB. Returns `None` otherwise. This is the fast path
    /// for nearly every item of a full sync: it avoids passing a [`ParsedStep`] up the calls, which
    /// dominates the cost (64 ns instead of 34 for a 47-byte entry).
    #[inline(always)]
    pub(super) fn plain_entry<'a>(&self, unread: &'a [u8]) -> Option<PlainEntry<'a>> {
        if unread.first() != Some(&value::STRING) || !matches!(self.state, ParserState::Items) {
            return None;
        }
        let (key, rest) = plain_string(&unread[1..])?;
        let (value, rest) = plain_string(rest)?;
        Some(PlainEntry { key, value, bytes: unread.len() - rest.len() })
    }

    /// Takes the expiry time and the LRU or LFU hint of the RDB entry just parsed.
    #[inline]
    pub(super) fn take_attributes(&mut self) -> (Option<i64>, AccessHint) {
        (self.expire_at.take(), std::mem::take(&mut self.access))
    }

    #[inline]
    pub(super) fn step<'a>(&mut self, input: &mut Input<'a>, builder: &DecodeContext) -> Step<'a> {
        match self.state {
            ParserState::Items => self.item(input, builder),
            ParserState::Value => self.resume_value(input, builder),
            ParserState::Header => self.header(input),
            ParserState::ModuleData { more } => {
                let is_end = match &mut self.definitions {
                    Some(data) if data.module != module::VALKEY_INDEX_MODULE => {
                        let field = module::parse_field(input)?;
                        let is_end = field.is_none();
                        data.fields.extend(field);
                        is_end
                    }
                    _ => module::skip_part(input)? == module::ModulePart::End,
                };
                if !is_end {
                    return Ok(ParsedStep::Passed);
                }
                self.state = before_module_data(more);
                let item = self.definitions.take().map(RdbItem::Definitions);
                Ok(item.map_or(ParsedStep::Passed, ParsedStep::Item))
            }
            ParserState::KeyModuleData { more } => {
                module::skip_key_data_header(input)?;
                self.state = ParserState::ModuleData { more };
                Ok(ParsedStep::Passed)
            }
            ParserState::SlotRanges(left) => {
                skip_lengths::<2>(input)?;
                self.state = before_ranges(left - 1);
                Ok(ParsedStep::Passed)
            }
            ParserState::TemplateNames { template, left } => {
                self.templates.add_name(template, &string::parse_bytes(input)?);
                self.state = match left {
                    ..=1 => ParserState::Items,
                    _ => ParserState::TemplateNames { template, left: left - 1 },
                };
                Ok(ParsedStep::Passed)
            }
        }
    }

    #[cold]
    fn header<'a>(&mut self, input: &mut Input<'a>) -> Step<'a> {
        let header: [u8; 9] = input.array()?;
        let (family, digits, known) = match &header {
            [b'R', b'E', b'D', b'I', b'S', digits @ ..] => {
                (RdbFlavor::Redis, &digits[..], REDIS_VERSIONS)
            }
            [b'V', b'A', b'L', b'K', b'E', b'Y', digits @ ..] => {
                (RdbFlavor::Valkey, &digits[..], VALKEY_VERSIONS)
            }
            [b'V', b'C', b'S', ..] => {
                let text = "whole-file compression (rdbcompression in Valkey 9.2 and later) is supported only in files";
                return Err(ParseStop::Wrong { at: 0, reason: RdbErrorKind::Unsupported(text) });
            }
            _ => return Err(ParseStop::Wrong { at: 0, reason: RdbErrorKind::Magic(header) }),
        };
        let text = String::from_utf8_lossy(digits).into_owned();
        let is_number = digits.iter().all(u8::is_ascii_digit);
        let version = text.parse().ok().filter(|version| is_number && known.contains(version));
        let Some(version) = version else {
            let at = header.len() - digits.len();
            return Err(ParseStop::Wrong { at, reason: RdbErrorKind::Version(text) });
        };
        self.has_checksum = version >= CHECKSUM_VERSION;
        self.family = family;
        self.state = ParserState::Items;
        Ok(ParsedStep::Item(RdbItem::Header { family, version }))
    }

    #[inline]
    fn item<'a>(&mut self, input: &mut Input<'a>, builder: &DecodeContext) -> Step<'a> {
        match input.byte()? {
            value::STRING => self.string_entry(input, builder),
            opcode::EXPIRE_AT_MS => {
                self.expire_at = Some(i64::from_le_bytes(input.array()?));
                Ok(ParsedStep::Passed)
            }
            opcode::IDLE => {
                self.access = AccessHint::IdleSeconds(length::parse_plain(input)?);
                Ok(ParsedStep::Passed)
            }
            opcode::FREQUENCY => {
                self.access = AccessHint::Frequency(input.byte()?);
                Ok(ParsedStep::Passed)
            }
            other => self.rare_item(other, input, builder),
        }
    }

    #[inline]
    fn string_entry<'a>(&mut self, input: &mut Input<'a>, builder: &DecodeContext) -> Step<'a> {
        let key = string::parse_bytes(input)?;
        if let Some(decoder) = ValueDecoder::of_long_string(input) {
            return self.begin_value(key, decoder, input, builder);
        }
        self.end_entry(key, string::parse(input))
    }

    #[inline]
    fn begin_value<'a>(
        &mut self,
        key: Cow<'a, [u8]>,
        mut decoder: ValueDecoder,
        input: &mut Input<'a>,
        builder: &DecodeContext,
    ) -> Step<'a> {
        if self.is_validated {
            decoder.merge_duplicates();
        }
        let kept_from = input.position();
        let value = decoder.resume(input, builder, &self.templates);
        self.merged_elements += decoder.take_merged_count();
        if let Err(DecodeError::CutShort { needs }) = value {
            let entry = Box::new(ArrivingEntry { key: key.into_owned(), decoder, kept_from });
            return Err(self.suspend_value(entry, input, needs));
        }
        self.end_entry(key, value)
    }

    fn resume_value<'a>(&mut self, input: &mut Input<'a>, builder: &DecodeContext) -> Step<'a> {
        let mut entry =
            self.arriving.take().expect("`arriving` is set while a value is being parsed");
        let value = entry.decoder.resume(input, builder, &self.templates);
        self.merged_elements += entry.decoder.take_merged_count();
        if let Err(DecodeError::CutShort { needs }) = value {
            return Err(self.suspend_value(entry, input, needs));
        }
        self.state = ParserState::Items;
        self.end_entry(entry.key.into(), value)
    }

    fn suspend_value(
        &mut self,
        mut entry: Box<ArrivingEntry>,
        input: &Input,
        needs: usize,
    ) -> ParseStop {
        if self.validates_only && input.checkpoint() - entry.kept_from > VALIDATED_BYTES_MAX {
            entry.decoder.discard_elements();
            entry.kept_from = input.checkpoint();
        }
        self.state = ParserState::Value;
        self.arriving = Some(entry);
        ParseStop::CutShort { needs }
    }

    #[inline]
    fn end_entry<'a>(
        &mut self,
        key: Cow<'a, [u8]>,
        value: Result<StoredValue<'a>, DecodeError>,
    ) -> Step<'a> {
        let value = match value {
            Ok(value) => value,
            Err(DecodeError::Empty { .. }) => {
                self.take_attributes();
                return Ok(ParsedStep::Item(RdbItem::Empty { key }));
            }
            Err(other) => return Err(other.into()),
        };
        let (expire_at, access) = self.take_attributes();
        Ok(ParsedStep::Item(RdbItem::Entry(Entry { key, value, expire_at, access })))
    }

    fn rare_item<'a>(
        &mut self,
        first: u8,
        input: &mut Input<'a>,
        builder: &DecodeContext,
    ) -> Step<'a> {
        let at = input.position() - 1;
        let unsupported =
            |text| Err(ParseStop::Wrong { at, reason: RdbErrorKind::Unsupported(text) });
        match first {
            opcode::AUX => {
                let name = string::parse_bytes(input)?;
                let value = string::parse_bytes(input)?;
                return Ok(ParsedStep::Item(RdbItem::Aux { name, value }));
            }
            opcode::SELECT_DATABASE => {
                let database = length::parse_plain(input)?;
                let database = u32::try_from(database)
                    .map_err(|_| Input::malformed(at + 1, "the database number exceeds 32 bits"))?;
                return Ok(ParsedStep::Item(RdbItem::Select { database }));
            }
            opcode::RESIZE_DATABASE => {
                let keys = length::parse_plain(input)?;
                let expiring = length::parse_plain(input)?;
                return Ok(ParsedStep::Item(RdbItem::Resize { keys, expiring }));
            }
            opcode::END => {
                let checksum =
                    if self.has_checksum { Some(u64::from_le_bytes(input.array()?)) } else { None };
                return Ok(ParsedStep::End { checksum });
            }
            opcode::EXPIRE_AT_SECONDS => {
                let seconds = i32::from_le_bytes(input.array()?);
                self.expire_at = Some(i64::from(seconds) * 1000);
            }
            opcode::FUNCTION => {
                let source = string::parse_bytes(input)?;
                return Ok(ParsedStep::Item(RdbItem::Function { source }));
            }
            opcode::FUNCTION_PRE_GA => {
                let text =
                    "functions in the format of a release candidate of Redis 7.0 are not supported";
                return unsupported(text);
            }
            opcode::MODULE_AUX => {
                let (module, version) = module::parse_aux_header(input)?;
                self.definitions = module::INDEX_MODULES
                    .contains(&&*module)
                    .then(|| Box::new(ModuleData { module, version, fields: Vec::new() }));
                self.state = ParserState::ModuleData { more: 0 };
            }
            opcode::SLOT_INFO => skip_lengths::<3>(input)?,
            // Marks the next key as exempt from eviction, which Ringfort does not support.
            opcode::KEY_NO_EVICT if self.family == RdbFlavor::Redis => {}
            opcode::HASH_TEMPLATE if self.family == RdbFlavor::Redis => {
                let (template, left) = self.templates.begin(input)?;
                self.state = ParserState::TemplateNames { template, left };
            }
            opcode::COMMAND if self.family == RdbFlavor::Valkey => {
                let name = "command recorded during the save";
                return Err(DecodeError::NotSupported { at, type_byte: first, name }.into());
            }
            opcode::KEY_MODULE_DATA if self.family == RdbFlavor::Redis => {
                self.state = before_module_data(length::parse_plain(input)?);
            }
            opcode::SLOT_IMPORT if self.family == RdbFlavor::Valkey => {
                string::skip(input)?;
                self.state = before_ranges(length::parse_plain(input)?);
            }
            // These types cannot be decoded incrementally, so they are accepted only in DUMP
            // payloads.
            type_byte::HASH_TEMPLATE_LISTPACK | type_byte::HASH_TEMPLATE_ARRAY => {
                return unsupported(
                    "a hash uses an encoding that is supported only in DUMP payloads",
                );
            }
            type_byte if value::type_name(self.family, type_byte).is_some() => {
                value::check_type(self.family, type_byte, at)?;
                let key = string::parse_bytes(input)?;
                let decoder = ValueDecoder::of_collection(type_byte, input)
                    .map_err(|error| ParseStop::of_key(&key, error))?;
                return self.begin_value(key, decoder, input, builder);
            }
            byte => return Err(ParseStop::Wrong { at, reason: RdbErrorKind::Opcode(byte) }),
        }
        Ok(ParsedStep::Passed)
    }
}

/// Parses an RDB string that is stored verbatim and is shorter than 16 KiB. Returns it and the
/// remaining bytes.
#[inline(always)]
fn plain_string(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = match *bytes {
        [length @ ..64, ref rest @ ..] => (usize::from(length), rest),
        [upper @ 64..128, lower, ref rest @ ..] => {
            (usize::from(upper & 63) << 8 | usize::from(lower), rest)
        }
        _ => return None,
    };
    rest.split_at_checked(length)
}

fn before_ranges(count: u64) -> ParserState {
    if count == 0 { ParserState::Items } else { ParserState::SlotRanges(count) }
}

fn before_module_data(count: u64) -> ParserState {
    if count == 0 { ParserState::Items } else { ParserState::KeyModuleData { more: count - 1 } }
}

fn skip_lengths<const COUNT: usize>(input: &mut Input) -> Result<(), DecodeError> {
    for _ in 0..COUNT {
        length::parse_plain(input)?;
    }
    Ok(())
}
