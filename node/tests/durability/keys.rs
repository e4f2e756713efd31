//! The keys of a round, and the commands that append to them and read them.
//!
//! Even keys are lists, and odd keys are strings of fixed-width values. RPUSH and APPEND both reply
//! with the new length, which is the position of the write.
//!
//! With `long-command-threshold 0`, APPEND, GETRANGE and the *rewrites* are long commands, alone
//! and in transactions and scripts. A rewrite stores a key's value under the same name. If it is
//! not atomic, it drops or restores an appended value, which the checker finds.

use super::deployment::Topology;
use super::history::{Key, Value};
use crate::common::{Client, Random, Reply};

const KEYS: usize = 4;

/// The number of digits of a value.
const WIDTH: usize = 12;

const APPEND_TO_BOTH: &str =
    "return {redis.call('RPUSH',KEYS[1],ARGV[1]),redis.call('APPEND',KEYS[2],ARGV[1])}";

/// Like [`APPEND_TO_BOTH`], but computes for `ARGV[2]` microseconds between the two writes. The
/// script yields, so a fault can arrive when it has written only one key.
const APPEND_SLOWLY: &str = "
    local function now() local time = redis.call('TIME') return time[1] * 1e6 + time[2] end
    local length = redis.call('RPUSH', KEYS[1], ARGV[1])
    local deadline = now() + ARGV[2]
    while now() < deadline do for i = 1, 1000 do end end
    return {length, redis.call('APPEND', KEYS[2], ARGV[1])}";

/// The range of a slow script's running time. A script yields after one millisecond.
const SLOW_SCRIPT_US: [i64; 2] = [2_000, 20_000];

pub type Command = Vec<String>;

/// The commands of one operation. The last reply has its result.
pub struct Request {
    pub commands: Vec<Command>,
    pub intent: Intent,
}

pub enum Intent {
    Write {
        value: Value,
        keys: Vec<Key>,
    },
    Read(Key),
    /// A rewrite changes nothing and replies with the key's length, so it is checked as a read.
    Rewrite(Key),
}

#[derive(Clone, Copy)]
pub struct Keys {
    pub topology: Topology,
    pub round: u64,
}

impl Keys {
    fn name(self, key: Key) -> String {
        // In a cluster, a transaction's keys must share a slot. Elsewhere they span stripes.
        let tag = if self.topology == Topology::Cluster { ["{a}", "{b}"][key / 2] } else { "" };
        format!("{tag}{}:{key}", self.round)
    }

    fn command(self, name: &str, key: Key, arguments: &[&str]) -> Command {
        let key = self.name(key);
        [name, &key].iter().chain(arguments).map(|word| word.to_string()).collect()
    }

    /// Returns a plain write, a transaction or a script.
    pub fn write(self, value: Value, random: &mut Random) -> Request {
        let (text, key) = (format!("{value:0WIDTH$}"), random.below(KEYS));
        let append =
            |key| self.command(if is_list(key) { "RPUSH" } else { "APPEND" }, key, &[&text]);
        let pair = [key / 2 * 2, key / 2 * 2 + 1];
        let [list, string] = pair;
        let script = |source: &str, arguments: &[&str]| {
            let words = ["EVAL", source, "2", &self.name(list), &self.name(string)];
            vec![words.iter().chain(arguments).map(|word| word.to_string()).collect()]
        };
        let (commands, keys) = match random.below(8) {
            0 => (transaction(pair.map(append)), pair.to_vec()),
            1 => {
                let rewrite = self.rewrite_command(*random.pick(&pair));
                (transaction([append(list), rewrite, append(string)]), pair.to_vec())
            }
            2 => (script(APPEND_TO_BOTH, &[&text]), pair.to_vec()),
            3 => {
                let [shortest, longest] = SLOW_SCRIPT_US;
                let duration_us = random.between(shortest, longest).to_string();
                (script(APPEND_SLOWLY, &[&text, &duration_us]), pair.to_vec())
            }
            _ => (vec![append(key)], vec![key]),
        };
        Request { commands, intent: Intent::Write { value, keys } }
    }

    pub fn rewrite(self, random: &mut Random) -> Request {
        let key = random.below(KEYS);
        Request { commands: vec![self.rewrite_command(key)], intent: Intent::Rewrite(key) }
    }

