//! The sequential model: a map of keys, and the commands of the workload. It shares no code with
//! the node, and has no clock. Keys expire only through the DEL commands in the log.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use bytes::Bytes;

use super::resp::{Frame, Words, number, shown, shown_command};
use super::workload::INDEXES;

pub const DATABASES: usize = 3;

#[derive(Clone, PartialEq)]
enum Value {
    /// Also the number of items in a Bloom filter, to which each item is new.
    String(Bytes),
    List(VecDeque<Bytes>),
    /// Also a JSON object whose members are strings without escapes.
    Hash(BTreeMap<Bytes, Bytes>),
}

#[derive(Clone, PartialEq)]
struct Entry {
    value: Value,
    expire_at: Option<i64>,
}

/// The state of all databases, and the names of the indexes. Clones share what they have in common.
#[derive(Clone, Default, PartialEq)]
pub struct Model([Database; DATABASES], BTreeSet<Bytes>);

#[derive(Clone, Default, PartialEq)]
pub struct Database(rpds::RedBlackTreeMap<Bytes, Rc<Entry>>);

/// A command's reply, and the command that it propagates if it has changed something.
pub type Outcome = (Frame, Option<Words>);

impl Model {
    pub fn database(&self, number: usize) -> &Database {
        &self.0[number]
    }

    pub fn apply(&mut self, database: usize, command: &[Bytes]) -> Outcome {
        match &*command[0].to_ascii_uppercase() {
            b"FLUSHALL" => *self = Model::default(),
            b"SWAPDB" => self.0.swap(number(&command[1]) as usize, number(&command[2]) as usize),
            b"FT.CREATE" => assert!(self.1.insert(command[1].clone()), "the index exists"),
            b"FT.DROPINDEX" => assert!(self.1.remove(&command[1]), "the index is missing"),
            b"FLUSHDB" if database == 0 => (self.0[0], self.1) = Default::default(),
            _ => return self.0[database].apply(command),
        }
        (Frame::OK, Some(command.to_vec()))
    }

    /// Returns what a workload's query finds at `now_ms`, in the form of [`Frame::found`].
    pub fn search(&self, query: &[Bytes], now_ms: i64) -> (i64, BTreeMap<Bytes, Bytes>) {
        let (database, field) = (&self.0[0], &query[5]);
        let letters = INDEXES.iter().find(|it| it.0 == query[1]).expect("it is defined").1;
        // A small time is the relative one of a command in the same transaction.
        let is_live =
            |key: &Bytes| database.expire_at(key).is_none_or(|at| at >= now_ms || at < 1000);
        let keys = database.0.keys().filter(|key| letters.contains(&key[0]) && is_live(key));
        let found: BTreeMap<_, _> =
            keys.filter_map(|key| Some((key.clone(), database.hash(key).remove(field)?))).collect();
        (found.len() as i64, found)
    }

    /// Lists the keys that differ between two states.
    pub fn differences(&self, other: &Model) -> Vec<String> {
        let mut found: Vec<_> = self.1.symmetric_difference(&other.1).map(|it| shown(it)).collect();
        for (number, (Database(ours), Database(theirs))) in self.0.iter().zip(&other.0).enumerate()
        {
            let differs = |key: &&Bytes| ours.get(*key) != theirs.get(*key);
            let keys = ours.keys().chain(theirs.keys()).filter(differs);
            found.extend(keys.map(|key| format!("{} in database {number}", shown(key))));
        }
        found
    }
}

impl Database {
    pub fn has(&self, key: &[u8]) -> bool {
        self.0.contains_key(key)
    }

    pub fn expire_at(&self, key: &[u8]) -> Option<i64> {
        self.0.get(key)?.expire_at
    }

    pub fn get(&self, key: &[u8]) -> Frame {
        self.string(key).map_or(Frame::Null, Frame::Text)
    }

    fn value(&self, key: &[u8]) -> Option<&Value> {
        self.0.get(key).map(|entry| &entry.value)
    }

    fn string(&self, key: &[u8]) -> Option<Bytes> {
        let Value::String(string) = self.value(key)? else { panic!("not a string") };
        Some(string.clone())
    }

    fn list(&self, key: &[u8]) -> VecDeque<Bytes> {
        let Some(Value::List(list)) = self.value(key) else { return VecDeque::new() };
        list.clone()
    }

    fn hash(&self, key: &[u8]) -> BTreeMap<Bytes, Bytes> {
        let Some(Value::Hash(hash)) = self.value(key) else { return BTreeMap::new() };
        hash.clone()
    }

