//! Everything that is defined for search, and the commands that change it.
//!
//! A catalog is stored and exchanged as the commands that recreate it, so it has no format of its
//! own that could become outdated.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ringfort_resp::error::{Error, ErrorKind};
use ringfort_resp::{Protocol, Reply, ReplyLimits, ReplyParser, Value};

use crate::schema::Definition;
use crate::text::lower_case;
use crate::words::{Words, invalid};

/// Client libraries recognise these two by their texts.
pub const UNKNOWN_INDEX: Error = Error::state("Unknown index name");
const INDEX_EXISTS: Error = Error::state("Index already exists");

/// The groups that each word belongs to.
pub(crate) type Synonyms = BTreeMap<Vec<u8>, BTreeSet<Vec<u8>>>;

#[derive(Clone, Default)]
pub struct Catalog {
    indexes: BTreeMap<String, Entry>,
    aliases: BTreeMap<String, String>,
    dictionaries: BTreeMap<Vec<u8>, Arc<BTreeSet<Vec<u8>>>>,
    stamp: Stamp,
}

#[derive(Clone)]
pub struct Entry {
    pub definition: Arc<Definition>,
    pub(crate) synonyms: Arc<Synonyms>,
}

/// Orders catalogs. Of those in a cluster, the greatest one is valid.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stamp {
    /// The number of changes since the catalog was empty.
    pub version: u64,
    /// A hash of the changes, which tells different catalogs of one version apart.
    pub digest: u64,
}

/// What a command has done besides changing the catalog.
#[derive(Default)]
pub struct Outcome {
    /// The reply, unless that is OK.
    pub count: Option<usize>,
    /// Whether the new index leaves out the keys that already exist.
    pub skips_scan: bool,
    /// The dropped index whose documents are to be deleted.
    pub deletes: Option<Arc<Definition>>,
}

/// The rules that a change is checked against.
pub enum Origin<'a> {
    /// A client, which may use only the indexes that pass this check.
    Client(&'a dyn Fn(&Definition) -> Result<(), Error>),
    /// A primary or a file, which may define what [is not supported](Definition::check_supported).
    Trusted,
}

impl Outcome {
    pub fn write(&self, reply: &mut Reply) {
        match self.count {
            Some(count) => reply.int(count as i64),
            None => reply.ok(),
        }
    }
}

impl Origin<'_> {
    fn check_access(&self, definition: &Definition) -> Result<(), Error> {
        if let Origin::Client(check) = self { check(definition) } else { Ok(()) }
    }
}

impl Catalog {
    pub fn stamp(&self) -> Stamp {
        self.stamp
    }

    pub fn is_empty(&self) -> bool {
        self.indexes.is_empty() && self.dictionaries.is_empty()
    }

    /// Returns the catalog after a flush. It is a later one, or other shards would restore this.
    pub fn flushed(&self) -> Catalog {
        let version = self.stamp.version.saturating_add(u64::from(!self.is_empty()));
        Catalog { stamp: Stamp { version, ..self.stamp }, ..Catalog::default() }
    }

    pub fn definitions(&self) -> impl ExactSizeIterator<Item = &Arc<Definition>> {
        self.indexes.values().map(|entry| &entry.definition)
    }

    /// Looks up an index by its name or an alias.
    pub fn find(&self, name: &[u8]) -> Result<&Entry, Error> {
        let name = str::from_utf8(name).map_err(|_| UNKNOWN_INDEX)?;
        self.indexes
            .get(name)
            .or_else(|| self.indexes.get(self.aliases.get(name)?))
            .ok_or(UNKNOWN_INDEX)
    }

    pub(crate) fn dictionary(&self, name: &[u8]) -> Option<&Arc<BTreeSet<Vec<u8>>>> {
        self.dictionaries.get(name)
    }

