//! Reads the node's entries, snapshots and AOF into the model, and checks its indexes.

use std::path::Path;

use bytes::Bytes;
use ringfort_core::propagation::recreate;
use ringfort_data::simulation::Worker;
use ringfort_replication::rdb::{RdbItem, Reader};
use ringfort_resp::Protocol;
use ringfort_search::budget::Budget;
use ringfort_search::catalog::Catalog;
use ringfort_search::index::CatchUp;
use ringfort_search::indexes::Indexes;
use ringfort_search::request::{Answer, Defaults, Request};
use ringfort_store::rdb::module::INDEXES_AUX_FIELD;
use ringfort_store::rdb::{DecodeContext, StoredValue};
use ringfort_store::{EntryRef, Hasher, OwnedEntry};
use ringfort_tier::{Location, RecordContent};

use super::history::units_in;
use super::model::Model;
use super::resp::{Frame, Words, words};
use super::workload::query;

pub fn add_entry(model: &mut Model, database: usize, entry: EntryRef) {
    assert!(!model.database(database).has(entry.key()), "a key is stored twice");
    recreate::each_command(entry.key(), &entry.value(), entry.expire_at(), |command| {
        let command: Words = command.iter().map(|word| Bytes::copy_from_slice(word)).collect();
        model.apply(database, &command);
    });
}

/// Returns a copy of `entry` with its value, if that is in the tier.
pub fn cold_copy(worker: &Worker, entry: EntryRef) -> Option<OwnedEntry> {
    let extent = entry.extent()?;
    let bytes = match extent.locate() {
        Location::Memory(bytes) => bytes,
        Location::File(range) => worker.tier().unwrap().shared().file().read(range).unwrap(),
    };
    let content = RecordContent::parse(extent.id(), &bytes).unwrap();
    assert_eq!(content.key, entry.key());
    let mut copy = entry.copy_as(entry.key());
    ringfort_store::cold::restore(&mut copy, &content, &worker.keyspace().builder()).unwrap();
    Some(copy)
}

pub fn add_indexes(model: &mut Model, catalog: &Catalog) {
    for definition in catalog.definitions() {
        model.apply(0, &words(&format!("FT.CREATE {}", definition.name)));
    }
}

/// Asserts that each index equals a scan of `model`, unless a query would have to wait for it.
pub fn check_indexes(model: &Model, indexes: &Indexes) {
    for (index, field) in indexes.iter().flat_map(|index| [(index, 0), (index, 1)]) {
        let Ok(contents) = CatchUp::default().attempt(index) else { continue };
        let (command, mut budget) =
            (words(&query(&index.definition.name, field)), Budget::new(|| 0));
        let (slices, defaults) =
            (command.iter().map(|it| &it[..]), Defaults { dialect: 2, timeout_ms: 0 });
        let request =
            Request::parse(&slices.collect::<Vec<_>>(), &indexes.catalog, defaults, &mut budget);
        let answer = request.unwrap().run(&contents, 0, Protocol::Resp2, &mut budget);
        let Ok(Answer::Complete(reply)) = answer else { panic!("the query fails") };
        assert_eq!(Frame::parse(&mut &reply[..]).unwrap().found(), model.search(&command, 0));
    }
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
            RdbItem::Aux { name, value } if *name == *INDEXES_AUX_FIELD.as_bytes() => {
                add_indexes(&mut model, &Catalog::decode(&value).unwrap());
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
