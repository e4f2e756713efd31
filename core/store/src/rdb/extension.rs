//! Writes and reads [extension] values, in the RDB format of a module's value: the
//! type's ID, each field after its opcode, and an end marker.

use std::collections::VecDeque;

use super::input::{DecodeError, Input};
use super::long_field::LongField;
use super::module::{self, item_opcode};
use super::slices::Slices;
use super::value::Format;
use super::{length, string};
use crate::extension::{self, ExtensionType, ExtensionValue, Field, Fields, Loader, Saved};
use crate::{Collection, DropSome, LargeValue};

pub(super) fn write(out: &mut Vec<u8>, value: &dyn ExtensionValue, format: Format) {
    let mut slices = ExtensionSlices::new(value, format);
    while !slices.write_some(out, usize::MAX) {}
}

pub(super) struct ExtensionSlices {
    /// The type's ID, until it has been written.
    id: Option<u64>,
    fields: VecDeque<Saved>,
    compress: bool,
    /// If the first of `fields` is a string in parts, the index of its next part.
    next_part: usize,
    /// An RDB string begins with its length, so a first pass over the parts only measures them.
    /// This is the length so far, or `None` during the second pass, which writes them.
    measured: Option<usize>,
}

impl ExtensionSlices {
    pub(super) fn new(value: &dyn ExtensionValue, format: Format) -> ExtensionSlices {
        let ExtensionType { name, version, .. } = value.extension_type();
        let id = Some(module::type_id(name, *version));
        let fields = value.save().into();
        ExtensionSlices { id, fields, compress: format.compress, next_part: 0, measured: Some(0) }
    }

    /// Writes the next field, or writes or measures the next part. Returns the bytes processed, or
    /// `None` at the end.
    fn step(&mut self, out: &mut Vec<u8>) -> Option<usize> {
        let start = out.len();
        match self.fields.front_mut()? {
            Saved::Field(field) => write_field(out, field, self.compress),
            Saved::Fields(fields) => {
                if let Some(field) = fields.next() {
                    write_field(out, &field, self.compress);
                    return Some(out.len() - start);
                }
            }
            Saved::Parts(parts) if parts.write(self.next_part, out) => {
                let bytes = out.len() - start;
                if let Some(measured) = &mut self.measured {
                    *measured += bytes;
                    out.truncate(start);
                }
                self.next_part += 1;
                return Some(bytes);
            }
            Saved::Parts(_) => {
                self.next_part = 0;
                if let Some(bytes) = self.measured.take() {
                    length::write(out, item_opcode::STRING);
                    length::write(out, bytes as u64);
                    return Some(0);
                }
                self.measured = Some(0);
            }
        }
        self.fields.pop_front();
        Some(out.len() - start)
    }
}

impl Slices for ExtensionSlices {
    fn write_some(&mut self, out: &mut Vec<u8>, bytes_max: usize) -> bool {
        if let Some(id) = self.id.take() {
            length::write(out, id);
        }
        let mut done = 0;
        while let Some(bytes) = self.step(out) {
            done += bytes;
            if done >= bytes_max {
                return false;
            }
        }
        length::write(out, item_opcode::END);
        true
    }
}

impl DropSome for ExtensionSlices {
    fn drop_some(&mut self, budget: usize) -> bool {
        self.fields.truncate(self.fields.len().saturating_sub(budget));
        !self.fields.is_empty()
    }
}

fn write_field(out: &mut Vec<u8>, field: &Field, compress: bool) {
    match field {
        Field::Integer(number) => {
            length::write(out, item_opcode::UNSIGNED);
            length::write(out, *number);
        }
        Field::Double(number) => {
            length::write(out, item_opcode::DOUBLE);
            out.extend_from_slice(&number.to_le_bytes());
        }
        Field::Bytes(bytes) => {
            length::write(out, item_opcode::STRING);
            string::write(out, bytes, compress);
        }
    }
}

/// A [`Loader`] is first called when this many fields wait, and again when their number has doubled.
const WAITING_FIELDS_MIN: usize = 128;

pub(super) struct ExtensionDecoder {
    extension_type: &'static ExtensionType,
    version: u16,
    fields: Fields,
    /// The field that is arriving, if it is long.
    long: Option<Box<LongField>>,
    loader: Option<Box<dyn Loader>>,
}

impl ExtensionDecoder {
    pub(super) fn begin(input: &mut Input) -> Result<ExtensionDecoder, DecodeError> {
        let at = input.position();
        let module_type = length::parse_plain(input)?;
        let extension_type = extension::type_named(&module::type_name(module_type));
        let extension_type = extension_type.ok_or(DecodeError::ModuleValue { at, module_type })?;
        let version = module::type_version(module_type);
        let loader = extension_type.loader.map(|begin| begin(version));
        Ok(ExtensionDecoder {
            extension_type,
            version,
            fields: Fields::default(),
            long: None,
            loader,
        })
    }

    pub(super) fn resume(
        &mut self,
        start: usize,
        input: &mut Input,
    ) -> Result<Collection, DecodeError> {
        while self.read_field(input)? {
            let waiting = self.fields.len();
            if let Some(loader) = &mut self.loader
                && waiting >= WAITING_FIELDS_MIN
                && waiting.is_power_of_two()
            {
                loader
                    .take_some(&mut self.fields)
                    .map_err(|error| Input::malformed(start, error))?;
            }
        }
        let mut fields = std::mem::take(&mut self.fields);
        let loaded = match self.loader.take() {
            Some(loader) => loader.finish(&mut fields),
            None => (self.extension_type.load)(self.version, &mut fields),
        };
        match loaded {
            Ok(value) if fields.is_empty() => Ok(Collection::Large(LargeValue::Extension(value))),
            outcome => {
                Err(Input::malformed(start, outcome.err().unwrap_or(extension::INVALID_FIELDS)))
            }
        }
    }

    /// Reads the next field or its rest. Returns `false` for the end marker.
    fn read_field(&mut self, input: &mut Input) -> Result<bool, DecodeError> {
        if self.long.is_none() {
            self.long = LongField::begin(input).map(Box::new);
        }
        if let Some(long) = &mut self.long {
            self.fields.push_pages(long.resume(input)?);
            self.long = None;
            return Ok(true);
        }
        let Some(field) = module::parse_field(input)? else { return Ok(false) };
        self.fields.push(field);
        input.set_checkpoint();
        Ok(true)
    }
}
