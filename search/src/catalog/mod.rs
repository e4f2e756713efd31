//! Everything that is defined for search, and the commands that change it.

mod conflicts;
mod encoding;
pub mod installation;
pub mod merge;
pub mod recent;
pub mod recipients;
pub mod reconcile;
pub mod share_record;
mod synonyms;
mod union;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use merge::{ChangedItem, Item, ItemKind, Lineage};
use recent::RecentChanges;
use recipients::Recipients;
use ringfort_resp::Reply;
use ringfort_resp::error::{Error, ErrorKind};
use rpds::RedBlackTreeMapSync;
use synonyms::NODE_BYTES;
pub(crate) use synonyms::{Synonyms, WordSet};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::schema::{Definition, redis_rdb};
use crate::text::lower_case;
use crate::words::{Words, invalid};

/// Client libraries look for the wording of different releases of Redis in this: RedisVL for the
/// first part, LangGraph.js for "no such index", and mem0 for "not found".
pub const UNKNOWN_INDEX: Error =
    Error::state("Unknown index name: no such index, or alias not found");

/// Client libraries compare these two with their whole texts, as redis-om for Node does the first.
const NO_INDEX_TO_DROP: Error = Error::state("Unknown index name");
const INDEX_EXISTS: Error = Error::state("Index already exists");

/// The indexes, aliases and dictionaries of a node. A clone shares them.
#[derive(Clone, Default)]
pub struct Catalog {
    indexes: RedBlackTreeMapSync<String, Entry>,
    aliases: RedBlackTreeMapSync<String, String>,
    dictionaries: RedBlackTreeMapSync<Vec<u8>, WordSet>,
    /// Of the items that have been shared with other shards.
    lineages: RedBlackTreeMapSync<Item, Lineage>,
    /// The IDs of dropped lineages, each with the version of the catalog at the drop.
    tombstones: BTreeMap<u64, u64>,
    /// The indexes and aliases that the shards [disagree about](conflicts).
    disputed: BTreeSet<Item>,
    recipients: Recipients,
    /// The items that the last command has changed, for [`Catalog::share_last_change`].
    last_change: Vec<ChangedItem>,
    recent: RecentChanges,
    stamp: Stamp,
}

/// What a catalog holds for one index.
#[derive(Clone)]
pub struct Entry {
    pub definition: Arc<Definition>,
    pub(crate) synonyms: Synonyms,
}

/// Identifies a catalog. Each change makes it greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stamp {
    /// It is 0 until the first change.
    pub version: u64,
    /// A hash, which tells different catalogs of one version apart.
    pub digest: u64,
}

/// What a command has done besides changing the catalog.
#[derive(Default)]
pub struct Outcome {
    /// The only index that the command can have created, altered or dropped.
    pub index: String,
    /// The reply, unless that is OK.
    pub count: Option<usize>,
    /// Whether the new index or field leaves out the keys that already exist.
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
    /// Writes the command's reply.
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
    /// Two catalogs with the same stamp are equal, except in their disputed indexes.
    pub fn stamp(&self) -> Stamp {
        self.stamp
    }

    /// Estimates the catalog's memory, with that of an empty index for each definition.
    pub fn memory_bytes(&self) -> usize {
        const INDEX_BYTES: usize = 8 << 10;
        const FIELD_BYTES: usize = 600;
        let mut bytes = 0;
        for Entry { definition, synonyms } in self.indexes.values() {
            // Most words of a definition are also stored in their parsed form.
            let word_bytes: usize = definition.words.iter().map(|word| 32 + word.len()).sum();
            bytes += INDEX_BYTES + definition.fields.len() * FIELD_BYTES + 2 * word_bytes;
            bytes += synonyms.memory_bytes();
        }
        for (alias, name) in &self.aliases {
            bytes += NODE_BYTES + 2 * size_of::<String>() + alias.len() + name.len();
        }
        for (name, words) in &self.dictionaries {
            bytes += NODE_BYTES + name.len() + words.memory_bytes();
        }
        bytes
    }

