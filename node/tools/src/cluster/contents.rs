//! Finds one key of each kind in the slots that are about to move.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use ringfort_client::{attribute, text};
use ringfort_resp::slot::slot_of;
use ringfort_resp::{RemoteError, Value};

use crate::error::Result;
use crate::replies::into_page;
use crate::server::{Server, integer, refusal};

/// The attributes in INFO with which Redis and Valkey count the hashes that have field TTLs.
const FIELD_TTL_COUNTERS: [&str; 2] = ["subexpiry", "keys_with_volatile_items"];

const SCAN_KEYS: &[u8] = b"1000";

/// What decides whether a server can hold a key.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyKind {
    pub database: u32,
    pub type_name: String,
    pub has_field_ttls: bool,
}

pub struct Example {
    pub key: Vec<u8>,
    /// The RDB version of its DUMP payload, which is what MIGRATE sends.
    pub version: Option<u16>,
}

/// Scans one node.
pub struct ContentScan<'a> {
    pub server: &'a mut Server,
    /// Whether the node imports the slots, instead of owning them.
    pub is_importing: bool,
}

impl ContentScan<'_> {
    /// `slots` are in ascending order.
    pub fn run(mut self, slots: &[u16]) -> Result<BTreeMap<KeyKind, Example>> {
        let mut examples = BTreeMap::new();
        for database in self.server.keys_by_database()?.into_keys() {
            self.server.select(database)?;
            let mut seeks_field_ttls = self.counts_field_ttls(database)?;
            let mut cursor = b"0".to_vec();
            loop {
                let scan: [&[u8]; 4] = [b"SCAN", &cursor, b"COUNT", SCAN_KEYS];
                let (next, mut keys) = into_page(self.server.call(&scan)?);
                keys.retain(|key| slots.binary_search(&slot_of(key).number()).is_ok());
                for (key, type_name) in keys.iter().zip(self.types(&keys)?) {
                    let Some(type_name) = type_name else { continue };
                    let has_field_ttls =
                        seeks_field_ttls && type_name == "hash" && self.has_field_ttls(key)?;
                    seeks_field_ttls &= !has_field_ttls;
                    let kind = KeyKind { database, type_name, has_field_ttls };
                    if let Entry::Vacant(entry) = examples.entry(kind) {
                        let version = payload_version(&self.ask(vec![b"DUMP", key])?);
                        entry.insert(Example { key: key.clone(), version });
                    }
                }
                if next == b"0" {
                    break;
                }
                cursor = next;
            }
        }
        Ok(examples)
    }

    fn counts_field_ttls(&mut self, database: u32) -> Result<bool> {
        let keyspace = self.server.info("keyspace")?;
        let stats = keyspace.field(&format!("db{database}")).unwrap_or_default();
        Ok(FIELD_TTL_COUNTERS.iter().any(|name| attribute(stats, name).is_some_and(|it| it != "0")))
    }

    /// The result is `None` for a key that is gone.
    fn types(&mut self, keys: &[Vec<u8>]) -> Result<Vec<Option<String>>> {
        let commands = keys.iter().map(|key| vec![&b"TYPE"[..], key]).collect();
        let replies = self.server.ask_all(commands, self.is_importing)?;
        let type_name = |reply: &Value| match reply {
            Value::Error(error) => match RemoteError::of(error) {
                RemoteError::Ask | RemoteError::Moved => Ok(None),
                _ => Err(refusal(&format!("{}: TYPE", self.server.address), error)),
            },
            name => Ok(Some(text(name).into_owned()).filter(|it| it != "none")),
        };
        replies.iter().map(type_name).collect()
    }

    fn has_field_ttls(&mut self, key: &[u8]) -> Result<bool> {
        let fields = self.ask(vec![b"HKEYS", key])?;
        let count = fields.members().len().to_string();
        let mut words = vec![b"HPTTL", key, b"FIELDS", count.as_bytes()];
        words.extend(fields.members().iter().filter_map(Value::bytes));
        // An error means that the hash has been deleted since it was listed.
        Ok(self.ask(words)?.members().iter().any(|time| integer(time) >= Some(0)))
    }

    fn ask(&mut self, words: Vec<&[u8]>) -> Result<Value> {
        Ok(self.server.ask_all(vec![words], self.is_importing)?.remove(0))
    }
}

/// Returns the RDB version of a reply to DUMP or FUNCTION DUMP. It precedes the checksum.
pub fn payload_version(reply: &Value) -> Option<u16> {
    let Value::Bulk(payload) = reply else { return None };
    let (rest, _checksum) = payload.split_last_chunk::<8>()?;
    Some(u16::from_le_bytes(*rest.last_chunk()?))
}
