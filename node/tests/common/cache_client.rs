//! A seeded cache client. It writes values of mixed types and sizes to its own keys, and checks
//! that every read returns the last value written, or nothing.

use std::collections::HashMap;
use std::sync::LazyLock;

use super::{Client, Node, Random, Reply};

/// Number of keys per cache test client. Their values average about 2.6 KB.
const KEYS: usize = 12_000;
const PIPELINE: usize = 16;

/// A Lua script that atomically runs EXISTS on its key and then the command in ARGV, and returns
/// both replies.
const SCRIPT: &[u8] = b"return {redis.call('EXISTS', KEYS[1]), redis.call(unpack(ARGV))}";

/// Random letters from which all test values are sliced.
static TEXT: LazyLock<Vec<u8>> =
    LazyLock::new(|| Random::new(0).bytes(1 << 20).iter().map(|byte| b'a' + byte % 26).collect());

#[derive(Clone, Copy)]
enum Type {
    String,
    List,
    Hash,
}

/// One part of a value that the cache test client has written: a string fragment, a list element,
/// or a hash field with its value.
#[derive(Clone, Copy)]
struct CachedElement {
    field: u64,
    bytes: &'static [u8],
}

enum Operation {
    Read,
    /// A test operation that replaces a key's value with these elements.
    Write(Vec<CachedElement>),
    /// A test operation that adds an element to a key's value, which may have been evicted.
    Extend(CachedElement),
}

type Command = Vec<Vec<u8>>;

pub struct CacheClient {
    client: Client,
    seed: u64,
    random: Random,
    /// The value that the test client expects for each key number, as its list of parts, unless the
    /// key was evicted or has expired.
    values: HashMap<usize, Vec<CachedElement>>,
    next_field: u64,
    next_unwritten_key: usize,
    pub hits: usize,
    pub misses: usize,
}

impl CacheClient {
    /// Creates a client that runs a random cache workload against `node`. Clients with different
    /// seeds use different keys.
    pub fn new(node: &Node, seed: u64) -> CacheClient {
        CacheClient {
            client: node.connect(),
            seed,
            random: Random::new(seed),
            values: HashMap::new(),
            next_field: 0,
            next_unwritten_key: 0,
            hits: 0,
            misses: 0,
        }
    }

    pub fn write_new_keys(&mut self, count: usize) {
        let keys = self.next_unwritten_key..self.next_unwritten_key + count;
        assert!(keys.end <= KEYS, "the key space is exhausted");
        self.next_unwritten_key = keys.end;
        let operations = keys.map(|key| (key, Operation::Write(self.new_value(key)))).collect();
        self.run(operations);
    }

    /// Runs `count` random operations, half of them reads. Lower key numbers are chosen more often.
    pub fn run_mixed(&mut self, count: usize) {
        let operations = (0..count).map(|_| {
            let bound = 1 + self.random.below(KEYS);
            let key = self.random.below(bound);
            let operation = match self.random.below(10) {
                0..5 => Operation::Read,
                5..8 => Operation::Write(self.new_value(key)),
                _ => Operation::Extend(self.new_item(8, 100)),
            };
            (key, operation)
        });
        let operations = operations.collect();
        self.run(operations);
    }

    fn run(&mut self, operations: Vec<(usize, Operation)>) {
        for batch in operations.chunks(PIPELINE) {
            let requests: Vec<_> = batch.iter().map(|(key, it)| self.commands(*key, it)).collect();
            let mut replies = self.client.pipeline(&requests.concat()).into_iter();
            for ((key, operation), commands) in batch.iter().zip(requests) {
                let replies: Vec<Reply> = replies.by_ref().take(commands.len()).collect();
                replies.iter().for_each(|reply| self.assert_no_error(*key, reply));
                self.check(*key, operation, replies.last().unwrap());
            }
        }
    }

    fn commands(&mut self, key: usize, operation: &Operation) -> Vec<Command> {
        let name = self.name(key);
        let name = name.as_bytes();
        let words = |words: &[&[u8]]| words.iter().map(|word| word.to_vec()).collect::<Command>();
        let transaction =
            |commands| [vec![words(&[b"MULTI"])], commands, vec![words(&[b"EXEC"])]].concat();
        match (operation, shape(key).0) {
            (Operation::Read, Type::String) => vec![words(&[b"GET", name])],
            (Operation::Read, Type::List) => vec![words(&[b"LRANGE", name, b"0", b"-1"])],
            (Operation::Read, Type::Hash) => vec![words(&[b"HGETALL", name])],
            (Operation::Write(items), value_type) => {
                let mut commands = match value_type {
                    Type::String => vec![words(&[b"SET", name, items[0].bytes])],
                    _ => vec![words(&[b"DEL", name]), add_command(value_type, name, items)],
                };
                match self.random.below(100) {
                    0 => commands.push(words(&[b"PEXPIRE", name, b"20"])),
                    1..30 => commands.push(words(&[b"EXPIRE", name, b"3600"])),
                    _ => {}
                }
                if commands.len() == 1 { commands } else { transaction(commands) }
            }
            (Operation::Extend(item), value_type) => {
                let add = add_command(value_type, name, &[*item]);
                if self.random.one_in(3) {
                    transaction(vec![words(&[b"EXISTS", name]), add])
                } else {
                    vec![[words(&[b"EVAL", SCRIPT, b"1", name]), add].concat()]
                }
            }
        }
    }

