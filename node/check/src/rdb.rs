//! Reads an RDB (a snapshot or an AOF preamble) and collects statistics. Every value is decoded and
//! then dropped.

use std::collections::{BTreeMap, HashSet};
use std::io;

use ringfort_collections::Limits;
use ringfort_engine::scripts::{Functions, Library, LibraryPolicy, check_library};
use ringfort_net::clock;
use ringfort_process::random;
use ringfort_replication::rdb::envelope::{self, Codec, Decompressor, EnvelopeError};
use ringfort_replication::rdb::error::RdbErrorKind;
use ringfort_replication::rdb::{Entry, RdbError, RdbItem, Reader};
use ringfort_resp::text::number::parse_integer;
use ringfort_search::indexes::Blueprint;
use ringfort_store::Hasher;
use ringfort_store::extension::UNKNOWN_VERSION;
use ringfort_store::rdb::module::INDEXES_AUX_FIELD;
use ringfort_store::rdb::{DecodeContext, DecodeError, RdbFlavor};

use super::input::CheckedFile;
use super::late_keys::LateKeys;
use super::report::{Damage, NAME_BYTES_MAX, Report, counted, listed, moment, quoted};

/// The maximum number of key hashes that the RDB checker keeps to detect duplicate keys. They fit
/// in an 18 MiB table. Those of later keys go to temporary files.
const REMEMBERED_KEYS_MAX: usize = 1_800_000;
const DATABASES_SHOWN_MAX: usize = 32;
const LARGEST_SHOWN: usize = 5;

/// Redis Enterprise writes this opcode before some keys (redis/librdb, `src/lib/defines.h`).
const ENTERPRISE_OPCODE: u8 = 107;

const REPLACE: &str = "A node does not start with this file, and an RDB cannot be repaired. Keep \
                       a copy, then restore a backup or sync from a replica or primary.";
const CONVERT: &str = "If another server wrote this file, it may be intact, but Ringfort cannot \
                       load it. Load it on that server, remove the unsupported data and save \
                       again, or copy the keys with a client. Otherwise restore a backup.";
const RECOMPRESS: &str = "If a newer Valkey wrote this file, save it there with 'rdbcompression \
                          yes'. Otherwise restore a backup.";

#[derive(Default)]
pub struct Rdb {
    /// The offset up to which the RDB was read successfully. In a compressed file that is damaged,
    /// it counts decompressed bytes.
    pub end: u64,
    pub damage: Option<Damage>,
    /// Whether the RDB ends with a valid checksum.
    pub has_checksum: bool,
    pub written_s: Option<i64>,
    pub keys: u64,
    pub expiring: u64,
    pub expired: u64,
    codec: Option<Codec>,
    version: Option<(RdbFlavor, u16)>,
    writer: Option<String>,
    /// The RDB's key counts by database number and type name, for as many databases as the report
    /// shows.
    databases: BTreeMap<u32, BTreeMap<&'static str, u64>>,
    highest_database: u32,
    empty_keys: u64,
    /// Why the keys after `REMEMBERED_KEYS_MAX` could not be compared with each other.
    unchecked_reason: Option<String>,
    /// The largest keys with their serialized sizes in bytes, in descending order.
    largest: Vec<(u64, Key)>,
    last: Key,
    libraries: Vec<Library>,
    functions: Functions,
    /// The definitions of search, and the reasons for those of Redis that a node leaves out.
    blueprint: Blueprint,
    skipped_definitions: Vec<String>,
}

#[derive(Clone, Default)]
struct Key {
    /// A key name for the RDB report, truncated to the displayed length plus one byte that signals
    /// truncation.
    name: Vec<u8>,
    database: u32,
    type_name: &'static str,
}

/// The RDB checker's state while it reads a file: the key hashes seen, the current database and the
/// time.
struct Reading {
    hasher: Hasher,
    seen: HashSet<u64>,
    late_keys: LateKeys,
    database: u32,
    now_ms: i64,
}

