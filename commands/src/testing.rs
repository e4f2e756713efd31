//! A harness for command tests: runs lines of text as commands and renders the replies as text.
//!
//! Arguments are separated by spaces. An argument in double quotes can contain spaces and the
//! escapes `\xHH`, `\"` and `\\`. Replies are rendered as `OK`, `-ERR …`, `7`, `"bulk"`, `nil`,
//! `[1 2]` or `{"key" 1}`.

use std::fmt::Write;

use ringfort_core::keyspace::digest;
use ringfort_core::keyspace::guards::LockHolder;
use ringfort_core::keyspace::keys::{Caller, Keys};
use ringfort_core::keyspace::notify::EventClasses;
use ringfort_core::keyspace::view::Keyspace;
use ringfort_resp::args::OwnedArgs;
use ringfort_resp::error::Error;
use ringfort_resp::text::number::hex;
use ringfort_resp::{Protocol, Reply};
use ringfort_store::values::hash::HashView;
use ringfort_store::{EntryRef, Hasher};

use crate::handlers::context::Cx;
use crate::table::{Command, Handler};

pub const NOW: i64 = 1_700_000_000_000;

/// A fixture for command tests: a keyspace with four databases, the state of one client, and a
/// simulated clock.
pub struct TestKeyspace {
    pub keyspace: Keyspace,
    pub database: usize,
    pub now: i64,
    pub protocol: Protocol,
    pub caller: Caller,
}

impl Default for TestKeyspace {
    fn default() -> Self {
        crate::modules::register_types();
        let mut keyspace = Keyspace::new(Hasher::new([1, 2, 3, 4]), 4, 1);
        keyspace.propagated.enabled = true;
        TestKeyspace {
            keyspace,
            database: 0,
            now: NOW,
            protocol: Protocol::Resp2,
            caller: Caller::default(),
        }
    }
}

impl LockHolder for TestKeyspace {
    fn keyspace_mut(&mut self) -> &mut Keyspace {
        &mut self.keyspace
    }
}

impl TestKeyspace {
    /// Creates a test keyspace whose `notify-keyspace-events` setting is `letters`.
    pub fn with_events(letters: &str) -> Self {
        let mut test = TestKeyspace::default();
        test.keyspace.settings.notify = EventClasses::parse(letters).expect("classes");
        test
    }

    pub fn run(&mut self, line: &str) -> String {
        let words = words(line);
        self.run_words(&words)
    }

    pub fn run_words<W: AsRef<[u8]>>(&mut self, words: &[W]) -> String {
        let args = OwnedArgs::new(words.iter().map(AsRef::as_ref));
        self.run_args(&args)
    }

    pub fn run_args(&mut self, args: &OwnedArgs) -> String {
        reply_as_text(&self.run_for_bytes(args))
    }

    pub fn run_for_bytes(&mut self, args: &OwnedArgs) -> Vec<u8> {
        let words: Vec<_> = args.args().iter().collect();
        let words = &words;
        let mut out = Vec::new();
        let keys = Keys {
            keyspace: &mut self.keyspace,
            database: self.database,
            now: self.now,
            caller: self.caller,
            first: None,
        };
        let mut cx = Cx::new(keys, Reply::new(&mut out, self.protocol));
        let outcome = Command::of(args.args()).and_then(|command| match command.spec.handler {
            Handler::Keys(function) => cx.run(function, &command.args),
            other => Err(Error::text(format!("ERR {other:?} is not a data command"))),
        });
        // Tests cannot block, so reply as inside a transaction.
        if let Some(wait) = cx.wait {
            wait.timeout_reply.write(&mut cx.reply);
        }
        if let Err(error) = outcome {
            assert!(out.is_empty(), "{:?} replied before failing", words_as_text(words));
            Reply::new(&mut out, self.protocol).error(&error);
        }
        out
    }

    /// Runs each `(command line, expected reply)` pair in order, and asserts that the reply,
    /// rendered as text, is the expected one.
    #[track_caller]
    pub fn check(&mut self, lines: &[(&str, &str)]) {
        for (line, reply) in lines {
            assert_eq!(self.run(line), *reply, "{line}");
        }
    }

    /// Runs the command `line`, and asserts that it propagates exactly the command lines
    /// `propagated` to replicas.
    #[track_caller]
    pub fn check_propagated(&mut self, line: &str, propagated: &[&str]) {
        self.keyspace.propagated.clear();
        self.run(line);
        let found: Vec<String> =
            self.take_propagated().iter().map(|(_, words)| words_as_text(words)).collect();
        assert_eq!(found, propagated, "{line}");
    }

    /// Runs the command `line`, and asserts that it emits exactly the keyspace events `events`,
    /// each given as `event key`.
    #[track_caller]
    pub fn check_events(&mut self, line: &str, events: &[&str]) {
        self.keyspace.events.list.clear();
        self.run(line);
        let found: Vec<String> = std::mem::take(&mut self.keyspace.events.list)
            .iter()
            .map(|event| format!("{} {}", event.name, event.key.escape_ascii()))
            .collect();
        assert_eq!(found, events, "{line}");
    }

