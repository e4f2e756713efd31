//! The operations that simulated clients perform, and their random choice.
//!
//! Each key has one type, given by its first letter, and most written values are unique. Clients
//! delete with UNLINK, so every DEL in the log is an expiry or an eviction.

use std::fmt;

use bytes::Bytes;

use super::Random;
use super::resp::{Words, shown_command, words};

/// Runs the commands in ARGV, each preceded by its length. ARGV[1] is the number of empty loop
/// iterations before each command.
const SCRIPT: &str = "local replies, at = {}, 2
while at <= #ARGV do
    for _ = 1, tonumber(ARGV[1]) do end
    local length = tonumber(ARGV[at])
    replies[#replies + 1] = redis.call(unpack(ARGV, at + 1, at + length))
    at = at + length + 1
end
return replies";

/// The loop iterations after which a script has outlasted its time slice.
const SLOW_ITERATIONS: usize = 35_000;

/// The size of the values with which a client fills the cache.
pub const FILLER_BYTES: usize = 16 << 10;

/// The names of the indexes, each with the first letters of its keys.
pub const INDEXES: [(&str, &[u8]); 2] = [("hashes", b"he"), ("documents", b"j")];

const DEFINITIONS: [&str; 2] = [
    "FT.CREATE hashes PREFIX 2 h e SCHEMA f0 TAG f1 TEXT",
    "FT.CREATE documents ON JSON PREFIX 1 j SCHEMA $.f0 AS f0 TAG $.f1 AS f1 TEXT",
];

/// Returns a query for the values of a field in all documents of an index.
pub fn query(index: &str, field: usize) -> String {
    format!("FT.SEARCH {index} {} RETURN 1 f{field} LIMIT 0 99", ["@f0:{v*}", "@f1:v*"][field])
}

/// Returns a transaction that creates the indexes after the commands `before`. They are then never
/// missing for another client.
pub fn define(before: &[&str]) -> Operation {
    let commands = before.iter().chain(&DEFINITIONS).map(|line| words(line)).collect();
    Operation::Transaction { commands, is_watching: false }
}

pub enum Operation {
    Command(Words),
    /// With `is_watching`, the client's previous operation was a [`Operation::Watch`].
    Transaction {
        commands: Vec<Words>,
        is_watching: bool,
    },
    Script {
        commands: Vec<Words>,
        declares_keys: bool,
        is_slow: bool,
    },
    Watch(Bytes),
    /// A command that changes no key, and must not fail.
    Administration(Words),
}

impl Operation {
    pub fn administration(line: &str) -> Operation {
        Operation::Administration(words(line))
    }

    /// Returns the commands for the model.
    pub fn commands(&self) -> &[Words] {
        match self {
            Operation::Command(command) => std::slice::from_ref(command),
            Operation::Transaction { commands, .. } | Operation::Script { commands, .. } => {
                commands
            }
            Operation::Watch(_) | Operation::Administration(_) => &[],
        }
    }

    /// Returns the commands to send.
    pub fn requests(&self) -> Vec<Words> {
        match self {
            Operation::Command(command) | Operation::Administration(command) => {
                vec![command.clone()]
            }
            Operation::Watch(key) => vec![vec!["WATCH".into(), key.clone()]],
            Operation::Transaction { commands, .. } => {
                [&[words("MULTI")], &commands[..], &[words("EXEC")]].concat()
            }
            Operation::Script { commands, declares_keys, is_slow } => {
                let text = |number: usize| Bytes::from(number.to_string());
                let keys = commands.iter().flat_map(|it| keys_of(it)).filter(|_| *declares_keys);
                let keys: Words = keys.cloned().collect();
                let mut request =
                    [vec!["EVAL".into(), SCRIPT.into(), text(keys.len())], keys].concat();
                request.push(text(if *is_slow { SLOW_ITERATIONS / commands.len() } else { 0 }));
                for command in commands {
                    request.push(text(command.len()));
                    request.extend_from_slice(command);
                }
                vec![request]
            }
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let commands = match self {
            Operation::Script { commands, declares_keys, is_slow } => {
                write!(f, "script (declares keys: {declares_keys}, slow: {is_slow}) ")?;
                commands.clone()
            }
            _ => self.requests(),
        };
        f.write_str(&commands.iter().map(|it| shown_command(it)).collect::<Vec<_>>().join("; "))
    }
}

/// Iterates over the keys of a workload's command. No other argument has their form.
pub fn keys_of(command: &[Bytes]) -> impl Iterator<Item = &Bytes> {
    command[1..].iter().filter(|word| word.get(1) == Some(&b':'))
}

/// The optional features that a workload uses.
#[derive(Clone, Copy, Debug)]
pub struct Features {
    pub expiry: bool,
    pub scripts: bool,
    pub transactions: bool,
    pub blocking: bool,
    pub flushes: bool,
    /// Commands that are interesting only if they are long.
    pub long_commands: bool,
    /// Queries, and hashes that expire.
    pub search: bool,
}

/// The generator of one client's operations.
pub struct Workload {
    random: Random,
    features: Features,
    /// The next unique number, from a range that only this client uses.
    unique: u64,
}

impl Workload {
    pub fn new(client: usize, features: Features, random: Random) -> Workload {
        Workload { random, features, unique: client as u64 * 100_000 }
    }

    fn unique(&mut self) -> u64 {
        self.unique += 1;
        self.unique
    }

    /// Returns one of a few keys of a type. Two of them share a slot.
    fn key(&mut self, letter: char) -> String {
        format!("{letter}:{}", self.random.pick(&["0", "1", "{tag}2", "{tag}3"]))
    }

    /// Returns a unique value, which is sometimes too long for a packed collection or an entry.
    pub fn value(&mut self) -> String {
        let padding = self.random.pick(&[0, 0, 0, 0, 0, 0, 100, 3000]);
        format!("v{}{}", self.unique(), ".".repeat(padding))
    }

    /// Returns a key of a type, and a value.
    fn pair(&mut self, letter: char) -> String {
        format!("{} {}", self.key(letter), self.value())
    }

    fn read(&mut self) -> String {
        match self.random.within(0..=9) {
            0..=2 => format!("GET {}", self.key('s')),
            3 | 4 => format!("MGET {} {} {}", self.key('s'), self.key('s'), self.key('n')),
            5 => format!("EXISTS {} {} {}", self.key('s'), self.key('l'), self.key('h')),
            6 => format!("STRLEN {}", self.key('s')),
            7 => format!("LRANGE {} 0 -1", self.key('l')),
            8 => format!("LLEN {}", self.key('l')),
            _ => match (self.key('h'), self.random.within(0..=4)) {
                (key, 4) => format!("BF.CARD f{}", &key[1..]),
                (key, 3) => format!("JSON.GET j{} $.f{}", &key[1..], self.unique % 3),
                (key, field) => format!("HGET {key} f{field}"),
            },
        }
    }

    fn write(&mut self) -> String {
        match self.random.within(0..=11) {
            0 | 1 if self.features.expiry => {
                format!("SET {} PX {}", self.pair('s'), self.random.within(1..=30))
            }
            0..=2 => format!("SET {}", self.pair('s')),
            3 => format!("MSET {} {}", self.pair('s'), self.pair('s')),
            4 => format!("APPEND {}", self.pair('s')),
            5 => format!("INCRBY {} {}", self.key('n'), self.unique()),
            6 => format!("UNLINK {} {}", self.key('s'), self.key('h')),
            7 => format!("RPUSH {}", self.pair('l')),
            8 => format!("LPOP {}", self.key('l')),
            9 => format!("LMOVE {} {} LEFT RIGHT", self.key('l'), self.key('l')),
            10 => format!("COPY s:0 s:{} REPLACE", self.random.pick(&["1", "{tag}2"])),
            _ => match (self.key('h'), self.random.within(0..=4), self.value()) {
                // The filter stays so empty that it has no false positives.
                (key, 4, value) => {
                    let item = format!("{value}{}", self.random.within(0..=1 << 30));
                    format!("BF.INSERT f{} CAPACITY 2000 ERROR 1e-9 ITEMS {item}", &key[1..])
                }
                (key, 3, value) => {
                    format!(r#"JSON.MERGE j{} $ {{"f{}":"{value}"}}"#, &key[1..], self.unique % 3)
                }
                (key, field, value) => format!("HSET {key} f{field} {value}"),
            },
        }
    }

    fn long_command(&mut self) -> String {
        match self.random.within(0..=3) {
            // These keys do not expire. KEYS hides an expired key before the log deletes it.
            0 | 1 => "KEYS [lhn]:*".to_owned(),
            2 => format!("LPOP {} 2", self.key('l')),
            // With its destination as a source, its reply shows whether it has written.
            _ => format!("BITOP OR {0} {0} {1} {2}", self.key('b'), self.key('s'), self.key('b')),
        }
    }

    fn search(&mut self) -> String {
        match self.random.within(0..=9) {
            0..=3 => {
                query(self.random.pick(&["hashes", "hashes", "documents"]), self.random.index(2))
            }
            4 if self.features.expiry => {
                format!("PEXPIRE {} {}", self.key('e'), self.random.within(1..=30))
            }
            5 => format!("UNLINK {} {}", self.key('e'), self.key('j')),
            6 => format!(
                r#"JSON.MERGE {} $ {{"f{}":"{}"}}"#,
                self.key('j'),
                self.random.index(2),
                self.value()
            ),
            _ => format!("HSET {} f{} {}", self.key('e'), self.random.index(4), self.value()),
        }
    }

    fn command(&mut self) -> Words {
        if self.features.search && self.random.percent(40) {
            return words(&self.search());
        }
        if self.features.long_commands && self.random.percent(15) {
            return words(&self.long_command());
        }
        words(&if self.random.percent(45) { self.read() } else { self.write() })
    }

    fn commands(&mut self) -> Vec<Words> {
        (0..self.random.within(1..=5)).map(|_| self.command()).collect()
    }

    /// Returns the next operation, or a WATCH and its transaction.
    pub fn next(&mut self) -> Vec<Operation> {
        let Features { expiry, scripts, transactions, blocking, flushes, search, .. } =
            self.features;
        let command = |line: String| Operation::Command(words(&line));
        vec![match self.random.within(0..=99) {
            0..=9 if transactions => {
                Operation::Transaction { commands: self.commands(), is_watching: false }
            }
            10..=15 if transactions => {
                let transaction =
                    Operation::Transaction { commands: self.commands(), is_watching: true };
                return vec![Operation::Watch(self.key('s').into()), transaction];
            }
            16..=29 if scripts => Operation::Script {
                commands: self.commands(),
                declares_keys: self.random.percent(60),
                is_slow: self.random.percent(15),
            },
            30..=33 if blocking => {
                command(format!("BLPOP {} {} 0.02", self.key('l'), self.key('l')))
            }
            34..=36 if blocking => {
                command(format!("BLMOVE {} {} LEFT RIGHT 0.02", self.key('l'), self.key('l')))
            }
            37..=39 if expiry => command(format!("PEXPIRETIME {}", self.key('s'))),
            40 if flushes && search => define(&["FLUSHDB ASYNC"]),
            44 | 45 if search => define(&["FT.DROPINDEX hashes", "FT.DROPINDEX documents"]),
            40 if flushes => command(format!("FLUSHDB {}", self.random.pick(&["SYNC", "ASYNC"]))),
            41..=43 => command("DBSIZE".to_owned()),
            _ => Operation::Command(self.command()),
        }]
    }

    /// Returns a slow script on a key of the client's own.
    pub fn slow_script(&mut self) -> Operation {
        let commands = vec![words(&format!("INCRBY n:own{} 1", self.unique / 100_000))];
        Operation::Script { commands, declares_keys: true, is_slow: true }
    }

    /// Returns a write of a large value to one of `keys` keys, directly or from a script.
    pub fn filler(&mut self, keys: usize) -> Operation {
        let value = format!("v{}{}", self.unique(), ".".repeat(FILLER_BYTES));
        let mut command = words(&format!("SET s:{}", self.random.within(1..=keys)));
        command.push(value.into());
        if self.features.expiry {
            command.extend(words("PX 1000000"));
        }
        match self.features.scripts && self.random.percent(10) {
            true => {
                Operation::Script { commands: vec![command], declares_keys: true, is_slow: false }
            }
            false => Operation::Command(command),
        }
    }
}