impl Rdb {
    pub fn read(input: &CheckedFile) -> io::Result<Rdb> {
        let hasher = Hasher::new(random::seeds());
        let mut reader =
            Reader::new(DecodeContext { hasher: hasher.clone(), limits: Limits::default() });
        let now_ms = clock::wall_clock_ms();
        let late_keys = LateKeys::new();
        let mut reading = Reading { hasher, seen: HashSet::new(), late_keys, database: 0, now_ms };
        let mut rdb = Rdb::default();
        if !envelope::is_compressed(&input.piece(0)?) {
            rdb.read_plain(input, &mut reader, &mut reading)?;
            rdb.check_late_keys(reading.late_keys);
            return Ok(rdb);
        }
        rdb.damage = match rdb.read_compressed(input.reader()?, &mut reader, &mut reading) {
            Ok(damage) => damage,
            Err(EnvelopeError::Io(error)) => return Err(error),
            Err(error @ EnvelopeError::Unsupported { .. }) => {
                Some(Damage::new(error.to_string(), RECOMPRESS))
            }
            Err(error) => Some(Damage::new(error.to_string(), REPLACE)),
        };
        rdb.check_late_keys(reading.late_keys);
        Ok(rdb)
    }

    fn check_late_keys(&mut self, late_keys: LateKeys) {
        if self.damage.is_some() {
            return;
        }
        match late_keys.find_duplicate() {
            Ok(None) => {}
            Ok(Some(at)) => {
                self.damage = Some(Damage::new(format!("duplicate key at offset {at}"), REPLACE));
                self.end = at;
            }
            Err(error) => self.unchecked_reason = Some(ringfort_server::os_error_text(&error)),
        }
    }

    fn read_plain(
        &mut self,
        input: &CheckedFile,
        reader: &mut Reader,
        reading: &mut Reading,
    ) -> io::Result<()> {
        let mut pushed = 0;
        let outcome = loop {
            match self.take_items(reader, reading) {
                Ok(false) => {}
                ended => break ended.map(drop),
            }
            // A corrupt length would otherwise buffer the whole rest of the file.
            if pushed == input.bytes || reader.claimed_bytes() > input.bytes {
                let what = format!(
                    "RDB truncated at offset {}: the entry at offset {} extends past the end of the file",
                    input.bytes, self.end
                );
                break Err(Damage::new(what, REPLACE));
            }
            let piece = input.piece(pushed)?;
            pushed += piece.len() as u64;
            reader.push(&piece);
        };
        self.damage = outcome.err();
        if self.damage.is_none() && self.version.is_some_and(|(_, version)| version >= 5) {
            self.has_checksum = !input.piece(self.end - 8)?.starts_with(&[0; 8]);
        }
        Ok(())
    }

    /// Reads an RDB in Valkey's envelope. Returns the damage of the RDB itself, if any.
    fn read_compressed(
        &mut self,
        file: impl io::Read,
        reader: &mut Reader,
        reading: &mut Reading,
    ) -> Result<Option<Damage>, EnvelopeError> {
        let mut decompressor = Decompressor::new(file)?;
        self.codec = Some(decompressor.codec());
        loop {
            match self.take_items(reader, reading) {
                Ok(true) => break,
                Ok(false) => {}
                Err(damage) => return Ok(Some(damage)),
            }
            let piece = decompressor.next_piece()?;
            if piece.is_empty() {
                return Ok(reader.finish().err().map(damage_of));
            }
            reader.push(&piece);
        }
        let end = decompressor.finish(self.end)?;
        (self.end, self.has_checksum) = (end.offset, end.has_frame_checksum);
        Ok(None)
    }

