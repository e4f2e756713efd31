//! Reads the definitions in Redis's RDB files, and turns them into commands.
//!
//! They are auxiliary module data: `ft_index0` has the indexes with their aliases and synonyms, and
//! `scdtype00` the dictionaries. Versions 17 to 27 are those of RediSearch 2.0 to Redis 8.10.

use std::ops::RangeBounds;

use ringfort_store::extension::{Field, Fields, LoadError};
use ringfort_store::rdb::Input;
use ringfort_store::rdb::module::{VALKEY_INDEX_MODULE, parse_field};

use super::vector::{ELEMENT_TYPES, METRICS};
use crate::text::Language;

type Command = Vec<Vec<u8>>;

const INVALID: LoadError = "an index has an option that this version does not know";

mod index_flag {
    pub const STOP_WORDS: u64 = 0x8;
    pub const SYNONYMS: u64 = 0x100;
    pub const TEMPORARY: u64 = 0x200;
}

mod field_type {
    pub const TEXT: u64 = 0x1;
    pub const NUMERIC: u64 = 0x2;
    pub const GEO: u64 = 0x4;
    pub const TAG: u64 = 0x8;
    pub const VECTOR: u64 = 0x10;
    pub const GEOSHAPE: u64 = 0x20;
}

mod vector_algorithm {
    pub const FLAT: u64 = 0;
    pub const HNSW: u64 = 1;
    /// A wrapper. The number of the actual algorithm follows.
    pub const TIERED: u64 = 2;
    pub const VAMANA: u64 = 3;
}

/// The first version of the format with each change.
mod since {
    pub const FIELD_PATH: u16 = 18;
    pub const VECTOR_BYTES: u16 = 20;
    /// A flag says whether a document can have several vectors.
    pub const MULTI_VALUE: u16 = 21;
    pub const SHAPE_COORDINATES: u16 = 23;
    pub const INDEX_ALL: u16 = 24;
    /// INITIAL_CAP and BLOCK_SIZE are no longer saved.
    pub const NO_CAPACITIES: u16 = 25;
    pub const EPSILON: u16 = 25;
    pub const RERANK: u16 = 27;
}

/// A bit of a TAG field's own flags.
const TAG_CASE_SENSITIVE: u64 = 0x1;

/// A field's options, with their bits.
const FIELD_OPTIONS: [(&str, u64); 7] = [
    ("NOSTEM", 0x2),
    ("WITHSUFFIXTRIE", 0x40),
    ("INDEXEMPTY", 0x100),
    ("INDEXMISSING", 0x200),
    ("SORTABLE", 0x1),
    ("UNF", 0x20),
    ("NOINDEX", 0x4),
];
const PHONETIC: u64 = 0x8;
/// A field with this option has the parts of all types.
const DYNAMIC: u64 = 0x10;

/// Returns the FT.CREATE, FT.SYNUPDATE, FT.ALIASADD and FT.DICTADD commands that recreate a
/// module's auxiliary data. Fails for Valkey's indexes, for an unknown version or option, and if
/// the data is truncated.
pub fn commands(
    module: &str,
    version: u16,
    fields: &mut Fields,
) -> Result<Vec<Command>, LoadError> {
    if module == VALKEY_INDEX_MODULE {
        return Err("Valkey's indexes have an unsupported format, and need FT.CREATE again");
    }
    let mut reader = Reader { fields, version, commands: Vec::new() };
    let count = if reader.fields.is_empty() { 0 } else { reader.fields.integer()? };
    for _ in 0..count {
        match (module, version) {
            ("ft_index0", 17..=27) => reader.index()?,
            ("scdtype00", 1) => reader.dictionary()?,
            _ => return Err("the indexes have a format that this version cannot read"),
        }
    }
    Ok(reader.commands)
}

/// Like [`commands`], for the `arguments` of the FT._RESTOREIFNX that Redis sends with migrated
/// slots: SCHEMA, the version, and one index as module data. The first command is its FT.CREATE.
pub fn migrated_commands(arguments: &[&[u8]]) -> Result<Vec<Command>, LoadError> {
    const UNREADABLE: LoadError = "it has a format that this version cannot read";
    let [_, version, data] = arguments else { return Err(UNREADABLE) };
    let version = String::from_utf8_lossy(version).parse().map_err(|_| UNREADABLE)?;
    let count = Field::Integer(1);
    let mut fields = vec![count];
    let mut input = Input::new(data);
    while input.position() < data.len() {
        fields.extend(parse_field(&mut input).map_err(|_| UNREADABLE)?);
    }
    commands("ft_index0", version, &mut Fields::new(fields))
}