    /// Runs a command, which changes nothing if it fails. It may have any of the names that Redis
    /// replicates it with, such as `_FT._CREATEIFNX`.
    pub fn change(&mut self, command: &[&[u8]], origin: &Origin) -> Result<Outcome, Error> {
        let mut words = Words::new(command);
        let name = words.keyword().unwrap_or_default();
        let name = name.trim_start_matches('_').trim_start_matches("FT.").trim_start_matches('_');
        let plain_name = name.strip_suffix("IFNX").or(name.strip_suffix("IFX"));
        let outcome = match self.run(plain_name.unwrap_or(name), words, origin) {
            Err(error) if plain_name.is_some() && error.kind() == ErrorKind::State => {
                return Ok(Outcome::default());
            }
            result => result?,
        };
        // The log has no option of a drop, and a replica must get the same digest.
        let hash = command[1..if name.starts_with("DROP") { 2 } else { command.len() }]
            .iter()
            .fold(self.stamp.digest, |seed, word| xxhash_rust::xxh3::xxh3_64_with_seed(word, seed));
        self.stamp = Stamp { version: self.stamp.version.saturating_add(1), digest: hash };
        Ok(outcome)
    }

    fn run(&mut self, name: &str, mut words: Words, origin: &Origin) -> Result<Outcome, Error> {
        let mut outcome = Outcome::default();
        match name {
            "CREATE" => {
                let name = words.text("the index")?;
                if self.find(name.as_bytes()).is_ok() {
                    return Err(INDEX_EXISTS);
                }
                let definition;
                (definition, outcome.skips_scan) = Definition::parse(name, words.rest())?;
                self.define(definition, Arc::default(), origin)?;
            }
            // Redis sends this with migrated slots, for an index that their target normally has.
            "RESTORE" if matches!(origin, Origin::Trusted) => return Err(INDEX_EXISTS),
            "ALTER" => self.alter(words, origin)?,
            "DROP" | "DROPINDEX" => {
                outcome.deletes = self.drop_index(words, name == "DROP", origin)?
            }
            "ALIASADD" | "ALIASUPDATE" => self.add_alias(words, name == "ALIASUPDATE", origin)?,
            "ALIASDEL" => {
                let alias = words.text("the alias")?;
                let name = self.aliases.get(alias).ok_or(Error::state("Alias does not exist"))?;
                origin.check_access(&self.indexes[name].definition)?;
                self.aliases.remove(alias);
            }
            "SYNUPDATE" => {
                let (entry, group) =
                    (self.accessible(&mut words, origin)?, words.bytes("the group")?);
                words.accept("SKIPINITIALSCAN");
                let entry =
                    self.indexes.get_mut(&entry.definition.name).expect("it has been found");
                for word in words.rest() {
                    let groups =
                        Arc::make_mut(&mut entry.synonyms).entry(lower_case(word.to_vec()));
                    groups.or_default().insert(group.to_vec());
                }
            }
            "DICTADD" | "DICTDEL" => {
                let dictionary = self.dictionaries.entry(words.bytes("the dictionary")?.to_vec());
                let all = Arc::make_mut(dictionary.or_default());
                let change = |word: &&&[u8]| {
                    if name == "DICTADD" { all.insert(word.to_vec()) } else { all.remove(**word) }
                };
                outcome.count = Some(words.rest().iter().filter(change).count());
                self.dictionaries.retain(|_, words| !words.is_empty());
            }
            _ => return Err(invalid(format!("ERR unknown command 'FT.{name}'"))),
        }
        Ok(outcome)
    }

    fn accessible(&self, words: &mut Words, origin: &Origin) -> Result<Entry, Error> {
        let entry = self.find(words.bytes("the index")?)?;
        origin.check_access(&entry.definition).map(|()| entry.clone())
    }

    fn define(
        &mut self,
        definition: Definition,
        synonyms: Arc<Synonyms>,
        origin: &Origin,
    ) -> Result<(), Error> {
        if let Origin::Client(check_access) = origin {
            check_access(&definition).and(definition.check_supported())?;
        }
        self.indexes
            .insert(definition.name.clone(), Entry { definition: Arc::new(definition), synonyms });
        Ok(())
    }

    fn alter(&mut self, mut words: Words, origin: &Origin) -> Result<(), Error> {
        let Entry { definition, synonyms } = self.accessible(&mut words, origin)?;
        words.accept("SKIPINITIALSCAN");
        if !words.accept("SCHEMA") {
            return Err(invalid("ALTER must be followed by SCHEMA"));
        }
        if !words.accept("ADD") {
            return Err(invalid("Unknown action passed to ALTER SCHEMA"));
        }
        if words.is_empty() {
            return Err(invalid("No fields provided"));
        }
        self.define(definition.with_fields(words.rest())?, synonyms, origin)
    }