    fn rewrite_command(self, key: Key) -> Command {
        let name = self.name(key);
        if is_list(key) {
            self.command("SORT", key, &["BY", "nosort", "STORE", &name])
        } else {
            ["BITOP", "OR", &name, &name].map(str::to_owned).to_vec()
        }
    }

    pub fn read(self, random: &mut Random) -> Request {
        let key = random.below(KEYS);
        let read = if is_list(key) {
            self.command("LLEN", key, &[])
        } else if random.one_in(2) {
            self.command("GETRANGE", key, &["0", "-1"])
        } else {
            self.command("GET", key, &[])
        };
        // A replica redirects in a cluster. Elsewhere it answers, so the read must ask for the role.
        let commands = if self.topology == Topology::Cluster && !random.one_in(4) {
            vec![read]
        } else {
            let last = is_list(key).then(|| self.command("LINDEX", key, &["-1"]));
            transaction([vec!["ROLE".to_owned()], read].into_iter().chain(last))
        };
        Request { commands, intent: Intent::Read(key) }
    }

    /// Returns the values of each key, or `None` after any error.
    pub fn fetch(self, client: &mut Client) -> Option<Vec<Vec<Value>>> {
        let fetch = |key| {
            let command = match is_list(key) {
                true => self.command("LRANGE", key, &["0", "-1"]),
                false => self.command("GET", key, &[]),
            };
            match client.try_call(&command).ok()? {
                Reply::Array(values) => Some(values.iter().map(|it| parse(&it.text())).collect()),
                Reply::Bulk(bytes) => Some(bytes.chunks(WIDTH).map(parse_bytes).collect()),
                Reply::NullBulk => Some(Vec::new()),
                _ => None,
            }
        };
        (0..KEYS).map(fetch).collect()
    }

    /// Deletes the keys, or returns `None` after any error.
    pub fn delete(self, client: &mut Client) -> Option<()> {
        (0..KEYS).try_for_each(|key| {
            let reply = client.try_call(&self.command("DEL", key, &[])).ok()?;
            (!reply.is_error()).then_some(())
        })
    }
}

fn is_list(key: Key) -> bool {
    key.is_multiple_of(2)
}

fn transaction(commands: impl IntoIterator<Item = Command>) -> Vec<Command> {
    let [multi, exec] = ["MULTI", "EXEC"].map(|name| vec![name.to_owned()]);
    [multi].into_iter().chain(commands).chain([exec]).collect()
}

fn parse(text: &str) -> Value {
    text.parse().unwrap_or_else(|_| panic!("invalid value {text:?}"))
}

fn parse_bytes(bytes: &[u8]) -> Value {
    parse(&String::from_utf8_lossy(bytes))
}

/// Returns the number of values in each of `keys`, from the successful reply to a write.
pub fn lengths(keys: &[Key], reply: &Reply) -> Vec<usize> {
    match (keys, reply) {
        ([key], _) => vec![length(*key, reply)],
        // A transaction can have a rewrite between its two writes.
        ([list, string], Reply::Array(replies)) if matches!(replies.len(), 2 | 3) => {
            assert!(!replies.iter().any(Reply::is_error), "the reply to a write is {reply}");
            vec![length(*list, &replies[0]), length(*string, &replies[replies.len() - 1])]
        }
        _ => panic!("the reply to a write is {reply}"),
    }
}

/// Returns the number of values in `key`, from a reply that states its length.
pub fn length(key: Key, reply: &Reply) -> usize {
    reply.integer() as usize / if is_list(key) { 1 } else { WIDTH }
}

/// Returns the number of values and the last one, from the successful reply to a read. Returns
/// `None` if a replica has answered.
pub fn observation(reply: &Reply) -> Option<(usize, Option<Value>)> {
    let replies = match reply {
        Reply::Array(replies) if replies[0].members()[0].text() != "master" => return None,
        Reply::Array(replies) => &replies[1..],
        plain => std::slice::from_ref(plain),
    };
    Some(match replies {
        [Reply::NullBulk] | [Reply::Integer(0), Reply::NullBulk] => (0, None),
        [Reply::Bulk(bytes)] => (bytes.len() / WIDTH, bytes.rchunks(WIDTH).next().map(parse_bytes)),
        [Reply::Integer(length)] => (*length as usize, None),
        [Reply::Integer(length), Reply::Bulk(last)] => (*length as usize, Some(parse_bytes(last))),
        _ => panic!("the reply to a read is {reply}"),
    })
}
