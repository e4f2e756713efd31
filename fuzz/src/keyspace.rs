//! A small keyspace that runs data commands and checks their replies and the values they leave.

use ringfort_collections::Limits;
use ringfort_commands::handlers::context::Cx;
use ringfort_commands::table::{Command, Handler};
use ringfort_commands::testing::{NOW, TestKeyspace};
use ringfort_core::keyspace::digest::{self, Digest};
use ringfort_core::keyspace::keys::{Caller, Keys};
use ringfort_core::keyspace::snapshot;
use ringfort_core::keyspace::view::Keyspace;
use ringfort_core::propagation::dialect::Dialect;
use ringfort_replication::rdb::{RdbItem, Reader, writer};
use ringfort_resp::args::OwnedArgs;
use ringfort_resp::request::split_words;
use ringfort_resp::{Protocol, Reply, ReplyFrame, ReplyLimits, ReplyParser, Value};
use ringfort_store::rdb::{DecodeContext, Format, StoredValue, dump};
use ringfort_store::{EntryRef, Hasher, OwnedEntry, garbage};

/// The maximum size of a string value or a reply while fuzzing, which a short command could
/// otherwise make gigabytes long. It leaves room for a dense HyperLogLog.
const BYTES_MAX: usize = 16 << 10;

/// The serialization settings that the fuzz targets dump values with: one for each RDB version that
/// Ringfort writes.
pub const FORMATS: [Format; 3] = [
    Format { version: 9, compress: false },
    Format { version: 10, compress: true },
    Format { version: 80, compress: false },
];

pub struct FuzzKeyspace {
    pub fixture: TestKeyspace,
    /// Declared last, so that it also frees the large values of the dropped `fixture`.
    _garbage: GarbageGuard,
}

/// Empties the queue of lazy freeing, which would otherwise grow with each input.
struct GarbageGuard;

impl Drop for GarbageGuard {
    fn drop(&mut self) {
        while garbage::free_some(1 << 20) {}
    }
}

impl FuzzKeyspace {
    pub fn new() -> FuzzKeyspace {
        let DecodeContext { hasher, limits } = decode_context();
        ringfort_commands::modules::register_types();
        let mut keyspace = Keyspace::new(hasher, 2, 1);
        keyspace.propagated.enabled = true;
        keyspace.settings.limits = limits;
        keyspace.settings.string_bytes_max = BYTES_MAX;
        keyspace.settings.reply_bytes_max = BYTES_MAX;
        let caller = Caller::default();
        let fixture =
            TestKeyspace { keyspace, database: 0, now: NOW, protocol: Protocol::Resp2, caller };
        FuzzKeyspace { fixture, _garbage: GarbageGuard }
    }

    /// Returns a keyspace that takes its commands for the stream of a primary with this `dialect`.
    pub fn replica(dialect: Dialect) -> FuzzKeyspace {
        let mut replica = FuzzKeyspace::new();
        replica.fixture.caller.is_primary = true;
        replica.fixture.keyspace.settings.dialect = dialect;
        replica
    }

    /// Splits `line` into arguments like an inline command, and runs it on the fuzzed keyspace.
    /// Ignores an empty or malformed line.
    pub fn run_line(&mut self, line: &[u8]) {
        if let Some(words) = split_words(line).filter(|words| !words.is_empty()) {
            self.run(&words);
        }
    }

    /// Runs a data command on the fuzzed keyspace, and asserts that it either writes exactly one
    /// reply, or fails or blocks without writing any. For other commands, it only computes the key
    /// positions. Ignores unknown commands. Returns the reply of a command that has succeeded.
    pub fn run(&mut self, words: &[impl AsRef<[u8]>]) -> Option<Vec<u8>> {
        let args = OwnedArgs::new(words.iter().map(AsRef::as_ref));
        let command = Command::of(args.args()).ok()?;
        std::hint::black_box(command.keys().collect::<Vec<_>>());
        let Handler::Keys(handler) = command.spec.handler else { return None };
        self.fixture.now += 1;
        let mut out = Vec::new();
        let keys = Keys {
            keyspace: &mut self.fixture.keyspace,
            database: self.fixture.database,
            now: self.fixture.now,
            caller: self.fixture.caller,
            first: None,
        };
        let mut cx = Cx::new(keys, Reply::new(&mut out, self.fixture.protocol));
        let has_replied = handler(&mut cx, &command.args).is_ok() && cx.wait.is_none();
        if cx.reply.is_cut() {
            return None;
        }
        let name = command.spec.name;
        let reply = out.escape_ascii();
        if has_replied {
            assert_eq!(ReplyFrame::default().length(&out), Ok(Some(out.len())), "{name}: {reply}");
        } else {
            assert!(out.is_empty(), "{name} replied and then failed or blocked: {reply}");
        }
        has_replied.then_some(out)
    }