    /// Whether nothing is defined.
    pub fn is_empty(&self) -> bool {
        self.indexes.is_empty() && self.dictionaries.is_empty()
    }

    /// Returns the catalog after a flush. It has no tombstones, because the node may be a copy of
    /// another fleet's, and join that next.
    pub fn flushed(&self) -> Catalog {
        let is_changed = !self.is_empty() || !self.tombstones.is_empty();
        let version = self.stamp.version.saturating_add(u64::from(is_changed));
        Catalog { stamp: Stamp { version, ..self.stamp }, ..Catalog::default() }
    }

    /// Iterates over the indexes in the order of their names.
    pub fn definitions(&self) -> impl ExactSizeIterator<Item = &Arc<Definition>> {
        self.indexes.values().map(|entry| &entry.definition)
    }

    /// Looks up an index by its name or an alias.
    pub fn find(&self, name: &[u8]) -> Result<&Entry, Error> {
        let name = str::from_utf8(name).map_err(|_| UNKNOWN_INDEX)?;
        let name = self.aliases.get(name).map_or(name, String::as_str);
        self.indexes.get(name).ok_or(UNKNOWN_INDEX)
    }

    /// Looks up an index by its name, which is not an alias.
    pub fn definition(&self, name: &str) -> Option<&Arc<Definition>> {
        self.indexes.get(name).map(|entry| &entry.definition)
    }

    pub(crate) fn dictionary(&self, name: &[u8]) -> Option<&WordSet> {
        self.dictionaries.get(name)
    }

    /// Runs a command, which changes nothing if it fails. It may have any of the names that Redis
    /// replicates it with, such as `_FT._CREATEIFNX`.
    pub fn change(&mut self, command: &[&[u8]], origin: &Origin) -> Result<Outcome, Error> {
        let mut words = Words::new(command);
        let name = words.keyword().unwrap_or_default();
        let name = name.trim_start_matches('_').trim_start_matches("FT.").trim_start_matches('_');
        if matches!(origin, Origin::Trusted)
            && let Some(record) = share_record::parse(command)
            && !self.aliases.contains_key(&*String::from_utf8_lossy(command[1]))
        {
            match record {
                share_record::Record::Seed(seed) => self.share_last_change(seed),
                share_record::Record::Recipients(recipients) => self.recipients = recipients,
            }
            return Ok(Outcome::default());
        }
        self.last_change.clear();
        let plain_name = name.strip_suffix("IFNX").or(name.strip_suffix("IFX"));
        let index = self.real_name(command.get(1).copied().unwrap_or_default());
        let outcome = match self.run(plain_name.unwrap_or(name), words, origin) {
            Err(error) if plain_name.is_some() && error.kind() == ErrorKind::State => {
                return Ok(Outcome::default());
            }
            result => result?,
        };
        // The log has no option of a drop, and a replica must get the same digest.
        let logged = if name.starts_with("DROP") { &command[1..2] } else { &command[1..] };
        for word in logged {
            self.stamp.digest = xxh3_64_with_seed(word, self.stamp.digest);
        }
        self.stamp.version = self.stamp.version.saturating_add(1);
        Ok(if outcome.index.is_empty() { Outcome { index, ..outcome } } else { outcome })
    }

    /// Resolves `name` if it is an alias.
    fn real_name(&self, name: &[u8]) -> String {
        let name = String::from_utf8_lossy(name);
        self.aliases.get(&*name).cloned().unwrap_or_else(|| name.into_owned())
    }

