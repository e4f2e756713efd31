//! Reads the definitions in Redis's RDB files, and turns them into commands.
//!
//! They are auxiliary module data: `ft_index0` has the indexes with their aliases and synonyms, and
//! `scdtype00` the dictionaries. Versions 23 to 27 are those of Redis Stack 7.2 to Redis 8.10.

use ringfort_store::extension::{Fields, LoadError};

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
    let mut reader = Reader { fields, version, commands: Vec::new() };
    let count = if reader.fields.is_empty() { 0 } else { reader.fields.integer()? };
    for _ in 0..count {
        match (module, version) {
            ("ft_index0", 23..=27) => reader.index()?,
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
        let (name, flags, mut schema) =
            (self.text()?, self.fields.integer()?, vec![word("SCHEMA")]);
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
        if self.version >= 24 {
            self.fields.integer()?;
        }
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
        schema.extend(self.optional_text()?.into_iter().flat_map(|path| [path, word("AS")]));
        schema.push(name);
        let (kind, options, _sort_position) =
            (self.fields.integer()?, self.fields.integer()?, self.fields.integer()?);
        match kind {
            _ if options & DYNAMIC != 0 => return Err(INVALID),
            1 => {
                let (_id, weight) = (self.fields.integer()?, self.fields.double()?);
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
            32 => schema.push(self.fields.integer().map(|_| word("GEOSHAPE"))?),
            _ => return Err(INVALID),
        }
        schema.extend(
            FIELD_OPTIONS.iter().filter(|(_, bit)| options & bit != 0).map(|it| word(it.0)),
        );
        Ok(())
    }

    fn vector(&mut self, schema: &mut Command) -> Result<(), LoadError> {
        const TIERED: u64 = 2;
        let (_vector_bytes, mut algorithm) = (self.fields.integer()?, self.fields.integer()?);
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
        let _is_multi_value = self.fields.integer()?;
        for option in numbers {
            let value = self.fields.integer()?;
            options.extend(
                [word(option), word(value)].into_iter().filter(|_| value > 0 && !option.is_empty()),
            );
        }
        if algorithm != 0 {
            let epsilon = self.fields.double()?;
            options.extend([word("EPSILON"), word(epsilon)].into_iter().filter(|_| epsilon > 0.0));
        }
        if algorithm == 1 && self.version >= 27 {
            self.fields.integer()?;
        }
        schema.push(word("VECTOR"));
        push_list(schema, name, options);
        Ok(())
    }
}