    pub fn digests(&self) -> Vec<Digest> {
        let mut digests = Vec::new();
        self.for_each_entry(|entry| digests.push(digest::of_value(Some(entry))));
        digests.sort();
        digests
    }

    /// Asserts that a snapshot loads with the same values. It writes collections in short slices.
    pub fn check_snapshot(&mut self) {
        let format = FORMATS[2];
        let options = snapshot::Options {
            format,
            reference_bytes_min: 64,
            held_bytes_min: 0,
            part_bytes: 256,
            now: self.fixture.now,
        };
        let mut file = Vec::new();
        writer::write_header(&mut file, format.version);
        snapshot::begin(&mut self.fixture.keyspace, options);
        while let Some(part) = snapshot::step(&mut self.fixture.keyspace, 1000) {
            file.extend(part.bytes.into_list().concat());
        }
        writer::write_end(&mut file, None);
        let (entries, is_valid) = read_file(&[&file]);
        let mut loaded: Vec<_> =
            entries.iter().map(|it| digest::of_value(Some(it.get()))).collect();
        loaded.sort();
        assert!(is_valid && loaded == self.digests(), "{}", file.escape_ascii());
    }

    pub fn for_each_entry(&self, mut visit: impl FnMut(EntryRef)) {
        for database in &self.fixture.keyspace.databases {
            database.for_each(&mut visit);
        }
    }
}

/// Returns the settings for decoding RDB values while fuzzing: a fixed hash seed, and low listpack
/// and intset limits, so that short inputs reach the large encodings too.
pub fn decode_context() -> DecodeContext {
    let limits = Limits {
        list_max_listpack_size: 4,
        hash_max_listpack_entries: 4,
        set_max_intset_entries: 4,
        set_max_listpack_entries: 4,
        zset_max_listpack_entries: 4,
        stream_node_max_entries: 3,
        ..Limits::default()
    };
    DecodeContext { hasher: Hasher::new([1, 2, 3, 4]), limits }
}

pub fn parse_reply(mut reply: &[u8]) -> Value {
    ReplyParser::new(ReplyLimits::default()).next(&mut reply).unwrap().unwrap()
}

/// Parses an RDB file that is given as `chunks`. Returns the values before the first error, as
/// entries with a dummy key and no TTL, and whether the whole file is valid.
pub fn read_file(chunks: &[&[u8]]) -> (Vec<OwnedEntry>, bool) {
    let mut reader = Reader::new(decode_context());
    let mut entries = Vec::new();
    for chunk in chunks {
        reader.push(chunk);
        while let Ok(Some(item)) = reader.next() {
            if let RdbItem::Entry(entry) = item {
                entries.push(entry_of(b"k", entry.value, None));
            }
        }
    }
    (entries, reader.finish().is_ok())
}

fn entry_of(key: &[u8], value: StoredValue, expire_at: Option<i64>) -> OwnedEntry {
    match value {
        StoredValue::String(bytes) => OwnedEntry::string(key, &bytes, expire_at, 0),
        StoredValue::Integer(number) => OwnedEntry::integer(key, number, expire_at, 0),
        StoredValue::Collection(value) => OwnedEntry::collection(key, value, expire_at, 0),
    }
}

/// Asserts that the entry's value is unchanged after it is dumped and loaded in each RDB format. A
/// value that fails this would make a snapshot unreadable.
pub fn check_round_trip(entry: EntryRef) {
    let expected = digest::of_value(Some(entry));
    for format in FORMATS {
        let payload = dump::dump(&entry, format);
        let loaded = dump::load(&payload, &decode_context())
            .unwrap_or_else(|error| panic!("{error:?} in {}", payload.escape_ascii()));
        let again = entry_of(entry.key(), loaded.value, entry.expire_at());
        assert_eq!(digest::of_value(Some(again.get())), expected, "{}", payload.escape_ascii());
    }
}