    fn run(&mut self, name: &str, words: Words, origin: &Origin) -> Result<Outcome, Error> {
        let mut outcome = Outcome::default();
        match name {
            "CREATE" => outcome.skips_scan = self.create(words, origin)?,
            "RESTORE" if matches!(origin, Origin::Trusted) => {
                outcome.index = self.restore(words)?
            }
            "ALTER" => outcome.skips_scan = self.alter(words, origin)?,
            "DROP" | "DROPINDEX" => {
                outcome.deletes = self.drop_index(words, name == "DROP", origin)?
            }
            "ALIASADD" | "ALIASUPDATE" => self.add_alias(words, name == "ALIASUPDATE", origin)?,
            "ALIASDEL" => self.delete_alias(words, origin)?,
            "SYNUPDATE" => self.add_synonyms(words, origin)?,
            "DICTADD" | "DICTDEL" => {
                outcome.count = Some(self.change_dictionary(words, name == "DICTADD")?)
            }
            _ => return Err(invalid(format!("ERR unknown command 'FT.{name}'"))),
        }
        Ok(outcome)
    }

    /// Returns whether the index leaves out the keys that already exist.
    fn create(&mut self, mut words: Words, origin: &Origin) -> Result<bool, Error> {
        let name = words.text("the index")?;
        if self.find(name.as_bytes()).is_ok() {
            return Err(INDEX_EXISTS);
        }
        let (definition, skips_scan) = Definition::parse(name, words.rest())?;
        self.define(definition, Synonyms::default(), origin)?;
        Ok(skips_scan)
    }

    /// Creates an index that Redis sends with migrated slots, and returns its name. The target
    /// normally has it, so an unreadable definition must not fail the migration.
    fn restore(&mut self, words: Words) -> Result<String, Error> {
        const LEFT_OUT: Error = Error::state("ERR the index cannot be restored");
        let commands = redis_rdb::migrated_commands(words.rest()).map_err(|_| LEFT_OUT)?;
        let (create, others) = commands.split_first().ok_or(LEFT_OUT)?;
        let mut run = |command: &[Vec<u8>]| {
            let name = String::from_utf8_lossy(&command[0]);
            let arguments: Vec<_> = command[1..].iter().map(Vec::as_slice).collect();
            self.run(name.trim_start_matches("FT."), Words::new(&arguments), &Origin::Trusted)
        };
        run(create).map_err(|_| LEFT_OUT)?;
        for command in others {
            // An alias that is in use here keeps its index.
            let _ = run(command);
        }
        Ok(String::from_utf8_lossy(&create[1]).into_owned())
    }

    fn delete_alias(&mut self, mut words: Words, origin: &Origin) -> Result<(), Error> {
        let alias = words.text("the alias")?;
        let name = self.aliases.get(alias).ok_or(Error::state("Alias does not exist"))?;
        origin.check_access(&self.indexes[name].definition)?;
        self.aliases.remove_mut(alias);
        self.note_removal(ItemKind::Alias, alias);
        Ok(())
    }

    fn add_synonyms(&mut self, mut words: Words, origin: &Origin) -> Result<(), Error> {
        let mut entry = self.accessible(&mut words, origin)?;
        let group = words.bytes("the group")?;
        words.accept("SKIPINITIALSCAN");
        for word in words.rest() {
            entry.synonyms.add(group, &lower_case(word.to_vec()));
        }
        self.store(entry);
        Ok(())
    }

    /// Returns the number of words that have been added or removed.
    fn change_dictionary(&mut self, mut words: Words, adds: bool) -> Result<usize, Error> {
        let name = words.bytes("the dictionary")?;
        let mut dictionary = self.dictionaries.get(name).cloned().unwrap_or_default();
        let len_before = dictionary.size();
        for word in words.rest() {
            if adds {
                dictionary.insert(word);
            } else {
                dictionary.remove(word);
            }
        }
        let count = dictionary.size().abs_diff(len_before);
        if dictionary.is_empty() {
            self.dictionaries.remove_mut(name);
            self.note_removal(ItemKind::Dictionary, name);
        } else {
            self.dictionaries.insert_mut(name.to_vec(), dictionary);
            self.note_change(ItemKind::Dictionary, name);
        }
        Ok(count)
    }

