//! Redis 8.10's template hashes, whose field names are stored once in a template that all hashes
//! with the same fields share.
//!
//! | type | in | layout |
//! | --- | --- | --- |
//! | 29 | DUMP | names; the listpack of type 30 |
//! | 30 | files | a listpack of the template ID and the values, as a string |
//! | 31 | DUMP | names; values … |
//! | 32 | files | the template ID; values … |
//!
//! A payload encodes the names either as 0 and a listpack (as a string), or as 1, a count and that
//! many strings. A file stores its templates before the keys.
//!
//! These hashes are loaded as ordinary hashes. Source: the payloads in Redis 8.10's RESTORE tests,
//! and RedisShake's reader.

use std::borrow::Cow;
use std::collections::BTreeMap;

use ringfort_collections::listpack::{self, Element, Listpack};

use super::Fields;
use crate::Collection;
use crate::rdb::input::{DecodeError, Input};
use crate::rdb::value::{DecodeContext, type_byte};
use crate::rdb::{length, string};

/// The encodings of the field names in a payload.
const NAMES_AS_LISTPACK: u64 = 0;
const NAMES_AS_STRINGS: u64 = 1;

type Names = Vec<Box<[u8]>>;

/// The hash templates of one RDB file, by ID: lists of field names that several hashes share.
#[derive(Debug, Default)]
pub struct Templates(BTreeMap<u64, Names>);

impl Templates {
    /// Reads the header of a hash template (a shared list of field names) from an RDB and registers
    /// it, still empty. Returns its ID and the number of field names that follow as strings. Fails
    /// on a duplicate ID or no fields.
    pub fn begin(&mut self, input: &mut Input) -> Result<(u64, u64), DecodeError> {
        let at = input.position();
        let number = length::parse_plain(input)?;
        let names = length::parse_plain(input)?;
        if names == 0 {
            return Err(Input::malformed(at, "hash template has no fields"));
        }
        if self.0.insert(number, Names::new()).is_some() {
            return Err(Input::malformed(at, "duplicate hash template ID"));
        }
        Ok((number, names))
    }

    /// Appends a field name to the template with the ID `number`.
    pub fn add_name(&mut self, number: u64, name: &[u8]) {
        self.0.entry(number).or_default().push(name.into());
    }

    /// Returns a template's field names. `at` is the position of the hash that refers to it, for
    /// errors.
    pub(super) fn names(&self, number: u64, at: usize) -> Result<&Names, DecodeError> {
        let missing = || Input::malformed(at, "hash refers to an undefined template");
        self.0.get(&number).ok_or_else(missing)
    }

    /// Decodes in one piece a hash whose field names are stored apart from its values (RDB type 29,
    /// 30 or 31). Only type 32 can both be long and occur in a file.
    pub(super) fn parse(
        &self,
        type_byte: u8,
        input: &mut Input,
        context: &DecodeContext,
    ) -> Result<Collection, DecodeError> {
        let at = input.position();
        let mut fields = Fields::new(at);
        if type_byte == type_byte::HASH_TEMPLATE_ARRAY {
            for name in parse_names(input)? {
                fields.add(context, &name, &string::parse_bytes(input)?, None)?;
            }
            return fields.finish(context);
        }
        let own_names = match type_byte {
            type_byte::HASH_TEMPLATE_LISTPACK => Some(parse_names(input)?),
            _ => None,
        };
        let (blob, elements) = parse_listpack(input)?;
        let mut values = Listpack::new(&blob).iter();
        let Some(Element::Integer(number)) = values.next() else {
            return Err(Input::malformed(at, "hash has no template ID"));
        };
        let names = match &own_names {
            Some(names) => names,
            None => self.names(number as u64, at)?,
        };
        if names.len() + 1 != elements {
            return Err(Input::malformed(at, "hash value count does not match its template"));
        }
        let mut digits = itoa::Buffer::new();
        for (name, value) in names.iter().zip(values) {
            fields.add(context, name, value.text(&mut digits), None)?;
        }
        fields.finish(context)
    }
}