    fn drop_index(
        &mut self,
        mut words: Words,
        is_legacy: bool,
        origin: &Origin,
    ) -> Result<Option<Arc<Definition>>, Error> {
        let definition = self.accessible(&mut words, origin)?.definition;
        let keeps = words.accept("_FORCEKEEPDOCS")
            || if is_legacy { words.accept("KEEPDOCS") } else { !words.accept("DD") };
        // Older clients send an empty word in place of the option.
        words.accept("");
        words.end()?;
        self.indexes.remove(&definition.name);
        self.aliases.retain(|_, name| *name != definition.name);
        Ok((!keeps).then_some(definition))
    }

    fn add_alias(
        &mut self,
        mut words: Words,
        may_replace: bool,
        origin: &Origin,
    ) -> Result<(), Error> {
        let (alias, name) = (words.text("the alias")?, words.text("the index")?);
        let entry = self
            .indexes
            .get(name)
            .ok_or(Error::state("Unknown index name (or name is an alias itself)"))?;
        origin.check_access(&entry.definition)?;
        if self.indexes.contains_key(alias) {
            return Err(Error::state("Alias conflicts with an existing index name"));
        }
        match self.aliases.get(alias) {
            Some(_) if !may_replace => return Err(Error::state("Alias already exists")),
            Some(earlier) => origin.check_access(&self.indexes[earlier].definition)?,
            None => {}
        }
        self.aliases.insert(alias.to_owned(), name.to_owned());
        Ok(())
    }

    /// Returns the commands that recreate the catalog.
    pub fn commands(&self) -> Vec<Vec<&[u8]>> {
        let mut commands = Vec::new();
        for (name, Entry { definition, synonyms }) in &self.indexes {
            let (name, words) = (name.as_bytes(), definition.words.iter().map(Vec::as_slice));
            commands.push([b"FT.CREATE", name].into_iter().chain(words).collect());
            let mut updates = BTreeMap::<&[u8], Vec<&[u8]>>::new();
            for (word, groups) in synonyms.iter() {
                for group in groups {
                    let head = || vec![b"FT.SYNUPDATE", name, group, b"SKIPINITIALSCAN"];
                    updates.entry(group).or_insert_with(head).push(word);
                }
            }
            commands.extend(updates.into_values());
        }
        commands.extend(
            self.aliases
                .iter()
                .map(|(alias, name)| vec![b"FT.ALIASADD", alias.as_bytes(), name.as_bytes()]),
        );
        for (name, words) in &self.dictionaries {
            commands.push(
                [b"FT.DICTADD", &name[..]]
                    .into_iter()
                    .chain(words.iter().map(Vec::as_slice))
                    .collect(),
            );
        }
        commands
    }

    /// Returns a RESP array of the stamp's two numbers and the commands.
    pub fn encode(&self) -> Vec<u8> {
        let (mut out, commands) = (Vec::new(), self.commands());
        let mut reply = Reply::new(&mut out, Protocol::Resp2);
        reply.array(2 + commands.len());
        reply.int(self.stamp.version as i64);
        reply.int(self.stamp.digest as i64);
        commands.into_iter().for_each(|command| reply.array_of(command, Reply::bulk));
        out
    }

    pub fn decode(mut bytes: &[u8]) -> Result<Catalog, Error> {
        const INVALID: Error = Error::syntax("ERR the definitions of the indexes are invalid");
        let value = ReplyParser::new(ReplyLimits::default())
            .next(&mut bytes)
            .ok()
            .flatten()
            .ok_or(INVALID)?;
        let [Value::Integer(version), Value::Integer(digest), commands @ ..] = value.members()
        else {
            return Err(INVALID);
        };
        let mut catalog = Catalog::default();
        for command in commands {
            let words: Option<Vec<_>> = command.members().iter().map(Value::bytes).collect();
            catalog.change(&words.ok_or(INVALID)?, &Origin::Trusted)?;
        }
        Ok(Catalog { stamp: Stamp { version: *version as u64, digest: *digest as u64 }, ..catalog })
    }
}