    fn accessible(&self, words: &mut Words, origin: &Origin) -> Result<Entry, Error> {
        let entry = self.find(words.bytes("the index")?)?;
        origin.check_access(&entry.definition)?;
        Ok(entry.clone())
    }

    fn store(&mut self, entry: Entry) {
        self.note_change(ItemKind::Index, &entry.definition.name);
        self.indexes.insert_mut(entry.definition.name.clone(), entry);
    }

    fn define(
        &mut self,
        definition: Definition,
        synonyms: Synonyms,
        origin: &Origin,
    ) -> Result<(), Error> {
        if let Origin::Client(check_access) = origin {
            check_access(&definition).and(definition.check_supported())?;
        }
        self.store(Entry { definition: Arc::new(definition), synonyms });
        Ok(())
    }

    /// Returns whether the new fields leave out the keys that already exist.
    fn alter(&mut self, mut words: Words, origin: &Origin) -> Result<bool, Error> {
        let Entry { definition, synonyms } = self.accessible(&mut words, origin)?;
        let skips_scan = words.accept("SKIPINITIALSCAN");
        if !words.accept("SCHEMA") {
            return Err(invalid("ALTER must be followed by SCHEMA"));
        }
        if !words.accept("ADD") {
            return Err(invalid("Unknown action passed to ALTER SCHEMA"));
        }
        if words.is_empty() {
            return Err(invalid("No fields provided"));
        }
        self.define(definition.with_fields(words.rest())?, synonyms, origin)?;
        Ok(skips_scan)
    }

    fn drop_index(
        &mut self,
        mut words: Words,
        is_legacy: bool,
        origin: &Origin,
    ) -> Result<Option<Arc<Definition>>, Error> {
        let entry = self.find(words.bytes("the index")?).map_err(|_| NO_INDEX_TO_DROP)?;
        let definition = Arc::clone(&entry.definition);
        origin.check_access(&definition)?;
        let keeps = words.accept("_FORCEKEEPDOCS")
            || if is_legacy { words.accept("KEEPDOCS") } else { !words.accept("DD") };
        // Older clients send an empty word in place of the option.
        words.accept("");
        words.end()?;
        self.indexes.remove_mut(&definition.name);
        self.note_removal(ItemKind::Index, &definition.name);
        let aliases = self.aliases.iter().filter(|(_, name)| **name == definition.name);
        let aliases: Vec<_> = aliases.map(|(alias, _)| alias.clone()).collect();
        for alias in aliases {
            self.aliases.remove_mut(&alias);
            self.note_removal(ItemKind::Alias, alias);
        }
        Ok(if keeps { None } else { Some(definition) })
    }

    fn add_alias(
        &mut self,
        mut words: Words,
        may_replace: bool,
        origin: &Origin,
    ) -> Result<(), Error> {
        let alias = words.text("the alias")?;
        let name = words.text("the index")?;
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
        self.aliases.insert_mut(alias.to_owned(), name.to_owned());
        self.note_change(ItemKind::Alias, alias);
        Ok(())
    }

    /// Counts a change of an item that has been shared. That of an alias ends its dispute.
    fn note_change(&mut self, kind: ItemKind, name: impl AsRef<[u8]>) {
        let item = Item::new(kind, name);
        let before = self.lineages.get(&item).copied();
        self.count_change(&item);
        if kind == ItemKind::Alias {
            self.disputed.remove(&item);
        }
        self.last_change.push(ChangedItem { item, before });
    }

    fn count_change(&mut self, item: &Item) {
        if let Some(lineage) = self.lineages.get_mut(item) {
            lineage.changes = lineage.changes.saturating_add(1);
        }
    }

    fn note_removal(&mut self, kind: ItemKind, name: impl AsRef<[u8]>) {
        self.note_change(kind, name.as_ref());
        if kind == ItemKind::Index {
            self.disputed.retain(|item| item.name != name.as_ref());
        }
        self.lineages.remove_mut(&Item::new(kind, name));
    }
}