    fn put(&mut self, key: &Bytes, value: Value, expire_at: Option<i64>) {
        self.0.insert_mut(key.clone(), Rc::new(Entry { value, expire_at }));
    }

    fn update(&mut self, key: &Bytes, value: Value) {
        self.put(key, value, self.expire_at(key));
    }

    fn pop(&mut self, key: &Bytes) -> Option<Bytes> {
        let mut list = self.list(key);
        let element = list.pop_front()?;
        match list.is_empty() {
            true => drop(self.0.remove_mut(key)),
            false => self.update(key, Value::List(list)),
        }
        Some(element)
    }

    fn push(&mut self, key: &Bytes, elements: &[Bytes]) -> usize {
        let mut list = self.list(key);
        list.extend(elements.iter().cloned());
        let len = list.len();
        self.update(key, Value::List(list));
        len
    }

    fn apply(&mut self, command: &[Bytes]) -> Outcome {
        let (name, args) = (command[0].to_ascii_uppercase(), &command[1..]);
        match self.read(&name, args) {
            Some(reply) => (reply, None),
            None => self.write(&name, command),
        }
    }

    fn read(&self, name: &[u8], args: &[Bytes]) -> Option<Frame> {
        let count = |count: usize| Frame::Integer(count as i64);
        Some(match (name, args) {
            (b"DBSIZE", []) => count(self.0.size()),
            (b"KEYS", [pattern]) => {
                let letters = &pattern[1..pattern.len() - "]:*".len()];
                let keys = self.0.keys().filter(|key| letters.contains(&key[0]));
                Frame::Array(keys.cloned().map(Frame::Text).collect())
            }
            (b"EXISTS", keys) => count(keys.iter().filter(|key| self.has(key)).count()),
            (b"PEXPIRETIME", [key]) if !self.has(key) => Frame::Integer(-2),
            (b"PEXPIRETIME", [key]) => Frame::Integer(self.expire_at(key).unwrap_or(-1)),
            (b"GET", [key]) => self.get(key),
            (b"MGET", keys) => Frame::Array(keys.iter().map(|key| self.get(key)).collect()),
            (b"STRLEN", [key]) => count(self.string(key).unwrap_or_default().len()),
            (b"LLEN", [key]) => count(self.list(key).len()),
            (b"LRANGE", [key, ..]) => {
                Frame::Array(self.list(key).into_iter().map(Frame::Text).collect())
            }
            (b"HLEN", [key]) => count(self.hash(key).len()),
            (b"HGET", [key, field]) => {
                self.hash(key).remove(field).map_or(Frame::Null, Frame::Text)
            }
            (b"BF.CARD", [key]) => Frame::Integer(self.string(key).map_or(0, |it| number(&it))),
            (b"JSON.GET", [key, _]) if !self.has(key) => Frame::Null,
            (b"JSON.GET", [key, path]) => {
                Frame::Text(match self.hash(key).get(&path["$.".len()..]) {
                    Some(value) => [b"[\"", &value[..], b"\"]"].concat().into(),
                    None => "[]".into(),
                })
            }
            _ => return None,
        })
    }

