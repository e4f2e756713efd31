//! Reads the definitions in Redis's RDB files, and turns them into commands.
//!
//! They are auxiliary module data: `ft_index0` has the indexes with their aliases and synonyms, and
//! `scdtype00` the dictionaries. Versions 17 to 27 are those of RediSearch 2.0 to Redis 8.10.

use std::ops::RangeBounds;

use ringfort_store::extension::{Fields, LoadError};
use ringfort_store::rdb::module::VALKEY_INDEX_MODULE;

use super::vector::{ELEMENT_TYPES, METRICS};
use crate::text::Language;

type Command = Vec<Vec<u8>>;

const INVALID: LoadError = "an index has an option that this version does not know";

mod index_flag {
    pub const STOP_WORDS: u64 = 0x8;
    pub const SYNONYMS: u64 = 0x100;
    pub const TEMPORARY: u64 = 0x200;
}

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
        text.pop_if(|last| *last == 0).map(|_| text).ok_or(INVALID)
    }

    fn optional_text(&mut self) -> Result<Option<Vec<u8>>, LoadError> {
        (self.fields.integer()? != 0).then(|| self.text()).transpose()
    }

    fn texts(&mut self) -> Result<Command, LoadError> {
        (0..self.fields.integer()?).map(|_| self.text()).collect()
    }

    /// Skips a number that only the `versions` of the format have.
    fn skip_in(&mut self, versions: impl RangeBounds<u16>) -> Result<(), LoadError> {
        if versions.contains(&self.version) { self.fields.integer().map(drop) } else { Ok(()) }
    }

    fn name_in<T>(&mut self, names: &[(&str, T)]) -> Result<Vec<u8>, LoadError> {
        Ok(word(names.get(self.fields.integer()? as usize).ok_or(INVALID)?.0))
    }

    fn dictionary(&mut self) -> Result<(), LoadError> {
        let mut command = vec![word("FT.DICTADD"), self.text()?];
        for _ in 0..self.fields.integer()? {
            command.push(self.text()?);
            self.fields.double()?;
        }
        self.commands.extend(Some(command).filter(|it| it.len() > 2));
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
            create
                .extend(self.optional_text()?.into_iter().flat_map(|value| [word(option), value]));
        }
        create.extend([word("SCORE"), word(self.fields.double()?), word("LANGUAGE")]);
        create.push(word(Language::numbered(self.fields.integer()?).ok_or(INVALID)?.name()));
        self.skip_in(24..)?; // INDEXALL
        if flags & index_flag::STOP_WORDS != 0 {
            let words = (0..self.fields.integer()?).map(|_| self.fields.bytes());
            push_list(&mut create, "STOPWORDS", words.collect::<Result<_, _>>()?);
        }
        let mut later = Vec::new();
        for _ in 0..if flags & index_flag::SYNONYMS != 0 { self.fields.integer()? } else { 0 } {
            let term = self.text()?;
            let update = |group| vec![word("FT.SYNUPDATE"), name.clone(), group, term.clone()];
            later.extend(self.texts()?.into_iter().map(update));
        }
        let timeout_ms = self.fields.integer()?;
        if flags & index_flag::TEMPORARY != 0 {
            create.extend([word("TEMPORARY"), word(timeout_ms / 1000)]);
        }
        later.extend(
            self.texts()?.into_iter().map(|alias| vec![word("FT.ALIASADD"), alias, name.clone()]),
        );
        create.extend(schema);
        self.commands.push(create);
        self.commands.extend(later);
        Ok(())
    }

    fn field(&mut self, schema: &mut Command) -> Result<(), LoadError> {
        let name = self.text()?;
        if self.version >= 18 {
            schema.extend(self.optional_text()?.into_iter().flat_map(|path| [path, word("AS")]));
        }
        schema.push(name);
        let kind = self.fields.integer()?;
        let options = self.fields.integer()?;
        let _sort_position = self.fields.integer()?;
        match kind {
            _ if options & DYNAMIC != 0 => return Err(INVALID),
            1 => {
                let _id = self.fields.integer()?;
                let weight = self.fields.double()?;
                schema.extend([word("TEXT"), word("WEIGHT"), word(weight)]);
                schema.extend(
                    ["PHONETIC", "dm:en"].map(word).into_iter().filter(|_| options & PHONETIC != 0),
                );
            }
            2 => schema.push(word("NUMERIC")),
            4 => schema.push(word("GEO")),
            8 => {
                let is_case_sensitive = self.fields.integer()? & 1 != 0;
                schema.extend([word("TAG"), word("SEPARATOR"), self.fields.bytes()?]);
                schema.extend(is_case_sensitive.then(|| word("CASESENSITIVE")));
            }
            16 => self.vector(schema)?,
            32 => {
                let is_flat = self.version < 23 || self.fields.integer()? == 0;
                schema.extend(["GEOSHAPE", if is_flat { "FLAT" } else { "SPHERICAL" }].map(word));
            }
            _ => return Err(INVALID),
        }
        schema.extend(
            FIELD_OPTIONS.iter().filter(|(_, bit)| options & bit != 0).map(|it| word(it.0)),
        );
        Ok(())
    }

    fn vector(&mut self, schema: &mut Command) -> Result<(), LoadError> {
        const TIERED: u64 = 2;
        self.skip_in(20..)?; // The bytes of a vector
        let mut algorithm = self.fields.integer()?;
        if algorithm == TIERED {
            algorithm = self.fields.integer()?;
            self.fields.integer()?;
        }
        // The numbers that follow the common options. An empty name is not needed.
        let (name, numbers): (_, &[_]) = match algorithm {
            0 => ("FLAT", &[]),
            1 => ("HNSW", &["M", "EF_CONSTRUCTION", "EF_RUNTIME"]),
            3 => (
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
        self.skip_in(21..)?; // Whether a document can have several vectors
        self.skip_in(..25)?; // INITIAL_CAP
        for option in numbers {
            let value = self.fields.integer()?;
            options.extend(
                [word(option), word(value)].into_iter().filter(|_| value > 0 && !option.is_empty()),
            );
        }
        if algorithm == 0 {
            self.skip_in(..25)?; // BLOCK_SIZE
        } else if self.version >= 25 {
            let epsilon = self.fields.double()?;
            options.extend([word("EPSILON"), word(epsilon)].into_iter().filter(|_| epsilon > 0.0));
        }
        if algorithm == 1 {
            self.skip_in(27..)?; // RERANK
        }
        schema.push(word("VECTOR"));
        push_list(schema, name, options);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ringfort_store::extension::Field;

    use super::*;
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
        assert!((1..all.len()).all(|len| read(len).is_err()));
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

    #[test]
    fn fields_have_their_types_and_options() {
        check_field(17, "n 2 0 -1", "n NUMERIC");
        check_field(18, "g 0 4 4 -1", "g GEO NOINDEX");
        check_field(
            23,
            "t 0 8 768 -1 1 =;",
            "t TAG SEPARATOR ; CASESENSITIVE INDEXEMPTY INDEXMISSING",
        );
        check_field(23, "t 0 1 8 -1 0 1.0", "t TEXT WEIGHT 1 PHONETIC dm:en");
        check_field(23, "s 0 32 0 -1 1", "s GEOSHAPE SPHERICAL");
    }

    #[test]
    fn vector_fields_follow_the_version() {
        let flat = "v VECTOR FLAT 6 TYPE FLOAT64 DIM 4 DISTANCE_METRIC IP";
        check_field(19, "v 0 16 0 -1  0  1 4 1  100 1024", flat);
        check_field(24, "v 0 16 0 -1  32 0  1 4 1 0  100 1024", flat);
        check_field(25, "v 0 16 0 -1  32 0  1 4 1 0", flat);
        let hnsw = "TYPE FLOAT32 DIM 4 DISTANCE_METRIC COSINE M 8 EF_CONSTRUCTION 50 EF_RUNTIME 20";
        let old = format!("v VECTOR HNSW 12 {hnsw}");
        let new = format!("v VECTOR HNSW 14 {hnsw} EPSILON 0.5");
        check_field(20, "v 0 16 0 -1  16 1  0 4 2  100 8 50 20", &old);
        check_field(21, "v 0 16 0 -1  16 1  0 4 2 0  100 8 50 20", &old);
        check_field(24, "v 0 16 0 -1  16 2 1 1024  0 4 2 0  100 8 50 20", &old);
        check_field(25, "v 0 16 0 -1  16 2 1 1024  0 4 2 0  8 50 20 0.5", &new);
        check_field(27, "v 0 16 0 -1  16 2 1 1024  0 4 2 0  8 50 20 0.5 1", &new);
        check_field(
            25,
            "v 0 16 0 -1  16 2 3 10240  0 4 0 0  8 32 200 0 10 0.0",
            "v VECTOR SVS-VAMANA 12 TYPE FLOAT32 DIM 4 DISTANCE_METRIC L2 GRAPH_MAX_DEGREE 32 \
             CONSTRUCTION_WINDOW_SIZE 200 SEARCH_WINDOW_SIZE 10",
        );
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