    /// Validates all items that the RDB reader has buffered, and adds them to the file's
    /// statistics. Returns `true` at the end of the RDB, and `false` if more input is needed.
    fn take_items(&mut self, reader: &mut Reader, reading: &mut Reading) -> Result<bool, Damage> {
        while let Some(item) = reader.next().map_err(damage_of)? {
            let (is_key, is_end) =
                (matches!(item, RdbItem::Entry(_)), matches!(item, RdbItem::End));
            match item {
                RdbItem::Header { family, version } => self.version = Some((family, version)),
                RdbItem::Aux { name, value } if *name == *INDEXES_AUX_FIELD.as_bytes() => {
                    self.blueprint.add_aux_field(&name, &value).map_err(|error| {
                        let what = format!("the indexes at offset {} cannot be loaded", self.end);
                        Damage::new(format!("{what}: {:.200}", error.0), CONVERT)
                    })?;
                }
                RdbItem::Definitions(data) => self.skipped_definitions.extend(
                    self.blueprint.add_module_data(&data.module, data.version, data.fields),
                ),
                RdbItem::Aux { name, value } => self.note_aux(&name, &value),
                RdbItem::Select { database } => {
                    reading.database = database;
                    self.highest_database = self.highest_database.max(database);
                }
                RdbItem::Function { source } => {
                    let library = check_library(&source, false);
                    self.libraries.push(library.map_err(|error| self.bad_functions(error))?);
                }
                RdbItem::Entry(entry) => self.note_key(&entry, reading)?,
                RdbItem::Empty { .. } => self.empty_keys += 1,
                RdbItem::Resize { .. } => {}
                RdbItem::End => {
                    let libraries = std::mem::take(&mut self.libraries);
                    let all = self.functions.with(libraries, LibraryPolicy::Flush);
                    self.functions = all.map_err(|error| self.bad_functions(error))?;
                }
            }
            if is_key {
                self.note_size(reader.offset() - self.end);
            }
            self.end = reader.offset();
            if is_end {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn bad_functions(&self, error: impl ToString) -> Damage {
        let what = format!("the function library at offset {} cannot be loaded", self.end);
        Damage::new(format!("{what}: {:.200}", error.to_string()), CONVERT)
    }

    fn note_aux(&mut self, name: &[u8], value: &[u8]) {
        let text = |of| Some(format!("{of} {:.40}", String::from_utf8_lossy(value)));
        match name {
            // Ringfort and other servers store the Redis version they are compatible with in this
            // field.
            b"redis-ver" if self.writer.is_none() => self.writer = text("Redis or compatible,"),
            b"valkey-ver" => self.writer = text("Valkey or compatible,"),
            b"ctime" => self.written_s = parse_integer(value),
            _ => {}
        }
    }

    fn note_key(&mut self, entry: &Entry, reading: &mut Reading) -> Result<(), Damage> {
        let database = reading.database;
        let hash = reading.hasher.hash(&entry.key).wrapping_add(database.into());
        let is_new = if reading.seen.len() < REMEMBERED_KEYS_MAX {
            reading.seen.insert(hash)
        } else {
            reading.late_keys.add(&entry.key, database, self.end);
            !reading.seen.contains(&hash)
        };
        if !is_new {
            let (key, at) = (quoted(&entry.key), self.end);
            let what = format!("duplicate key {key} in database {database} at offset {at}");
            return Err(Damage::new(what, REPLACE));
        }
        self.keys += 1;
        self.expiring += u64::from(entry.expire_at.is_some());
        self.expired += u64::from(entry.expire_at.is_some_and(|at| at < reading.now_ms));
        let type_name = entry.value.get().type_name();
        if self.databases.len() < DATABASES_SHOWN_MAX || self.databases.contains_key(&database) {
            *self.databases.entry(database).or_default().entry(type_name).or_default() += 1;
        }
        self.last.name.clear();
        self.last.name.extend(entry.key.iter().take(NAME_BYTES_MAX + 1));
        (self.last.database, self.last.type_name) = (database, type_name);
        Ok(())
    }

    fn note_size(&mut self, bytes: u64) {
        let place = self.largest.partition_point(|(larger, _)| *larger >= bytes);
        if place < LARGEST_SHOWN {
            self.largest.insert(place, (bytes, self.last.clone()));
            self.largest.truncate(LARGEST_SHOWN);
        }
    }

    /// Builds the report for a standalone RDB file, as opposed to an AOF preamble.
    pub fn report(&self, input: &CheckedFile) -> Report {
        let kind = format!("a snapshot (RDB), {}", counted(input.bytes, "byte"));
        let mut report = Report::new(&input.path, kind);
        self.describe(&mut report);
        if self.damage.is_none() && self.end < input.bytes {
            let rest = counted(input.bytes - self.end, "byte");
            report.warnings.push(format!("A node ignores the {rest} after the end of the RDB."));
        }
        report
    }

    pub fn describe(&self, report: &mut Report) {
        report.damage = self.damage.clone();
        report.add_all("compression", self.codec.map(|codec| codec.to_string()));
        let Some((family, version)) = self.version else { return };
        report.add("version", format!("RDB {version} ({family:?} numbering)"));
        report.add_all("written by", self.writer.clone());
        report.add_all("written at", self.written_s.map(moment));
        let Rdb { keys, expiring, expired, .. } = self;
        let part = if self.damage.is_some() { " before the error" } else { "" };
        report.add("keys", format!("{keys}{part}, {expiring} with a TTL, {expired} expired"));
        let mut unlisted = *keys;
        for (database, types) in &self.databases {
            unlisted -= types.values().sum::<u64>();
            let types = types.iter().map(|(name, count)| format!("{count} {name}"));
            report.add(&format!("database {database}"), listed(types));
        }
        report.add_all("other DBs", (unlisted > 0).then(|| counted(unlisted, "key")));
        let largest =
            self.largest.iter().map(|(bytes, key)| format!("{bytes} bytes: {}", key.shown()));
        report.add_all("largest keys", largest);
        if self.damage.is_some() {
            report.add_all("last good key", self.last_key());
            return;
        }
        let libraries = self.functions.libraries.values().map(|library| {
            format!("{} ({})", library.name, counted(library.functions.len() as u64, "function"))
        });
        report.add("libraries", listed(libraries));
        report.add_indexes(&self.blueprint.catalog);
        for reason in &self.skipped_definitions {
            report.warnings.push(format!("A node skips a search definition: {reason:.300}."));
        }
        let checksum =
            if self.has_checksum { "valid" } else { "none: corrupted values cannot be detected" };
        report.add("checksum", checksum);
        if self.empty_keys > 0 {
            let keys = counted(self.empty_keys, "key");
            report.warnings.push(format!("A node skips {keys} with no elements."));
        }
        if let Some(reason) = &self.unchecked_reason {
            report.add("duplicates", format!("none among the first {REMEMBERED_KEYS_MAX} keys"));
            report.warnings.push(format!(
                "Checking the other keys for duplicates needs room in $TMPDIR: {reason}."
            ));
        }
        report.warn_of_database(self.highest_database);
    }

    pub fn last_key(&self) -> Option<String> {
        (self.keys > 0).then(|| self.last.shown())
    }
}

impl Key {
    fn shown(&self) -> String {
        format!("{}, {} in database {}", quoted(&self.name), self.type_name, self.database)
    }
}

fn damage_of(error: RdbError) -> Damage {
    let advice = match error.reason {
        RdbErrorKind::Version(_)
        | RdbErrorKind::Unsupported(_)
        | RdbErrorKind::ModuleKey { .. }
        | RdbErrorKind::Opcode(ENTERPRISE_OPCODE)
        | RdbErrorKind::Decode(DecodeError::NotSupported { .. })
        | RdbErrorKind::Decode(DecodeError::Malformed { reason: UNKNOWN_VERSION, .. }) => CONVERT,
        _ => REPLACE,
    };
    Damage::new(error.to_string(), advice)
}
