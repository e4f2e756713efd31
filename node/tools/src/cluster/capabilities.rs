//! Finds the keys and indexes that a node of another kind or release could not hold.
//!
//! A slot moves to such a node key by key, so a key that it rejects would leave the slot open.

use std::collections::{BTreeMap, BTreeSet};

use ringfort_client::terminal::quoted;
use ringfort_client::{attribute, text};
use ringfort_resp::Value;
use ringfort_resp::slot::slot_of;

use super::migrate::Migration;
use super::session::Session;
use crate::error::{Error, Result};
use crate::replies::into_page;
use crate::server::{Server, integer, refusal};

/// Every supported server has these types.
const BASIC_TYPES: [&str; 7] = ["none", "string", "list", "set", "zset", "hash", "stream"];

/// The other types, each with a command that a server has if it can load them. Valkey's BF commands
/// have a type of their own, so a command that only Redis's module has stands for Bloom filters.
const COMMANDS_BY_TYPE: [(&str, &str); 9] = [
    ("ReJSON-RL", "json.set"),
    ("MBbloom--", "cf.add"),
    ("MBbloomCF", "cf.add"),
    ("CMSk-TYPE", "cms.incrby"),
    ("TopK-TYPE", "topk.add"),
    ("TDIS-TYPE", "tdigest.add"),
    ("trietype0", "ft.sugadd"),
    ("TSDB-TYPE", "ts.add"),
    ("vectorset", "vadd"),
];

const FIELD_TTL_COMMAND: &str = "hexpire";

/// The attributes in INFO with which Redis and Valkey count the hashes that have field TTLs.
const FIELD_TTL_COUNTERS: [&str; 2] = ["subexpiry", "keys_with_volatile_items"];

const SCAN_KEYS: &str = "1000";

/// What a receiver can hold.
struct Capabilities {
    types: BTreeSet<&'static str>,
    has_field_ttls: bool,
}

/// Fails if the receiver of `migration` lacks an index of its source, or cannot hold one of its keys.
pub fn check(session: &mut Session, migration: &Migration) -> Result<()> {
    let Migration { from, to, slots, .. } = migration;
    if session.server(from)?.versions()? == session.server(to)?.versions()? {
        return Ok(());
    }
    let are_ringfort = session.server(from)?.is_ringfort()? && session.server(to)?.is_ringfort()?;
    let needed = indexes(session.server(from)?)?;
    let present = indexes(session.server(to)?)?;
    // Ringfort nodes pass their definitions on.
    if !are_ringfort && let Some(name) = needed.difference(&present).next() {
        let name = quoted(name.as_bytes());
        let error = Error::new(format!("{to} lacks the search index {name} of {from}"));
        return Err(error.and("Create it there, or drop it"));
    }
    let capabilities = Capabilities::of(session.server(to)?)?;
    let Some(obstacle) = capabilities.find_obstacle(session.server(from)?, slots)? else {
        return Ok(());
    };
    let error = Error::new(format!("{obstacle}, so it cannot move from {from} to {to}"));
    if slots.iter().any(|slot| from.open_slots().any(|open| open == *slot)) {
        return Err(error.and(super::move_back::ADVICE));
    }
    Err(error.and("Delete or convert such keys, or give that shard no slots"))
}

/// A server without search has no indexes.
fn indexes(server: &mut Server) -> Result<BTreeSet<String>> {
    server.select(0)?;
    let names = server.ask(&["FT._LIST"])?;
    Ok(names.members().iter().map(|name| text(name).into_owned()).collect())
}

impl Capabilities {
    fn of(server: &mut Server) -> Result<Capabilities> {
        let mut has_command = |name| -> Result<bool> {
            let reply = server.call(&["COMMAND", "INFO", name])?;
            Ok(reply.members().iter().any(|command| !command.members().is_empty()))
        };
        let mut types = BTreeSet::from(BASIC_TYPES);
        for (type_name, command) in COMMANDS_BY_TYPE {
            if has_command(command)? {
                types.insert(type_name);
            }
        }
        Ok(Capabilities { types, has_field_ttls: has_command(FIELD_TTL_COMMAND)? })
    }

    /// Describes the first key of `source` in the ascending `slots` that cannot be held.
    fn find_obstacle(&self, source: &mut Server, slots: &[u16]) -> Result<Option<String>> {
        let checks_fields = !self.has_field_ttls && may_have_field_ttls(source)?;
        for database in source.keys_by_database()?.into_keys() {
            source.select(database)?;
            let mut cursor = b"0".to_vec();
            loop {
                let page = source.call(&[b"SCAN", &cursor[..], b"COUNT", SCAN_KEYS.as_bytes()])?;
                let (next, mut keys) = into_page(page);
                keys.retain(|key| slots.binary_search(&slot_of(key).number()).is_ok());
                for (type_name, keys) in by_type(source, &keys)? {
                    if !self.types.contains(&*type_name) {
                        let key = quoted(keys[0]);
                        return Ok(Some(format!("the key {key} has the type {type_name}")));
                    }
                    if checks_fields
                        && type_name == "hash"
                        && let Some(key) = first_with_field_ttl(source, &keys)?
                    {
                        return Ok(Some(format!("the hash {} has field TTLs", quoted(key))));
                    }
                }
                if next == b"0" {
                    break;
                }
                cursor = next;
            }
        }
        Ok(None)
    }
}

fn may_have_field_ttls(server: &mut Server) -> Result<bool> {
    let keyspace = server.info("keyspace")?;
    let has_some = |stats| {
        FIELD_TTL_COUNTERS.iter().any(|name| attribute(stats, name).is_some_and(|it| it != "0"))
    };
    Ok(keyspace.fields().any(|(_, stats)| has_some(stats)))
}

fn by_type<'k>(
    server: &mut Server,
    keys: &'k [Vec<u8>],
) -> Result<BTreeMap<String, Vec<&'k [u8]>>> {
    let commands: Vec<_> = keys.iter().map(|key| vec![&b"TYPE"[..], key]).collect();
    let replies = server.with(|connection| connection.pipeline(&commands))?;
    let mut types: BTreeMap<String, Vec<&[u8]>> = BTreeMap::new();
    for (key, reply) in keys.iter().zip(&replies) {
        match reply {
            // The key has been deleted from an open slot.
            Value::Error(error) if error.starts_with(b"ASK ") => {}
            Value::Error(error) => {
                return Err(refusal(&format!("{}: TYPE", server.address), error));
            }
            name => types.entry(text(name).into_owned()).or_default().push(key),
        }
    }
    Ok(types)
}

fn first_with_field_ttl<'k>(server: &mut Server, hashes: &[&'k [u8]]) -> Result<Option<&'k [u8]>> {
    for key in hashes {
        let fields = server.ask(&[b"HKEYS", *key])?;
        let count = fields.members().len().to_string();
        let mut words = vec![b"HPTTL", *key, b"FIELDS", count.as_bytes()];
        words.extend(fields.members().iter().filter_map(Value::bytes));
        // An error means that the hash has been deleted since it was listed.
        let times = server.ask(&words)?;
        if times.members().iter().any(|time| integer(time) >= Some(0)) {
            return Ok(Some(key));
        }
    }
    Ok(None)
}
