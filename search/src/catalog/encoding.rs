//! A catalog is stored and exchanged as the commands that recreate it, so definitions have no format
//! of their own that could become outdated.
//!
//! The encoding is three RESP arrays. The first has the stamp's two numbers and the commands. The
//! second has the [lineages](super::merge) and the tombstones. The third has the disputed names and
//! the [recipients](super::recipients). Earlier releases write fewer, and ignore the others.

use ringfort_resp::error::Error;
use ringfort_resp::{Protocol, Reply, ReplyLimits, ReplyParser, Value};

use super::merge::{Item, ItemKind, Lineage};
use super::recipients::Recipients;
use super::{Catalog, Entry, Origin, Stamp, WordSet};

const INVALID: Error = Error::syntax("ERR the definitions of the indexes are invalid");

/// The last array that a release writes, and so the rules that it follows.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Format {
    Commands,
    History,
    Disputes,
}

impl Format {
    pub(super) fn of(mut encoded: &[u8]) -> Format {
        for format in [Format::Commands, Format::History] {
            if next_value(&mut encoded).is_err() || encoded.is_empty() {
                return format;
            }
        }
        Format::Disputes
    }
}

impl Catalog {
    /// Returns the commands that recreate the catalog.
    pub fn commands(&self) -> Vec<Vec<&[u8]>> {
        let mut commands = Vec::new();
        for (name, entry) in &self.indexes {
            let name = name.as_bytes();
            commands.push(command(&[b"FT.CREATE", name], &entry.definition.words));
            for (group, words) in entry.synonyms.by_group() {
                commands.push(command(
                    &[b"FT.SYNUPDATE", name, group, b"SKIPINITIALSCAN"],
                    words.iter(),
                ));
            }
        }
        for (alias, name) in &self.aliases {
            commands.push(vec![b"FT.ALIASADD", alias.as_bytes(), name.as_bytes()]);
        }
        for (name, words) in &self.dictionaries {
            commands.push(command(&[b"FT.DICTADD", name], words.iter()));
        }
        commands
    }

    /// Returns about how many arguments those commands have.
    pub fn words_len(&self) -> usize {
        let of_index =
            |entry: &Entry| entry.definition.words.len() + entry.synonyms.by_word().len();
        let of_indexes: usize = self.indexes.values().map(of_index).sum();
        let of_dictionaries: usize = self.dictionaries.values().map(WordSet::size).sum();
        of_indexes + of_dictionaries + self.aliases.size()
    }

    /// Returns the bytes that are stored in an RDB and sent to other nodes.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = self.encode_with(self.stamp);
        let mut reply = Reply::new(&mut out, Protocol::Resp2);
        reply.array(2);
        reply.array_of(&self.disputed, |reply, item| {
            reply.array(2);
            reply.text(item.kind.name());
            reply.bulk(&item.name);
        });
        reply.text(&self.recipients.to_string());
        out
    }

    /// Returns the first two arrays.
    pub(super) fn encode_with(&self, stamp: Stamp) -> Vec<u8> {
        let commands = self.commands();
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, Protocol::Resp2);
        reply.array(2 + commands.len());
        reply.int(stamp.version as i64);
        reply.int(stamp.digest as i64);
        for command in commands {
            reply.array_of(command, Reply::bulk);
        }
        reply.array(2);
        reply.array_of(&self.lineages, |reply, (item, lineage)| {
            reply.array(4);
            reply.text(item.kind.name());
            reply.bulk(&item.name);
            reply.int(lineage.id as i64);
            reply.int(lineage.changes as i64);
        });
        reply.array_of(&self.tombstones, |reply, (id, version)| {
            reply.array(2);
            reply.int(*id as i64);
            reply.int(*version as i64);
        });
        out
    }

    /// The inverse of [`Catalog::encode`]. It parses each definition again.
    pub fn decode(mut bytes: &[u8]) -> Result<Catalog, Error> {
        let first = next_value(&mut bytes)?;
        let [Value::Integer(version), Value::Integer(digest), commands @ ..] = first.members()
        else {
            return Err(INVALID);
        };
        let mut catalog = Catalog::default();
        for command in commands {
            let words: Option<Vec<_>> = command.members().iter().map(Value::bytes).collect();
            catalog.change(&words.ok_or(INVALID)?, &Origin::Trusted)?;
        }
        catalog.last_change.clear();
        catalog.stamp = Stamp { version: *version as u64, digest: *digest as u64 };
        if !bytes.is_empty() {
            catalog.read_history(&next_value(&mut bytes)?).ok_or(INVALID)?;
        }
        if !bytes.is_empty() {
            catalog.read_disputes(&next_value(&mut bytes)?).ok_or(INVALID)?;
        }
        Ok(catalog)
    }

    fn read_disputes(&mut self, disputes: &Value) -> Option<()> {
        let [disputed, recipients, ..] = disputes.members() else { return None };
        for item in disputed.members() {
            let [kind, name] = item.members() else { return None };
            self.disputed.insert(Item::new(ItemKind::named(kind.bytes()?)?, name.bytes()?));
        }
        self.recipients = Recipients::parse(recipients.bytes()?);
        Some(())
    }

    fn read_history(&mut self, history: &Value) -> Option<()> {
        let [lineages, tombstones] = history.members() else { return None };
        for lineage in lineages.members() {
            let [kind, name, Value::Integer(id), Value::Integer(changes)] = lineage.members()
            else {
                return None;
            };
            let item = Item::new(ItemKind::named(kind.bytes()?)?, name.bytes()?);
            self.lineages.insert_mut(item, Lineage { id: *id as u64, changes: *changes as u64 });
        }
        for tombstone in tombstones.members() {
            let [Value::Integer(id), Value::Integer(version)] = tombstone.members() else {
                return None;
            };
            self.tombstones.insert(*id as u64, *version as u64);
        }
        Some(())
    }
}

fn command<'a>(head: &[&'a [u8]], rest: impl IntoIterator<Item = &'a Vec<u8>>) -> Vec<&'a [u8]> {
    let mut words = head.to_vec();
    words.extend(rest.into_iter().map(Vec::as_slice));
    words
}

fn next_value(bytes: &mut &[u8]) -> Result<Value, Error> {
    let parsed = ReplyParser::new(ReplyLimits::default()).next(bytes);
    parsed.ok().flatten().ok_or(INVALID)
}
