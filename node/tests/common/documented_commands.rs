//! Generates random commands from the argument specifications in COMMAND DOCS, so that a test covers
//! new commands too.

use super::{Client, Random, Reply};

/// The commands that are never generated, because they stop the node, close the
/// connection, change the role, or block indefinitely.
const NOT_TRIED: &[&str] = &[
    "shutdown",
    "debug",
    "quit",
    "monitor",
    "psync",
    "sync",
    "replicaof",
    "slaveof",
    "failover",
    "auth",
    "hello",
    "wait",
    "waitaof",
    "client|kill",
    "client|pause",
    "client|reply",
    "client|unblock",
    "config|set",
    "config|rewrite",
    "cluster|reset",
    "cluster|forget",
    "cluster|replicate",
    "cluster|failover",
    "cluster|delslots",
    "cluster|delslotsrange",
    "cluster|flushslots",
    "cluster|meet",
    "cluster|set-config-epoch",
    "cluster|bumpepoch",
    "subscribe",
    "psubscribe",
    "ssubscribe",
    "save",
    "bgsave",
    "replconf",
    "script|debug",
    "client|no-evict",
    "migrate",
];

/// A command's name and its argument specifications from COMMAND DOCS.
pub struct Known {
    words: Vec<String>,
    arguments: Vec<Reply>,
}

/// The values from which arguments are picked.
#[derive(Clone, Copy)]
pub struct Values<'a> {
    pub keys: &'a [&'a str],
    pub integers: &'a [&'a str],
    pub texts: &'a [&'a str],
}

/// Texts that are valid as members, IDs, paths or bounds of ranges.
pub const SHORT_TEXTS: &[&str] = &["a", "1", "0-1", "$", "-", "+", "(1", "[a"];

pub fn known_commands(client: &mut Client) -> Vec<Known> {
    let mut known = Vec::new();
    for (name, docs) in client.run("COMMAND DOCS").pairs() {
        add(&mut known, &name.text(), &docs);
    }
    assert!(known.len() > 200, "COMMAND DOCS has {} commands", known.len());
    known
}

fn add(known: &mut Vec<Known>, name: &str, docs: &Reply) {
    let field = |wanted: &str| {
        docs.pairs().into_iter().find(|(key, _)| key.text() == wanted).map(|(_, value)| value)
    };
    let subcommands = field("subcommands").map(|all| all.pairs()).unwrap_or_default();
    subcommands.iter().for_each(|(name, docs)| add(known, &name.text(), docs));
    if subcommands.is_empty() && !NOT_TRIED.contains(&name) {
        let arguments = field("arguments").map(|all| all.members().to_vec()).unwrap_or_default();
        known.push(Known { words: name.split('|').map(str::to_owned).collect(), arguments });
    }
}

/// Appends random values for `argument`, a specification from COMMAND DOCS, to the command `words`.
/// `keys` carries the count from a `numkeys` argument to the next key argument.
fn write(
    random: &mut Random,
    argument: &Reply,
    values: Values,
    keys: &mut usize,
    words: &mut Vec<String>,
) {
    let pairs = argument.pairs();
    let field = |wanted: &str| {
        pairs.iter().find(|(key, _)| key.text() == wanted).map(|(_, value)| value.clone())
    };
    let flags = field("flags").map(|flags| flags.texts()).unwrap_or_default();
    let has = |flag: &str| flags.iter().any(|it| it == flag);
    if has("optional") && random.one_in(2) {
        return;
    }
    let (name, kind) = (field("name").unwrap().text(), field("type").unwrap().text());
    if let Some(token) = field("token") {
        words.push(token.text());
    }
    let mut times = if has("multiple") { 1 + random.below(3) } else { 1 };
    if kind == "key" && *keys > 0 {
        times = std::mem::take(keys);
    }
    for _ in 0..times {
        let children = || field("arguments").unwrap().members().to_vec();
        match &*kind {
            "key" => words.push((*random.pick(values.keys)).into()),
            "integer" if name == "numkeys" => {
                *keys = 1 + random.below(2);
                words.push(keys.to_string());
            }
            // XREAD would block forever with 0.
            "integer" if name == "milliseconds" => words.push("1".into()),
            "integer" => words.push((*random.pick(values.integers)).into()),
            "double" => words.push("0.01".into()),
            "unix-time" => words.push("4000000000".into()),
            "pattern" => words.push("*".into()),
            "pure-token" => {}
            "oneof" => {
                let one = random.pick(&children()).clone();
                write(random, &one, values, keys, words);
            }
            "block" => {
                children().iter().for_each(|child| write(random, child, values, keys, words))
            }
            _ => words.push((*random.pick(values.texts)).into()),
        }
    }
}

impl Known {
    /// Returns the name as COMMAND INFO takes it.
    pub fn name(&self) -> String {
        self.words.join("|")
    }

    pub fn generate(&self, random: &mut Random, values: Values) -> Vec<String> {
        let mut words = self.words.clone();
        let mut keys = 0;
        for argument in &self.arguments {
            write(random, argument, values, &mut keys, &mut words);
        }
        words
    }
}