struct Reader<'a> {
    fields: &'a mut Fields,
    version: u16,
    commands: Vec<Command>,
}

fn word(value: impl ToString) -> Vec<u8> {
    value.to_string().into_bytes()
}

fn push_list(command: &mut Command, option: &str, list: Command) {
    command.extend([word(option), word(list.len())]);
    command.extend(list);
}

impl Reader<'_> {
    /// Reads a string that ends with a zero byte.
    fn text(&mut self) -> Result<Vec<u8>, LoadError> {
        let mut text = self.fields.bytes()?;
        if text.pop() == Some(0) { Ok(text) } else { Err(INVALID) }
    }

    fn optional_text(&mut self) -> Result<Option<Vec<u8>>, LoadError> {
        let is_present = self.fields.integer()? != 0;
        if is_present { self.text().map(Some) } else { Ok(None) }
    }

    fn texts(&mut self) -> Result<Command, LoadError> {
        (0..self.fields.integer()?).map(|_| self.text()).collect()
    }

    /// Skips a number that only the `versions` of the format have.
    fn skip_in(&mut self, versions: impl RangeBounds<u16>) -> Result<(), LoadError> {
        if versions.contains(&self.version) { self.fields.integer().map(drop) } else { Ok(()) }
    }

    fn name_in<T>(&mut self, names: &[(&str, T)]) -> Result<Vec<u8>, LoadError> {
        let number = self.fields.integer()? as usize;
        let (name, _) = names.get(number).ok_or(INVALID)?;
        Ok(word(name))
    }

    fn dictionary(&mut self) -> Result<(), LoadError> {
        let mut command = vec![word("FT.DICTADD"), self.text()?];
        let words_len = self.fields.integer()?;
        for _ in 0..words_len {
            command.push(self.text()?);
            self.fields.double()?;
        }
        if words_len > 0 {
            self.commands.push(command);
        }
        Ok(())
    }

    fn index(&mut self) -> Result<(), LoadError> {
        let name = self.text()?;
        let flags = self.fields.integer()?;
        let mut schema = vec![word("SCHEMA")];
        for _ in 0..self.fields.integer()? {
            self.field(&mut schema)?;
        }
        let mut create = vec![word("FT.CREATE"), name.clone(), word("ON"), self.text()?];
        push_list(&mut create, "PREFIX", self.texts()?);
        for option in ["FILTER", "LANGUAGE_FIELD", "SCORE_FIELD", "PAYLOAD_FIELD"] {
            if let Some(value) = self.optional_text()? {
                create.extend([word(option), value]);
            }
        }
        create.extend([word("SCORE"), word(self.fields.double()?), word("LANGUAGE")]);
        let language = Language::numbered(self.fields.integer()?).ok_or(INVALID)?;
        create.push(word(language.name()));
        self.skip_in(since::INDEX_ALL..)?;
        if flags & index_flag::STOP_WORDS != 0 {
            let words = (0..self.fields.integer()?).map(|_| self.fields.bytes());
            push_list(&mut create, "STOPWORDS", words.collect::<Result<_, _>>()?);
        }
        let mut later = Vec::new();
        let has_synonyms = flags & index_flag::SYNONYMS != 0;
        let terms_len = if has_synonyms { self.fields.integer()? } else { 0 };
        for _ in 0..terms_len {
            let term = self.text()?;
            let update = |group| vec![word("FT.SYNUPDATE"), name.clone(), group, term.clone()];
            later.extend(self.texts()?.into_iter().map(update));
        }
        let timeout_ms = self.fields.integer()?;
        if flags & index_flag::TEMPORARY != 0 {
            create.extend([word("TEMPORARY"), word(timeout_ms / 1000)]);
        }
        for alias in self.texts()? {
            later.push(vec![word("FT.ALIASADD"), alias, name.clone()]);
        }
        create.extend(schema);
        self.commands.push(create);
        self.commands.extend(later);
        Ok(())
    }

    fn field(&mut self, schema: &mut Command) -> Result<(), LoadError> {
        let name = self.text()?;
        if self.version >= since::FIELD_PATH
            && let Some(path) = self.optional_text()?
        {
            schema.extend([path, word("AS")]);
        }
        schema.push(name);
        let kind = self.fields.integer()?;
        let options = self.fields.integer()?;
        let _sort_position = self.fields.integer()?;
        match kind {
            _ if options & DYNAMIC != 0 => return Err(INVALID),
            field_type::TEXT => {
                let _id = self.fields.integer()?;
                let weight = self.fields.double()?;
                schema.extend([word("TEXT"), word("WEIGHT"), word(weight)]);
                if options & PHONETIC != 0 {
                    schema.extend([word("PHONETIC"), word("dm:en")]);
                }
            }
            field_type::NUMERIC => schema.push(word("NUMERIC")),
            field_type::GEO => schema.push(word("GEO")),
            field_type::TAG => {
                let is_case_sensitive = self.fields.integer()? & TAG_CASE_SENSITIVE != 0;
                schema.extend([word("TAG"), word("SEPARATOR"), self.fields.bytes()?]);
                if is_case_sensitive {
                    schema.push(word("CASESENSITIVE"));
                }
            }
            field_type::VECTOR => self.vector(schema)?,
            field_type::GEOSHAPE => {
                let is_flat =
                    self.version < since::SHAPE_COORDINATES || self.fields.integer()? == 0;
                schema.extend(["GEOSHAPE", if is_flat { "FLAT" } else { "SPHERICAL" }].map(word));
            }
            _ => return Err(INVALID),
        }
        for (option, bit) in FIELD_OPTIONS {
            if options & bit != 0 {
                schema.push(word(option));
            }
        }
        Ok(())
    }

    fn vector(&mut self, schema: &mut Command) -> Result<(), LoadError> {
        self.skip_in(since::VECTOR_BYTES..)?;
        let mut algorithm = self.fields.integer()?;
        if algorithm == vector_algorithm::TIERED {
            algorithm = self.fields.integer()?;
            self.fields.integer()?;
        }
        // The numbers that follow the common options. An empty name is not needed.
        let (name, numbers): (_, &[_]) = match algorithm {
            vector_algorithm::FLAT => ("FLAT", &[]),
            vector_algorithm::HNSW => ("HNSW", &["M", "EF_CONSTRUCTION", "EF_RUNTIME"]),
            vector_algorithm::VAMANA => (
                "SVS-VAMANA",
                &["", "GRAPH_MAX_DEGREE", "CONSTRUCTION_WINDOW_SIZE", "", "SEARCH_WINDOW_SIZE"],
            ),
            _ => return Err(INVALID),
        };
        let mut options = vec![word("TYPE"), self.name_in(&ELEMENT_TYPES)?, word("DIM")];
        options.extend([
            word(self.fields.integer()?),
            word("DISTANCE_METRIC"),
            self.name_in(&METRICS)?,
        ]);
        self.skip_in(since::MULTI_VALUE..)?;
        self.skip_in(..since::NO_CAPACITIES)?; // INITIAL_CAP
        for option in numbers {
            let value = self.fields.integer()?;
            if value > 0 && !option.is_empty() {
                options.extend([word(option), word(value)]);
            }
        }
        if algorithm == vector_algorithm::FLAT {
            self.skip_in(..since::NO_CAPACITIES)?; // BLOCK_SIZE
        } else if self.version >= since::EPSILON {
            let epsilon = self.fields.double()?;
            if epsilon > 0.0 {
                options.extend([word("EPSILON"), word(epsilon)]);
            }
        }
        if algorithm == vector_algorithm::HNSW {
            self.skip_in(since::RERANK..)?;
        }
        schema.push(word("VECTOR"));
        push_list(schema, name, options);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{Catalog, Origin};
    use crate::indexes::Blueprint;

    /// A word of `text` is an integer, a double, bytes after `=`, or else a string with a zero byte.
    fn fields(text: &str) -> Vec<Field> {
        let field = |word: &str| match (word.parse::<i64>(), word.parse(), word.strip_prefix('=')) {
            (Ok(integer), ..) => Field::Integer(integer as u64),
            (_, Ok(double), _) => Field::Double(double),
            (.., Some(bytes)) => Field::Bytes(bytes.into()),
            _ => Field::Bytes(format!("{word}\0").into()),
        };
        text.split_whitespace().map(field).collect()
    }

    /// Also asserts that a catalog accepts the commands, and that truncated fields are an error.
    #[track_caller]
    fn check(module: &str, version: u16, text: &str, expected: &[&str]) {
        let all = fields(text);
        let read = |len: usize| commands(module, version, &mut Fields::new(all[..len].to_vec()));
        let line = |command: &Command| String::from_utf8(command.join(&b' ')).unwrap();
        assert_eq!(read(all.len()).unwrap().iter().map(line).collect::<Vec<_>>(), expected);
        for len in 1..all.len() {
            assert!(read(len).is_err(), "accepted the first {len} fields of `{text}`");
        }
        assert_eq!(Blueprint::default().add_module_data(module, version, all), [""; 0]);
    }

    /// Checks an index that has only `field`, and default options.
    #[track_caller]
    fn check_field(version: u16, field: &str, expected: &str) {
        let indexes_all = if version >= 24 { "0" } else { "" };
        let text = format!("1 i 83 1 {field} HASH 1 p 0 0 0 0 1.0 0 {indexes_all} -1000 0");
        let create =
            format!("FT.CREATE i ON HASH PREFIX 1 p SCORE 1 LANGUAGE english SCHEMA {expected}");
        check("ft_index0", version, &text, &[&create]);
    }

    #[test]
    fn an_index_has_its_options_synonyms_and_aliases() {
        let text = "1 books 859 1  title 1 $.title 1 3 0 0 2.5
            JSON 2 a: b: 1 @year>0 1 $.lang 0 0 0.5 9 0  2 =der =die  1 car 2 g h  60000 1 shelf";
        let expected = [
            "FT.CREATE books ON JSON PREFIX 2 a: b: FILTER @year>0 LANGUAGE_FIELD $.lang SCORE 0.5 \
             LANGUAGE german STOPWORDS 2 der die TEMPORARY 60 \
             SCHEMA $.title AS title TEXT WEIGHT 2.5 NOSTEM SORTABLE",
            "FT.SYNUPDATE books g car",
            "FT.SYNUPDATE books h car",
            "FT.ALIASADD shelf books",
        ];
        check("ft_index0", 26, text, &expected);
    }

    /// A field of the schema without a path, as version 18 and later save it.
    struct SavedField {
        name: &'static str,
        kind: u64,
        options: u64,
        /// The values that only this type has.
        details: String,
    }

    impl SavedField {
        /// Returns it in the notation of [`fields`]. The numbers are spelled out in the tests, so
        /// that a wrong constant in the reader fails them.
        fn text(&self) -> String {
            let SavedField { name, kind, options, details } = self;
            let has_path = 0;
            let sort_position = -1;
            format!("{name} {has_path} {kind} {options} {sort_position} {details}")
        }
    }

    #[test]
    fn fields_have_their_types_and_options() {
        // Version 17 has only the name, the type, the options and the sort position.
        check_field(17, "n 2 0 -1", "n NUMERIC");

        let geo = SavedField { name: "g", kind: 4, options: 0x4, details: String::new() };
        check_field(18, &geo.text(), "g GEO NOINDEX");

        let is_case_sensitive = 1;
        let separator = ';';
        let details = format!("{is_case_sensitive} ={separator}");
        let tag = SavedField { name: "t", kind: 8, options: 0x100 | 0x200, details };
        check_field(23, &tag.text(), "t TAG SEPARATOR ; CASESENSITIVE INDEXEMPTY INDEXMISSING");

        let id = 0;
        let weight = "1.0";
        let text =
            SavedField { name: "t", kind: 1, options: 0x8, details: format!("{id} {weight}") };
        check_field(23, &text.text(), "t TEXT WEIGHT 1 PHONETIC dm:en");

        let is_spherical = 1;
        let shape =
            SavedField { name: "s", kind: 32, options: 0, details: is_spherical.to_string() };
        check_field(23, &shape.text(), "s GEOSHAPE SPHERICAL");
    }

    /// Returns a VECTOR field called `v`. `head` has the vector's bytes and the algorithm. `space`
    /// has the element type, the dimension, the metric and the multi-value flag. `tuning` has the
    /// algorithm's own options.
    fn saved_vector(head: &str, space: &str, tuning: &str) -> String {
        let details = format!("{head} {space} {tuning}");
        SavedField { name: "v", kind: 16, options: 0, details }.text()
    }

    #[test]
    fn vector_fields_follow_the_version() {
        let flat = "v VECTOR FLAT 6 TYPE FLOAT64 DIM 4 DISTANCE_METRIC IP";
        check_field(19, &saved_vector("0", "1 4 1", "100 1024"), flat);
        check_field(24, &saved_vector("32 0", "1 4 1 0", "100 1024"), flat);
        check_field(25, &saved_vector("32 0", "1 4 1 0", ""), flat);
        let hnsw = "TYPE FLOAT32 DIM 4 DISTANCE_METRIC COSINE M 8 EF_CONSTRUCTION 50 EF_RUNTIME 20";
        let old = format!("v VECTOR HNSW 12 {hnsw}");
        let new = format!("v VECTOR HNSW 14 {hnsw} EPSILON 0.5");
        check_field(20, &saved_vector("16 1", "0 4 2", "100 8 50 20"), &old);
        check_field(21, &saved_vector("16 1", "0 4 2 0", "100 8 50 20"), &old);
        check_field(24, &saved_vector("16 2 1 1024", "0 4 2 0", "100 8 50 20"), &old);
        check_field(25, &saved_vector("16 2 1 1024", "0 4 2 0", "8 50 20 0.5"), &new);
        check_field(27, &saved_vector("16 2 1 1024", "0 4 2 0", "8 50 20 0.5 1"), &new);
        check_field(
            25,
            &saved_vector("16 2 3 10240", "0 4 0 0", "8 32 200 0 10 0.0"),
            "v VECTOR SVS-VAMANA 12 TYPE FLOAT32 DIM 4 DISTANCE_METRIC L2 GRAPH_MAX_DEGREE 32 \
             CONSTRUCTION_WINDOW_SIZE 200 SEARCH_WINDOW_SIZE 10",
        );
    }

    /// Returns the fields as Redis writes module data. Each number and length must be below 64.
    fn module_data(text: &str) -> Vec<u8> {
        let encoded = |field: Field| match field {
            Field::Integer(number) => vec![2, number as u8],
            Field::Double(number) => [&[4], &number.to_le_bytes()[..]].concat(),
            Field::Bytes(bytes) => [&[5, bytes.len() as u8], &bytes[..]].concat(),
        };
        fields(text).into_iter().flat_map(encoded).collect()
    }

    /// Regression: an index that comes with migrated slots must be created, unless it exists.
    #[test]
    fn an_index_of_a_slot_migration_is_created_once() {
        let data = module_data("books 0 1  n 0 2 0 0  HASH 1 p 0 0 0 0 1.0 0 0  0  1 shelf");
        let mut catalog = Catalog::default();
        let mut restore = |version: &str, data: &[u8]| {
            let command: [&[u8]; 4] = [b"_FT._RESTOREIFNX", b"SCHEMA", version.as_bytes(), data];
            catalog.change(&command, &Origin::Trusted).unwrap().index
        };
        assert_eq!(restore("99", &data), "");
        assert_eq!(restore("26", &data[..data.len() - 1]), "");
        assert_eq!(restore("26", &data), "books");
        assert_eq!(restore("26", &data), "");
        assert_eq!(catalog.find(b"shelf").unwrap().definition.field_named(b"n"), Some(0));
    }

    #[test]
    fn empty_dictionaries_are_left_out() {
        check("scdtype00", 1, "2 empty 0 pets 2 cat 1.0 dog 1.0", &["FT.DICTADD pets cat dog"]);
    }

    #[test]
    fn an_unknown_version_is_an_error_unless_there_is_no_index() {
        assert!(commands("ft_index0", 28, &mut Fields::new(fields("1 i"))).is_err());
        check("ft_index0", 28, "0", &[]);
    }
}
