//! Tests of whole commands, without a server.

mod errors;
mod examples;
mod fleet;
mod joining;
mod limits;
mod model;
mod queue;
mod recorded;

use std::sync::Arc;

use ringfort_commands::testing::{TestKeyspace, words};
use ringfort_resp::error::Error;
use ringfort_resp::{Protocol, Reply, ReplyLimits, ReplyParser, Value};

use crate::budget::Budget;
use crate::catalog::{Catalog, Origin};
use crate::contents::{Change, Contents};
use crate::request::{Answer, Defaults, Request, describe};
use crate::source::Source;

const DEFAULTS: Defaults = Defaults { dialect: 2, timeout_ms: 0 };

/// A key space with the index `i`.
struct Fixture {
    keys: TestKeyspace,
    catalog: Catalog,
    contents: Arc<Contents>,
}

impl Fixture {
    fn new(definition: &str) -> Fixture {
        let keys = TestKeyspace::default();
        let mut catalog = Catalog::default();
        let command = words(&format!("FT.CREATE i {definition}"));
        catalog.change(&slices(&command), &Origin::Trusted).unwrap();
        let definition = Arc::clone(&catalog.find(b"i").unwrap().definition);
        let contents = Arc::new(Contents::new(definition, keys.keyspace.hasher.clone()));
        Fixture { keys, catalog, contents }
    }

    /// Runs a command whose first argument is its key, and returns that key's change.
    fn change<W: AsRef<[u8]>>(&mut self, command: &[W]) -> Change {
        let reply = self.keys.run_words(command);
        assert!(!reply.starts_with('-'), "{reply}");
        let key = command[1].as_ref();
        let database = &self.keys.keyspace.databases[0];
        let entry = database.get(&database.hasher().key(key));
        let source = entry.and_then(|entry| Source::of(entry, self.contents.definition.key_type));
        Change::new(key, source)
    }

    /// Runs such a command, and indexes its key.
    fn write<W: AsRef<[u8]>>(&mut self, command: &[W]) {
        let change = self.change(command);
        Arc::make_mut(&mut self.contents).apply(vec![change], 1);
    }

    fn with(mut self, lines: &[&str]) -> Fixture {
        lines.iter().for_each(|line| self.write(&words(line)));
        self
    }

    fn parse(&self, command: &[Vec<u8>]) -> Result<Request, Error> {
        Request::parse(&slices(command), &self.catalog, DEFAULTS, &mut unlimited())
    }

    fn try_run(&self, command: &[Vec<u8>], budget: &mut Budget) -> Result<Value, Error> {
        if command[0] == b"FT.EXPLAIN" {
            let mut out = Vec::new();
            let reply = &mut Reply::new(&mut out, Protocol::Resp2);
            describe::write(reply, &slices(command), &self.catalog, DEFAULTS, &|_| Ok(()))?;
            return Ok(parsed(&out));
        }
        self.parse(command)?
            .run(&self.contents, self.keys.now, Protocol::Resp2, budget)
            .map(complete)
    }

    /// Returns the reply with spaces between its members, and brackets around the inner arrays.
    fn run(&self, line: &str) -> String {
        match self.try_run(&words(line), &mut unlimited()) {
            Ok(reply) => reply.members().iter().map(shown).collect::<Vec<_>>().join(" "),
            Err(error) => format!("-{}", error.0),
        }
    }

    /// Checks lines of the form `command => reply`. An expected error may be the start of one.
    #[track_caller]
    fn check(&self, lines: &str) {
        let lines = lines.lines().map(str::trim).filter(|line| !line.is_empty());
        let differences = lines.filter_map(|line| {
            let (command, expected) = line.rsplit_once(" => ").expect("a reply");
            let found = self.run(command);
            let is_equal =
                found == expected || expected.starts_with('-') && found.starts_with(expected);
            (!is_equal).then(|| format!("{line}\n    got {found}\n"))
        });
        let differences: String = differences.collect();
        assert!(differences.is_empty(), "{differences}");
    }
}

fn slices(words: &[Vec<u8>]) -> Vec<&[u8]> {
    words.iter().map(Vec::as_slice).collect()
}

fn unlimited() -> Budget {
    Budget::new(|| 0)
}

fn parsed(mut reply: &[u8]) -> Value {
    ReplyParser::new(ReplyLimits::default()).next(&mut reply).unwrap().unwrap()
}

fn complete(answer: Answer) -> Value {
    let Answer::Complete(reply) = answer else { panic!("the reply has a cursor") };
    parsed(&reply)
}

fn shown(value: &Value) -> String {
    match value {
        Value::Integer(number) => number.to_string(),
        Value::Array(members) => {
            format!("[{}]", members.iter().map(shown).collect::<Vec<_>>().join(" "))
        }
        other => other.bytes().map_or("nil".into(), |it| String::from_utf8_lossy(it).into_owned()),
    }
}