    /// Removes and returns the commands propagated so far, each as its database and arguments.
    pub fn take_propagated(&mut self) -> Vec<(usize, Vec<Vec<u8>>)> {
        let taken =
            self.keyspace.propagated.iter().map(|(db, command)| (db, propagate_words(command)));
        let taken = taken.collect();
        self.keyspace.propagated.clear();
        taken
    }

    /// Returns the entries of all databases, sorted, including expired ones.
    pub fn contents(&self) -> Vec<Content> {
        let mut contents = Vec::new();
        for (number, database) in self.keyspace.databases.iter().enumerate() {
            database.for_each(|entry| {
                contents.push(Content {
                    database: number,
                    key: entry.key().to_vec(),
                    value: value_as_bytes(&entry),
                    expire_at: entry.expire_at(),
                });
            });
        }
        contents.sort();
        contents
    }
}

/// Returns a comparable form of a value: a string's bytes or a collection's digest. For a hash, it
/// includes the field expiry times.
fn value_as_bytes(entry: &EntryRef) -> Vec<u8> {
    if let Some(hash) = HashView::whole(entry.value()) {
        let mut fields = Vec::new();
        hash.for_each(|name, found| {
            fields.push(format!("{:?} {:?}", name.to_vec(), found.expire_at));
        });
        fields.sort();
        let digest = hex(&digest::of_value(Some(*entry)));
        return format!("{digest} {fields:?}").into_bytes();
    }
    match entry.string() {
        Some(string) => string.to_vec(),
        None => digest::of_value(Some(*entry)).to_vec(),
    }
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Content {
    pub database: usize,
    pub key: Vec<u8>,
    pub value: Vec<u8>,
    pub expire_at: Option<i64>,
}

/// Splits a line into arguments, handling quotes and escapes.
pub fn words(line: &str) -> Vec<Vec<u8>> {
    let mut words = Vec::new();
    let mut bytes = line.bytes().peekable();
    while let Some(first) = bytes.next() {
        let mut word = Vec::new();
        match first {
            b' ' => continue,
            b'"' => loop {
                match bytes.next().expect("closing quote") {
                    b'"' => break,
                    b'\\' => match bytes.next().expect("escaped byte") {
                        b'x' => {
                            let digits =
                                [bytes.next(), bytes.next()].map(|digit| digit.expect("digit"));
                            let digits = std::str::from_utf8(&digits).expect("digits");
                            word.push(u8::from_str_radix(digits, 16).expect("hexadecimal"));
                        }
                        escaped => word.push(escaped),
                    },
                    byte => word.push(byte),
                }
            },
            _ => {
                word.push(first);
                while let Some(byte) = bytes.next_if(|byte| *byte != b' ') {
                    word.push(byte);
                }
            }
        }
        words.push(word);
    }
    words
}

pub fn words_as_text<W: AsRef<[u8]>>(words: &[W]) -> String {
    let words: Vec<String> =
        words.iter().map(|word| word.as_ref().escape_ascii().to_string()).collect();
    words.join(" ")
}

/// Parses a propagated command, a RESP array of bulk strings, into its arguments.
fn propagate_words(command: &[u8]) -> Vec<Vec<u8>> {
    let mut rest = command;
    let (_, count) = head(&mut rest);
    let words = (0..count.parse().expect("count")).map(|_: usize| {
        let (_, length) = head(&mut rest);
        bulk(&mut rest, length)
    });
    words.collect()
}

fn reply_as_text(reply: &[u8]) -> String {
    let mut rest = reply;
    let mut text = String::new();
    element(&mut rest, &mut text);
    assert!(rest.is_empty(), "more than one reply: {}", reply.escape_ascii());
    text
}

fn element(rest: &mut &[u8], text: &mut String) {
    let (kind, line) = head(rest);
    match kind {
        b'+' | b':' | b',' | b'(' => text.push_str(&line),
        b'-' => text.push_str(&format!("-{line}")),
        b'_' => text.push_str("nil"),
        b'#' => text.push_str(if line == "t" { "true" } else { "false" }),
        b'$' | b'*' if line == "-1" => text.push_str("nil"),
        b'$' | b'=' => {
            let bytes = bulk(rest, line);
            write!(text, "\"{}\"", bytes.escape_ascii()).expect("writing to a String cannot fail");
        }
        b'*' | b'~' | b'>' | b'%' => {
            let count: usize = line.parse().expect("count");
            let (open, close) = if kind == b'%' { ('{', '}') } else { ('[', ']') };
            text.push(open);
            for index in 0..if kind == b'%' { count * 2 } else { count } {
                if index > 0 {
                    text.push(' ');
                }
                element(rest, text);
            }
            text.push(close);
        }
        other => panic!("invalid RESP type byte: {}", other.escape_ascii()),
    }
}

/// Consumes one RESP line. Returns its type byte and the text after it.
fn head(rest: &mut &[u8]) -> (u8, String) {
    let end = memchr::memchr(b'\r', rest).expect("end of line");
    let line = &rest[..end];
    *rest = rest.get(end + 2..).expect("line feed");
    (line[0], String::from_utf8_lossy(&line[1..]).into_owned())
}

fn bulk(rest: &mut &[u8], length: String) -> Vec<u8> {
    let (bytes, behind) = rest.split_at(length.parse().expect("length"));
    *rest = behind.strip_prefix(b"\r\n").expect("end of bulk string");
    bytes.to_vec()
}