    /// Checks the `reply` to an `operation` on key number `key`, and updates the client's model of
    /// that key. A read must return the last value written, or nothing, and counts as a cache hit
    /// or miss.
    fn check(&mut self, key: usize, operation: &Operation, reply: &Reply) {
        match operation {
            Operation::Write(items) => {
                self.values.insert(key, items.clone());
            }
            Operation::Extend(item) => {
                let existed = reply.members()[0].integer() == 1;
                let name = self.name(key);
                let items = self.values.entry(key).or_default();
                assert!(!existed || !items.is_empty(), "{name} came back after it was absent");
                if !existed {
                    items.clear();
                }
                items.push(*item);
            }
            Operation::Read if reply.is_nothing() || *reply == Reply::Array(Vec::new()) => {
                self.values.remove(&key);
                self.misses += 1;
            }
            Operation::Read => {
                let items = self.values.get(&key).map_or(&[][..], Vec::as_slice);
                let is_last = matches(shape(key).0, items, reply);
                assert!(is_last, "{} does not hold the last value written", self.name(key));
                self.hits += 1;
            }
        }
    }

    fn assert_no_error(&self, key: usize, reply: &Reply) {
        assert!(!reply.is_error(), "{}: {reply}", self.name(key));
        if let Reply::Array(members) = reply {
            members.iter().for_each(|member| self.assert_no_error(key, member));
        }
    }

    fn name(&self, key: usize) -> String {
        format!("seed{}:{key}", self.seed)
    }

    fn new_value(&mut self, key: usize) -> Vec<CachedElement> {
        let (_, items, bytes_min, bytes_max) = shape(key);
        (0..items).map(|_| self.new_item(bytes_min, bytes_max)).collect()
    }

    fn new_item(&mut self, bytes_min: usize, bytes_max: usize) -> CachedElement {
        let length = bytes_min + self.random.below(bytes_max - bytes_min);
        let start = self.random.below(TEXT.len() - length);
        self.next_field += 1;
        CachedElement { field: self.next_field, bytes: &TEXT[start..start + length] }
    }
}

/// Returns the shape of the value for key number `key`: its type, its number of elements, and an
/// element's minimum and maximum length in bytes.
fn shape(key: usize) -> (Type, usize, usize, usize) {
    match key % 100 {
        _ if key % 500 == 499 => (Type::String, 1, 70_000, 300_000),
        0..45 => (Type::String, 1, 8, 200),
        45..57 => (Type::Hash, 5, 8, 40),
        57..69 => (Type::List, 20, 20, 180),
        69 => (Type::Hash, 600, 70, 130),
        70..75 => (Type::String, 1, 4_000, 30_000),
        _ => (Type::String, 1, 200, 4_000),
    }
}

fn add_command(value_type: Type, name: &[u8], items: &[CachedElement]) -> Command {
    let verb = match value_type {
        Type::String => "APPEND",
        Type::List => "RPUSH",
        Type::Hash => "HSET",
    };
    let mut command = vec![verb.into(), name.to_vec()];
    for item in items {
        if let Type::Hash = value_type {
            command.push(item.field.to_string().into());
        }
        command.push(item.bytes.to_vec());
    }
    command
}

fn matches(value_type: Type, items: &[CachedElement], reply: &Reply) -> bool {
    let parts = items.iter().map(|item| item.bytes);
    match value_type {
        Type::String => *reply == Reply::Bulk(parts.collect::<Vec<_>>().concat()),
        Type::List => *reply == Reply::Array(parts.map(Reply::bulk).collect()),
        Type::Hash => {
            let mut pairs = reply.pairs();
            pairs.sort_by_cached_key(|(field, _)| field.number());
            let pair = |item: &CachedElement| {
                (Reply::bulk(item.field.to_string()), Reply::bulk(item.bytes))
            };
            pairs.into_iter().eq(items.iter().map(pair))
        }
    }
}
