//! Reports the types of a sample of each database's keys.
//!
//! The sample is the start of a SCAN, whose order follows the keys' hashes. TYPE reads no value,
//! and does not count as an access for eviction.

use std::collections::BTreeMap;

use ringfort_client::{Connection, Failure, error_text, text};
use ringfort_resp::Value;
use ringfort_store::{Type, extension};

use super::findings::Findings;
use crate::report::{counted, listed, quoted};

const SUPPORTED: [Type; 6] =
    [Type::String, Type::List, Type::Set, Type::SortedSet, Type::Hash, Type::Stream];

/// The keys per SCAN and per pipeline, few enough not to delay the server's other clients.
const BATCH_KEYS: u64 = 500;

#[derive(Default)]
struct Sample {
    types: BTreeMap<String, TypeCount>,
    /// The first error reply to TYPE, as for a key that the user may not read.
    refusal: Option<String>,
}

struct TypeCount {
    keys: u64,
    example: String,
}

pub fn check(
    server: &mut Connection,
    sample_keys: u64,
    is_cluster: bool,
    findings: &mut Findings,
) -> Result<(), Failure> {
    let databases = server.info("keyspace")?.keys_by_database();
    if is_cluster {
        // A replica would redirect TYPE otherwise. A primary works even if this is refused.
        server.pipeline(&[vec![b"READONLY"]])?;
    }
    let mut sample = Sample::default();
    let outcome =
        databases.keys().try_for_each(|database| sample.scan(server, *database, sample_keys));
    // Report the blockers found before a failure too.
    sample.report(databases.values().fold(0, |sum, keys| keys.saturating_add(sum)), findings);
    outcome?;
    sample.refusal.map_or(Ok(()), |error| Err(Failure::Refused(format!("TYPE: {error}"))))
}

impl Sample {
    /// Adds about `wanted` keys of `database`. Databases must be scanned in ascending order.
    fn scan(&mut self, server: &mut Connection, database: u32, wanted: u64) -> Result<(), Failure> {
        // A connection starts in database 0, and a server that has no other may deny SELECT.
        if database != 0 {
            server.call(&["SELECT", &database.to_string()])?;
        }
        let (mut cursor, mut seen) = ("0".to_owned(), 0);
        loop {
            let count = (wanted - seen).min(BATCH_KEYS).to_string();
            let reply = server.call(&["SCAN", &cursor, "COUNT", &count])?;
            let [next, Value::Array(keys)] = reply.members() else {
                return Err(Failure::Refused("SCAN: unexpected reply".to_owned()));
            };
            let keys: Vec<&[u8]> = keys.iter().filter_map(Value::bytes).collect();
            let commands: Vec<Vec<&[u8]>> = keys.iter().map(|key| vec![b"TYPE", *key]).collect();
            for (key, reply) in keys.iter().zip(server.pipeline(&commands)?) {
                self.note(database, key, &reply);
            }
            (cursor, seen) = (text(next).into_owned(), seen + keys.len() as u64);
            if cursor == "0" || seen >= wanted {
                return Ok(());
            }
        }
    }

    fn note(&mut self, database: u32, key: &[u8], reply: &Value) {
        if let Value::Error(error) = reply {
            self.refusal.get_or_insert_with(|| error_text(error));
            return;
        }
        let name = text(reply);
        // The key may have been deleted since SCAN returned it.
        if name != "none" {
            let first = || TypeCount {
                keys: 0,
                example: format!("{} in database {database}", quoted(key)),
            };
            self.types.entry(name.into_owned()).or_insert_with(first).keys += 1;
        }
    }

    fn report(&self, total_keys: u64, findings: &mut Findings) {
        let sampled: u64 = self.types.values().map(|count| count.keys).sum();
        let types = listed(self.types.iter().map(|(name, count)| format!("{} {name}", count.keys)));
        findings.add("keys", format!("{sampled} of {total_keys} sampled: {types}"));
        for (name, TypeCount { keys, example }) in &self.types {
            if !SUPPORTED.iter().any(|known| known.name() == name)
                && extension::type_named(name).is_none()
            {
                let keys = counted(*keys, "key");
                findings.block(format!(
                    "The type {name} is not supported: {keys} in the sample, such as {example}."
                ));
            }
        }
    }
}