/// Decodes the list of field names that precedes the values in the DUMP payload of a template hash
/// (Redis 8.10): either a listpack, or a count and strings.
fn parse_names(input: &mut Input) -> Result<Names, DecodeError> {
    let at = input.position();
    match length::parse_plain(input)? {
        NAMES_AS_LISTPACK => {
            let (blob, _) = parse_listpack(input)?;
            Ok(Listpack::new(&blob).iter().map(|name| name.to_vec().into()).collect())
        }
        NAMES_AS_STRINGS => {
            let mut names = Names::new();
            for _ in 0..length::parse_plain(input)? {
                names.push((&*string::parse_bytes(input)?).into());
            }
            Ok(names)
        }
        _ => Err(Input::malformed(at, "unknown encoding of hash field names")),
    }
}

/// Reads an RDB string and validates it as a listpack. Returns its bytes and its element count.
pub(super) fn parse_listpack<'a>(
    input: &mut Input<'a>,
) -> Result<(Cow<'a, [u8]>, usize), DecodeError> {
    let at = input.position();
    let blob = string::parse_bytes(input)?;
    let elements = listpack::validate(&blob);
    let elements = elements.map_err(|_| Input::malformed(at, "corrupt listpack"))?;
    Ok((blob, elements))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use ringfort_collections::Limits;

    use super::*;
    use crate::Hasher;
    use crate::rdb::StoredValue;
    use crate::rdb::decoder::testing::parse_with;
    use crate::rdb::dump::{self, LoadError};
    use crate::values::hash::HashView;

    fn context() -> DecodeContext {
        DecodeContext { hasher: Hasher::new([1, 2, 3, 4]), limits: Limits::default() }
    }

    /// Formats a hash as sorted `name=value` pairs, for comparison in tests.
    fn contents(collection: &Collection) -> String {
        let mut fields = Vec::new();
        HashView::whole(collection.get()).expect("a hash").for_each(|name, found| {
            let name = name.to_vec();
            let value = found.value.to_vec();
            fields.push(format!("{}={}", name.escape_ascii(), value.escape_ascii()));
        });
        fields.sort();
        fields.join(" ")
    }

    fn listpack(texts: &[&[u8]]) -> Vec<u8> {
        let mut out = Vec::new();
        string::write_plain(&mut out, &listpack::from_texts(texts.iter().copied()));
        out
    }

    /// Loads `body` as a version 15 DUMP payload without a checksum, as in Redis 8.10's replication
    /// stream, and returns the hash's fields as text.
    fn restored(body: &[u8]) -> Result<String, LoadError> {
        let payload = [body, &[15, 0], &[0; 8]].concat();
        dump::load(&payload, &context()).map(|loaded| match loaded.value {
            StoredValue::Collection(collection) => contents(&collection),
            other => panic!("expected a collection: {other:?}"),
        })
    }

    /// Returns two hash templates (shared lists of field names) for tests: ID 5 with the fields `a`
    /// and `bb`, and ID 70 with `a`.
    fn templates() -> Templates {
        let mut templates = Templates::default();
        for (record, names) in
            [(&b"\x05\x02"[..], &[&b"a"[..], b"bb"][..]), (b"\x40\x46\x01", &[b"a"])]
        {
            let (number, count) = templates.begin(&mut Input::new(record)).unwrap();
            assert_eq!(count, names.len() as u64);
            names.iter().for_each(|name| templates.add_name(number, name));
        }
        templates
    }

    fn of_file(type_byte: u8, body: &[u8]) -> Result<String, String> {
        let hash = parse_with(type_byte, &mut Input::new(body), &context(), &templates());
        hash.map(|hash| contents(&hash)).map_err(|error| error.to_string())
    }

    #[test]
    fn payload_includes_its_field_names() {
        let names = listpack(&[b"a", b"bb"]);
        let values = listpack(&[b"77", b"x", b"12"]);
        let fields = Ok("a=x bb=12".to_owned());
        assert_eq!(restored(&[&b"\x1d\x00"[..], &names, &values].concat()), fields);
        assert_eq!(restored(&[&b"\x1d\x01\x02\x01a\x02bb"[..], &values].concat()), fields);
        assert_eq!(restored(&[&b"\x1f\x00"[..], &names, b"\x01x\xc0\x0c"].concat()), fields);
        assert_eq!(restored(b"\x1f\x01\x02\x01a\x02bb\x01x\xc0\x0c"), fields);
        for bad in [
            // Too few values, no values, no ID, no names, a duplicate name, an unknown name
            // encoding.
            &[&b"\x1d\x00"[..], &names, &listpack(&[b"77", b"x"])].concat()[..],
            &[&b"\x1d\x00"[..], &names, &listpack(&[])].concat(),
            &[&b"\x1d\x00"[..], &names, &listpack(&[b"no", b"x", b"y"])].concat(),
            b"\x1f\x01\x00",
            b"\x1f\x01\x02\x01a\x01a\x01x\x01y",
            b"\x1f\x02\x01\x01a\x01x",
            // References to templates are valid only in files.
            &[&b"\x1e"[..], &values].concat(),
            b"\x20\x05\x01x\x01y",
        ] {
            assert!(matches!(restored(bad), Err(LoadError::Value(_))), "{}", bad.escape_ascii());
        }
    }

    #[test]
    fn hash_in_a_file_needs_a_defined_template() {
        use type_byte::{HASH_TEMPLATE_ARRAY_REF as ARRAY, HASH_TEMPLATE_LISTPACK_REF as LISTPACK};
        assert_eq!(of_file(LISTPACK, &listpack(&[b"5", b"x", b"y"])), Ok("a=x bb=y".to_owned()));
        assert_eq!(of_file(LISTPACK, &listpack(&[b"70", b"x"])), Ok("a=x".to_owned()));
        assert_eq!(of_file(ARRAY, b"\x05\x01x\x01y"), Ok("a=x bb=y".to_owned()));
        assert_eq!(of_file(ARRAY, b"\x40\x46\x01x"), Ok("a=x".to_owned()));
        let missing = Err("hash refers to an undefined template".to_owned());
        assert_eq!(of_file(ARRAY, b"\x06\x01x\x01y"), missing);
        assert_eq!(of_file(LISTPACK, &listpack(&[b"6", b"x", b"y"])), missing);
    }

    #[test]
    fn duplicate_and_empty_templates_are_rejected() {
        let refusal = |record| templates().begin(&mut Input::new(record)).unwrap_err().to_string();
        assert_eq!(refusal(b"\x05\x01"), "duplicate hash template ID");
        assert_eq!(refusal(b"\x06\x00"), "hash template has no fields");
    }

    proptest! {
        #[test]
        fn decoding_never_panics(
            type_byte in 29u8..33,
            form in 0u8..3,
            texts in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..9), 0..9),
            noise in prop::collection::vec(any::<u8>(), 0..60),
        ) {
            let _ = of_file(type_byte, &noise);
            let texts: Vec<&[u8]> = texts.iter().map(|text| &text[..]).collect();
            let packed = listpack(&texts);
            for tail in [&packed, &noise] {
                let _ = of_file(type_byte, &[&[form][..], &packed, tail].concat());
                let _ = of_file(type_byte, &[&packed[..], tail].concat());
            }
        }

        /// The same names and values decode to the same hash in every template encoding.
        #[test]
        fn all_encodings_decode_to_the_same_hash(
            fields in prop::collection::btree_map("[a-z0-9]{1,9}", "[a-z0-9]{0,70}", 1..200),
        ) {
            let mut wanted: Vec<String> =
                fields.iter().map(|(name, value)| format!("{name}={value}")).collect();
            wanted.sort();
            let wanted = wanted.join(" ");
            let names: Vec<&[u8]> = fields.keys().map(String::as_bytes).collect();
            let values: Vec<&[u8]> = fields.values().map(String::as_bytes).collect();
            let strings = |texts: &[&[u8]]| {
                let mut out = Vec::new();
                texts.iter().for_each(|text| string::write(&mut out, text, true));
                out
            };
            let mut record = Vec::new();
            length::write(&mut record, 9);
            length::write(&mut record, names.len() as u64);
            let mut templates = Templates::default();
            templates.begin(&mut Input::new(&record)).unwrap();
            names.iter().for_each(|name| templates.add_name(9, name));
            let mut counted = vec![1];
            length::write(&mut counted, names.len() as u64);
            counted.extend(strings(&names));
            let packed = listpack(&[&[&b"9"[..]], &values[..]].concat());
            for (type_byte, body) in [
                (29, [&counted[..], &packed].concat()),
                (29, [&[0][..], &listpack(&names), &packed].concat()),
                (30, packed.clone()),
                (31, [&counted[..], &strings(&values)].concat()),
                (32, [&[9][..], &strings(&values)].concat()),
            ] {
                let mut input = Input::new(&body);
                let hash = parse_with(type_byte, &mut input, &context(), &templates).unwrap();
                prop_assert_eq!(contents(&hash), &*wanted);
                prop_assert_eq!(input.position(), body.len());
            }
        }
    }
}
