//! The RDB reader and writer are compatible with Redis.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use ringfort_collections::Limits;
use ringfort_replication::rdb::{Entry, RdbItem, Reader, writer};
use ringfort_resp::encode::write_command;
use ringfort_resp::{ReplyLimits, ReplyParser, Value as Reply};
use ringfort_store::random::{below, next_random};
use ringfort_store::rdb::entry::{write_entry, write_entry_header};
use ringfort_store::rdb::{AccessHint, DecodeContext, Format, RdbFlavor, crc64};
use ringfort_store::{Hasher, StringValue, Value};

const YEAR_3000_MS: i64 = 32_503_680_000_000;
const REPLID: &str = "0123456789abcdef0123456789abcdef01234567";

/// The string keys of an RDB file: maps database number and key to the value and its expiry time,
/// if any, in Unix milliseconds.
type Contents = BTreeMap<(u32, Vec<u8>), (Vec<u8>, Option<i64>)>;

/// A redis-server with one client. It is killed, and its directory is removed, on drop.
struct Redis {
    process: Child,
    socket: UnixStream,
    directory: PathBuf,
}

impl Redis {
    /// Starts a server with `options` in a directory named after `test`. It loads `rdb`, if given.
    fn start(test: &str, options: &[(&str, &str)], rdb: Option<&[u8]>) -> Redis {
        let name = format!("{test}-{}", std::process::id());
        let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join(&name);
        fs::create_dir_all(&directory).unwrap();
        rdb.inspect(|rdb| fs::write(directory.join("dump.rdb"), rdb).unwrap());
        // The path of a socket must be short.
        let socket = std::env::temp_dir().join(format!("ringfort-{name}.sock"));
        let mut process = Command::new("redis-server")
            .args(["--port", "0", "--save", "", "--unixsocket"])
            .arg(&socket)
            .args(options.iter().flat_map(|(name, value)| [name, value]))
            .current_dir(&directory)
            .stdout(Stdio::piped())
            .spawn()
            .expect("redis-server: see `make tools`");
        let mut log = BufReader::new(process.stdout.as_mut().unwrap()).lines();
        let is_ready = log.any(|line| line.unwrap().to_lowercase().contains("ready to accept"));
        assert!(is_ready, "redis-server exited");
        let redis = Redis { process, socket: UnixStream::connect(&socket).unwrap(), directory };
        fs::remove_file(socket).unwrap();
        redis
    }

    fn call(&mut self, arguments: &[&[u8]]) -> Reply {
        let mut request = Vec::new();
        write_command(&mut request, arguments.iter().copied());
        self.socket.write_all(&request).unwrap();
        let mut parser = ReplyParser::new(ReplyLimits::default());
        let mut buffer = [0; 4096];
        loop {
            let bytes = self.socket.read(&mut buffer).unwrap();
            assert!(bytes > 0, "redis-server closed the connection");
            if let Some(reply) = parser.next(&mut &buffer[..bytes]).unwrap() {
                return reply;
            }
        }
    }

    fn call_ok(&mut self, arguments: &[&[u8]]) {
        assert_eq!(self.call(arguments), Reply::Simple(b"OK".to_vec()));
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        let _ = (self.process.kill(), self.process.wait(), fs::remove_dir_all(&self.directory));
    }
}

/// Returns `length` random bytes below `bound`, each added to `first`.
fn random_bytes(state: &mut u64, length: usize, first: u8, bound: usize) -> Vec<u8> {
    (0..length).map(|_| first + below(next_random(state), bound) as u8).collect()
}

/// Returns a random value: an integer of any width, a compressible text, or noise.
fn value(state: &mut u64) -> Vec<u8> {
    let [kind, shift, short, long] =
        [8, 64, 300, 20_000].map(|limit| below(next_random(state), limit));
    match kind {
        0 | 1 => (next_random(state) as i64 >> shift).to_string().into_bytes(),
        2 => format!("{short}.{long}").into_bytes(),
        3 => vec![b'a'; short],
        4 => random_bytes(state, short, 0, 256),
        5 if shift < 8 => random_bytes(state, long, 0, 256),
        _ => random_bytes(state, shift, b'a', 4),
    }
}

fn contents() -> Contents {
    let mut random = 7;
    let noise = random_bytes(&mut random, 200_000, 0, 256);
    let long = "all work and no play makes jack a dull boy ".repeat(3000).into_bytes();
    let texts = ["", "0", "-1", "127", "-129", "40000", "-2147483648", "2147483648", "007", "text"];
    let mut values: Vec<Vec<u8>> = texts.iter().map(|text| text.as_bytes().to_vec()).collect();
    values.extend([noise, long, vec![0; 1 << 20], vec![b'a'; 21]]);
    values.extend((0..1000).map(|_| value(&mut random)));
    let entries = values.into_iter().enumerate().map(|(index, value)| {
        let database = [0, 0, 3, 15][index % 4];
        let key = match index % 7 {
            0 => index.to_string(),
            1 => format!("a-key-that-repeats-itself-repeats-itself-repeats-itself:{index}"),
            _ => format!("key:{index}"),
        };
        let expire_at = (index % 3 == 0).then_some(YEAR_3000_MS + index as i64);
        ((database, key.into_bytes()), (value, expire_at))
    });
    entries.collect()
}

