//! Reads the node's entries, snapshots and AOF into the model.

use std::path::Path;

use bytes::Bytes;
use ringfort_core::propagation::recreate;
use ringfort_replication::rdb::{RdbItem, Reader};
use ringfort_store::rdb::{DecodeContext, StoredValue};
use ringfort_store::{EntryRef, Hasher, OwnedEntry};

use super::history::units_in;
use super::model::Model;
use super::resp::Words;

pub fn add_entry(model: &mut Model, database: usize, entry: EntryRef) {
    assert!(!model.database(database).has(entry.key()), "a key is stored twice");
    recreate::each_command(entry.key(), &entry.value(), entry.expire_at(), |command| {
        let command: Words = command.iter().map(|word| Bytes::copy_from_slice(word)).collect();
        model.apply(database, &command);
    });
}

pub fn read_rdb(rdb: &[u8]) -> Model {
    let context = DecodeContext { hasher: Hasher::new([1, 2, 3, 4]), limits: Default::default() };
    let (mut reader, mut model, mut database) = (Reader::new(context), Model::default(), 0);
    reader.push(rdb);
    while let Some(item) = reader.next().expect("the RDB is valid") {
        match item {
            RdbItem::Select { database: selected } => database = selected as usize,
            RdbItem::Entry(entry) => {
                let (key, at) = (&entry.key, entry.expire_at);
                let entry = match entry.value {
                    StoredValue::String(bytes) => OwnedEntry::string(key, &bytes, at, 0),
                    StoredValue::Integer(number) => OwnedEntry::integer(key, number, at, 0),
                    StoredValue::Collection(it) => OwnedEntry::collection(key, it, at, 0),
                };
                add_entry(&mut model, database, entry.get());
            }
            _ => {}
        }
    }
    model
}

/// Replays the files that the manifest in `directory` lists.
pub fn read_aof(directory: &Path) -> Model {
    let manifest = std::fs::read_to_string(directory.join("appendonly.aof.manifest")).unwrap();
    let mut model = Model::default();
    for line in manifest.lines().filter(|line| line.starts_with("file ")) {
        let name = line.split(' ').nth(1).expect("a file name");
        let bytes = std::fs::read(directory.join(name)).unwrap();
        match name.ends_with(".rdb") {
            true => model = read_rdb(&bytes),
            false => units_in(&bytes, 0).iter().for_each(|unit| unit.apply_to(&mut model)),
        }
    }
    model
}