    fn write(&mut self, name: &[u8], command: &[Bytes]) -> Outcome {
        let reply = match (name, &command[1..]) {
            (b"SET", [key, value, expiry @ ..]) => {
                // A client's relative time stays as it is. The log has the real one.
                self.put(key, Value::String(value.clone()), expiry.last().map(|it| number(it)));
                Frame::OK
            }
            (b"MSET", pairs) => {
                for pair in pairs.chunks(2) {
                    self.put(&pair[0], Value::String(pair[1].clone()), None);
                }
                Frame::OK
            }
            (b"APPEND", [key, more]) => {
                let string = [self.string(key).unwrap_or_default(), more.clone()].concat();
                let len = string.len();
                self.update(key, Value::String(string.into()));
                Frame::Integer(len as i64)
            }
            (b"COPY", [from, to, _]) => {
                let Some(entry) = self.0.get(from).cloned() else {
                    return (Frame::Integer(0), None);
                };
                self.0.insert_mut(to.clone(), entry);
                Frame::Integer(1)
            }
            (b"INCRBY", [key, step]) => {
                let sum = self.string(key).map_or(0, |old| number(&old)) + number(step);
                self.update(key, Value::String(sum.to_string().into()));
                Frame::Integer(sum)
            }
            (b"DEL" | b"UNLINK", keys) => {
                match keys.iter().filter(|it| self.0.remove_mut(*it)).count() {
                    0 => return (Frame::Integer(0), None),
                    count => Frame::Integer(count as i64),
                }
            }
            (b"PEXPIRE", [key, _]) if !self.has(key) => return (Frame::Integer(0), None),
            (b"PEXPIRE" | b"PEXPIREAT", [key, at]) => {
                self.put(key, self.value(key).expect("it exists").clone(), Some(number(at)));
                Frame::Integer(1)
            }
            (b"FLUSHDB", _) => {
                *self = Database::default();
                Frame::OK
            }
            (b"HSET" | b"HMSET", [key, pairs @ ..]) => {
                let mut hash = self.hash(key);
                let is_new =
                    |pair: &&[Bytes]| hash.insert(pair[0].clone(), pair[1].clone()).is_none();
                let added = pairs.chunks(2).filter(is_new).count();
                self.update(key, Value::Hash(hash));
                Frame::Integer(added as i64)
            }
            // The patch has one member.
            (b"JSON.MERGE", [key, root, patch]) => {
                let mut set = vec!["JSON.SET".into(), key.clone(), root.clone(), patch.clone()];
                if self.has(key) {
                    set[2] = [&b"$."[..], &patch[2..4]].concat().into();
                    set[3] = patch.slice(6..patch.len() - 1);
                }
                return self.apply(&set);
            }
            (b"JSON.SET", [key, path, text]) => {
                let mut hash = self.hash(key);
                let name = (path != "$").then(|| path.slice("$.".len()..));
                let strings = text.split(|it| *it == b'"').skip(1).step_by(2);
                let strings: Vec<_> =
                    name.into_iter().chain(strings.map(|it| text.slice_ref(it))).collect();
                hash.extend(strings.chunks(2).map(|it| (it[0].clone(), it[1].clone())));
                self.update(key, Value::Hash(hash));
                Frame::OK
            }
            (b"BF.INSERT", [key, ..]) => {
                self.apply(&["INCRBY".into(), key.clone(), "1".into()]);
                Frame::Array(vec![Frame::Integer(1)])
            }
            // A filter's number of items is an RDB length after the type and an opcode.
            (b"RESTORE", [key, _, payload, ..]) if key[0] == b'f' => {
                let items = match [payload[11], payload[12]] {
                    [short @ ..64, _] => short.into(),
                    long => u16::from_be_bytes(long) & 0x3fff,
                };
                self.put(key, Value::String(items.to_string().into()), None);
                Frame::OK
            }
            // In a JSON document, an end marker, a version and a checksum follow the text.
            (b"RESTORE", [key, _, payload, ..]) => {
                let start = payload.windows(3).position(|it| it == b"{\"f").expect("a JSON object");
                let object = payload.slice(start..payload.len() - 11);
                self.0.remove_mut(key);
                self.apply(&["JSON.SET".into(), key.clone(), "$".into(), object]).0
            }
            (b"RPUSH", [key, elements @ ..]) => Frame::Integer(self.push(key, elements) as i64),
            (b"LPOP", [key]) => {
                let Some(element) = self.pop(key) else { return (Frame::Null, None) };
                Frame::Text(element)
            }
            (b"LPOP", [key, count]) => {
                let popped = (0..number(count)).map_while(|_| self.pop(key)).map(Frame::Text);
                match popped.collect::<Vec<_>>() {
                    popped if popped.is_empty() => return (Frame::Null, None),
                    popped => Frame::Array(popped),
                }
            }
            (b"BITOP", [_or, to, sources @ ..]) => {
                let mut result = Vec::new();
                for source in sources.iter().filter_map(|key| self.string(key)) {
                    result.resize(result.len().max(source.len()), 0);
                    result.iter_mut().zip(source).for_each(|(byte, other)| *byte |= other);
                }
                let len = result.len();
                if len > 0 {
                    self.put(to, Value::String(result.into()), None);
                } else if !self.0.remove_mut(to) {
                    return (Frame::Integer(0), None);
                }
                Frame::Integer(len as i64)
            }
            (b"BLPOP", [keys @ .., _]) => {
                let popped = keys.iter().find_map(|key| Some((key.clone(), self.pop(key)?)));
                let Some((key, element)) = popped else { return (Frame::Null, None) };
                let reply = Frame::Array(vec![Frame::Text(key.clone()), Frame::Text(element)]);
                return (reply, Some(vec!["LPOP".into(), key]));
            }
            (b"LMOVE" | b"BLMOVE", [from, to, ..]) => {
                let Some(element) = self.pop(from) else { return (Frame::Null, None) };
                self.push(to, std::slice::from_ref(&element));
                return (Frame::Text(element), Some([&["LMOVE".into()], &command[1..5]].concat()));
            }
            _ => panic!("the model lacks {}", shown_command(command)),
        };
        (reply, Some(command.to_vec()))
    }
}