#[test]
fn reader_parses_an_rdb_saved_by_redis() {
    for options in [
        &[("--rdbcompression", "yes")][..],
        &[("--rdbcompression", "no"), ("--rdbchecksum", "no")],
        &[("--maxmemory-policy", "allkeys-lru")],
        &[("--maxmemory-policy", "allkeys-lfu")],
    ] {
        let mut redis = Redis::start("saved", options, None);
        let contents = contents();
        for ((database, key), (value, expire_at)) in &contents {
            redis.call_ok(&[b"SELECT", database.to_string().as_bytes()]);
            let at = expire_at.map(|at| at.to_string());
            let mut set = vec![b"SET", &key[..], value];
            if let Some(at) = &at {
                set.extend([b"PXAT", at.as_bytes()]);
            }
            redis.call_ok(&set);
        }
        redis.call_ok(&[b"SAVE"]);
        let file = fs::read(redis.directory.join("dump.rdb")).expect("read the file");
        for piece in [file.len(), 64 << 10, 1000] {
            let (found, accesses) = read(&file, piece);
            assert!(found == contents, "{options:?}");
            assert!(accesses.iter().all(|access| match options[0].1 {
                "allkeys-lru" => matches!(access, AccessHint::IdleSeconds(..60)),
                "allkeys-lfu" => matches!(access, AccessHint::Frequency(1..10)),
                _ => *access == AccessHint::None,
            }));
        }
    }
}

/// Parses an RDB file in chunks of `piece` bytes. Returns its contents and each key's LRU or LFU
/// hint.
fn read(file: &[u8], piece: usize) -> (Contents, Vec<AccessHint>) {
    let mut reader =
        Reader::new(DecodeContext { hasher: Hasher::new([1, 2, 3, 4]), limits: Limits::default() });
    let mut found = Contents::new();
    let mut accesses = Vec::new();
    let mut database = 0;
    let mut announced = 0;
    for piece in file.chunks(piece) {
        reader.push(piece);
        while let Some(item) = reader.next().expect("an RDB") {
            match item {
                RdbItem::Header { family, version } => {
                    assert_eq!((family, version), (RdbFlavor::Redis, 10));
                }
                RdbItem::Select { database: selected } => database = selected,
                RdbItem::Resize { keys, .. } => announced += keys,
                RdbItem::Entry(Entry { key, value, expire_at, access }) => {
                    found.insert(
                        (database, key.into_owned()),
                        (value.to_vec().expect("a string"), expire_at),
                    );
                    accesses.push(access);
                }
                RdbItem::Empty { key } => panic!("{} is empty", key.escape_ascii()),
                RdbItem::Aux { .. }
                | RdbItem::Function { .. }
                | RdbItem::Definitions(_)
                | RdbItem::End => {}
            }
        }
    }
    reader.finish().expect("a whole RDB");
    assert_eq!(announced, found.len() as u64);
    (found, accesses)
}

#[test]
fn redis_loads_the_writers_output() {
    for (version, compress, with_checksum) in
        [(writer::version(false), true, true), (writer::version(true), false, false)]
    {
        let contents = contents();
        let file = written(&contents, version, compress, with_checksum);
        // Redis shares integer objects, and so their idle times, unless `maxmemory` is set.
        let options = [("--maxmemory", "1gb"), ("--maxmemory-policy", "allkeys-lru")];
        let mut redis = Redis::start("loaded", &options, Some(&file));

        let path = redis.directory.join("dump.rdb");
        let check = Command::new("redis-check-rdb").arg(&path).output().expect("redis-check-rdb");
        let said = String::from_utf8_lossy(&check.stdout);
        assert!(check.status.success() && said.contains("RDB looks OK"), "{said}");
        let checksum =
            if with_checksum { "Checksum OK" } else { "RDB file was saved with checksum disabled" };
        assert!(said.contains(checksum), "{said}");

        for ((database, key), (value, expire_at)) in &contents {
            redis.call_ok(&[b"SELECT", database.to_string().as_bytes()]);
            let idle = redis.call(&[b"OBJECT", b"IDLETIME", key]);
            assert!(matches!(idle, Reply::Integer(1000..1100)), "{idle:?}");
            assert!(
                redis.call(&[b"GET", key]) == Reply::Bulk(value.clone()),
                "{key:?} differs in Redis"
            );
            let at = redis.call(&[b"PEXPIRETIME", key]);
            assert_eq!(at, Reply::Integer(expire_at.unwrap_or(-1)));
        }
    }
}

fn written(contents: &Contents, version: u16, compress: bool, with_checksum: bool) -> Vec<u8> {
    let mut file = Vec::new();
    writer::write_header(&mut file, version);
    let replication =
        writer::ReplicationAuxFields { stream_database: 0, replid: REPLID, repl_offset: 1234 };
    let facts = writer::AuxFields {
        redis_version: "7.0.15",
        created_at_seconds: 1_700_000_000,
        used_memory_bytes: 1 << 20,
        replication: Some(replication),
    };
    writer::write_aux_fields(&mut file, &facts);
    for database in [0, 3, 15] {
        let entries = || contents.iter().filter(|((of, _), _)| *of == database);
        let expiring = entries().filter(|(_, (_, expire_at))| expire_at.is_some()).count();
        writer::write_select(&mut file, database);
        writer::write_resize(&mut file, entries().count() as u64, expiring as u64);
        for ((_, key), (value, expire_at)) in entries() {
            let access = AccessHint::IdleSeconds(1000);
            if value.len() > 100_000 {
                write_entry_header(&mut file, key, value.len(), *expire_at, access);
                file.extend_from_slice(value);
            } else {
                let value = Value::String(StringValue::Bytes(value));
                let format = Format { version: 10, compress };
                write_entry(&mut file, key, &value, *expire_at, access, format);
            }
        }
    }
    let checksum = crc64::checksum(0, &file);
    writer::write_end(&mut file, with_checksum.then_some(checksum));
    file
}
