//! Reads values in parts, with ordinary commands such as HSCAN. This copies keys that are too large
//! for DUMP, and compares values whatever their encodings.
//!
//! Each key has a reader, which is an async function only so that it can be written as a sequence
//! of commands. [`read`] polls all readers in rounds, and sends one batch per round.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::task::{Context, Poll, Waker};

use ringfort_client::{error_text, text};
use ringfort_core::propagation::recreate;
use ringfort_net::clock;
use ringfort_resp::{RemoteError, Value};
use ringfort_store::extension::ExtensionValue;
use ringfort_store::rdb::{dump, value};
use ringfort_store::{Collection, LargeValue};

use super::quirks::{self, Quirks};
use super::{json, series, stream};
use crate::deployment::{Batch, Deployment};
use crate::error::Result;
use crate::replies::{Words, into_bytes, into_page, into_words};
use crate::server::{integer, is_unknown_command};

/// The approximate size of one round's replies, and the limits of one key's share.
const ROUND_BYTES: usize = 8 << 20;
const PART_BYTES_MIN: usize = 8 << 10;
const PART_BYTES_MAX: usize = 1 << 20;
const PART_ELEMENTS_MAX: usize = 4096;

/// The arguments of MEMORY USAGE. By default it samples only the first five nodes of a list. This
/// many nodes of the default size exceed the limit for DUMP, so an estimate below that is exact.
pub const SIZE_SAMPLES: [&[u8]; 2] = [b"SAMPLES", b"1024"];

/// Shorter strings are read without asking for their size first.
const SHORT_BYTES: usize = 16 << 10;

/// The first byte of the payload of a module's value.
pub const MODULE_TYPE_BYTE: u8 = 7;

pub enum Part {
    /// The start of a value, with the name of its type, or `none`. It is repeated if the type
    /// changes while the value is read.
    Begin(String),
    /// The next bytes of a string.
    Bytes(Vec<u8>),
    /// The arguments of a command that adds elements, each of which takes `width` of them.
    Elements { verb: &'static str, width: usize, words: Words },
    /// A command that is part of the value. Only its first `compared` words are the same on
    /// servers with equal values.
    Command { words: Words, compared: usize },
    /// The expiry time of a hash field, in Unix milliseconds. It is not exact if the server has
    /// reported only the time that is left.
    FieldExpiry { field: Vec<u8>, at: i64, is_exact: bool },
    /// The DUMP payload of a type that only a module can read.
    Payload(Vec<u8>),
    /// The other end of a rule of the time series, which can change with it without an event.
    Link(Vec<u8>),
    /// The stream has IDs of idempotent messages, which no command but DUMP can read.
    UnreadableIds,
    /// The end of a value, with its expiry time in Unix milliseconds.
    End(Option<i64>),
    /// The value cannot be read, for this reason.
    Failed(String),
}

impl Part {
    /// Returns the approximate size of the data.
    pub fn bytes(&self) -> usize {
        match self {
            Part::Bytes(bytes) | Part::Payload(bytes) => bytes.len(),
            Part::Elements { words, .. } | Part::Command { words, .. } => {
                words.iter().map(Vec::len).sum()
            }
            Part::FieldExpiry { field, .. } => field.len(),
            Part::Begin(_)
            | Part::Link(_)
            | Part::UnreadableIds
            | Part::End(_)
            | Part::Failed(_) => 0,
        }
    }
}

pub fn payload_of_extension(extension: Box<dyn ExtensionValue>) -> Vec<u8> {
    let collection = Collection::Large(LargeValue::Extension(extension));
    let mut body = vec![MODULE_TYPE_BYTE];
    value::write(&mut body, &collection.get(), recreate::FORMAT);
    dump::sealed(body, recreate::FORMAT.version)
}

/// The command that reads a key's expiry time.
#[derive(Clone, Copy, Default)]
pub enum ExpiryCommand {
    #[default]
    Absolute,
    /// For servers before Redis 7. The result is converted with the local clock.
    Relative,
}

impl ExpiryCommand {
    pub fn name(self) -> &'static str {
        match self {
            ExpiryCommand::Absolute => "PEXPIRETIME",
            ExpiryCommand::Relative => "PTTL",
        }
    }

    /// Returns the expiry time, if any, or `None` if the key does not exist.
    pub fn parse(self, reply: i64) -> Option<Option<i64>> {
        match (reply, self) {
            (-1, _) => Some(None),
            (..0, _) => None,
            (at, ExpiryCommand::Absolute) => Some(Some(at)),
            (left, ExpiryCommand::Relative) => {
                Some(Some(left.saturating_add(clock::wall_clock_ms())))
            }
        }
    }
}

/// A reply, with the expiry time of its key.
pub type Expiring = (Vec<u8>, Option<i64>);

/// Returns each key's reply to `verb` and its expiry time, or `None` if either is missing.
pub fn read_with_expiry(
    deployment: &mut Deployment,
    expiry: ExpiryCommand,
    database: u32,
    keys: &[Vec<u8>],
    (verb, arguments): (&[u8], &[&[u8]]),
) -> Result<Vec<Option<Expiring>>> {
    let mut batch = Batch::new(database);
    let mut words = [&[verb, b""], arguments].concat();
    for key in keys {
        words[1] = key;
        batch.push(key, &words);
        batch.push(key, &[expiry.name().as_bytes(), key]);
    }
    let mut replies = deployment.run(batch)?.into_iter();
    let value = |_| match (replies.next()?, replies.next()?) {
        (Value::Bulk(bytes), Value::Integer(time)) => Some((bytes, expiry.parse(time)?)),
        _ => None,
    };
    Ok(keys.iter().map(value).collect())
}

/// Returns the value of each key that is a short string, but not an empty one, nor one that the
/// target would misread.
pub fn read_short_strings(
    deployment: &mut Deployment,
    quirks: &Quirks,
    database: u32,
    keys: &[Vec<u8>],
) -> Result<Vec<Option<Expiring>>> {
    let last = (SHORT_BYTES - 1).to_string();
    let command: (&[u8], &[&[u8]]) = (b"GETRANGE", &[b"0", last.as_bytes()]);
    let mut values = read_with_expiry(deployment, quirks.expiry, database, keys, command)?;
    for value in &mut values {
        // A key that does not exist has an empty range too.
        value.take_if(|(bytes, _)| !(1..SHORT_BYTES).contains(&bytes.len()));
        value.take_if(|(bytes, _)| quirks.check_string(bytes).is_err());
    }
    Ok(values)
}

/// Reads `keys`, and passes each round's parts to `consume`, with the indices of their keys.
pub fn read(
    deployment: &mut Deployment,
    quirks: &Quirks,
    database: u32,
    keys: &[Vec<u8>],
    consume: &mut dyn FnMut(Vec<(usize, Part)>) -> Result<()>,
) -> Result<()> {
    let readers: Vec<KeyReader> = keys.iter().map(|key| KeyReader::new(key, quirks)).collect();
    let mut running: Vec<_> =
        readers.iter().map(|reader| Box::pin(reader.read())).enumerate().collect();
    while !running.is_empty() {
        let part_bytes = (ROUND_BYTES / running.len()).clamp(PART_BYTES_MIN, PART_BYTES_MAX);
        let (mut batch, mut parts) = (Batch::new(database), Vec::new());
        let mut request_counts = Vec::new();
        running.retain_mut(|(at, future)| {
            let reader = &readers[*at];
            reader.part_bytes.set(part_bytes);
            let is_waiting =
                future.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending();
            parts.extend(reader.parts.take().into_iter().map(|part| (*at, part)));
            if is_waiting {
                let requests = reader.requests.take();
                request_counts.push(requests.len());
                for words in requests {
                    batch.push(reader.key, &words.iter().map(Vec::as_slice).collect::<Vec<_>>());
                }
            }
            is_waiting
        });
        consume(parts)?;
        let mut replies = deployment.run(batch)?.into_iter();
        for ((at, _), count) in running.iter().zip(request_counts) {
            readers[*at].replies.set(Some(replies.by_ref().take(count).collect()));
        }
    }
    Ok(())
}

/// The mailbox between one key's reader and [`read`].
pub struct KeyReader<'a> {
    pub key: &'a [u8],
    quirks: &'a Quirks,
    part_bytes: Cell<usize>,
    /// The size of an element in the last part.
    element_bytes: Cell<usize>,
    /// Whether any element has been read.
    has_elements: Cell<bool>,
    requests: Cell<Vec<Words>>,
    replies: Cell<Option<Vec<Value>>>,
    parts: RefCell<Vec<Part>>,
}

/// An error reply to a reader's command, or another reason why its value cannot be copied.
pub type Refusal = Vec<u8>;

impl<'a> KeyReader<'a> {
    fn new(key: &'a [u8], quirks: &'a Quirks) -> Self {
        KeyReader {
            key,
            quirks,
            part_bytes: Cell::new(0),
            element_bytes: Cell::new(0),
            has_elements: Cell::new(false),
            requests: Cell::default(),
            replies: Cell::new(None),
            parts: RefCell::default(),
        }
    }

    /// Returns the words of a command with the key between `verb` and `arguments`.
    pub fn words(&self, verb: &str, arguments: &[&[u8]]) -> Words {
        let words = verb.split(' ').map(str::as_bytes).chain([self.key]);
        words.chain(arguments.iter().copied()).map(<[u8]>::to_vec).collect()
    }

    pub async fn ask(&self, verb: &str, arguments: &[&[u8]]) -> Result<Value, Refusal> {
        Ok(self.ask_all(vec![self.words(verb, arguments)]).await?.remove(0))
    }

    /// Sends `verb` once for each of `elements`, all in one round.
    pub async fn ask_about_each(
        &self,
        verb: &str,
        elements: &[Vec<u8>],
    ) -> Result<Vec<Value>, Refusal> {
        self.ask_all(elements.iter().map(|element| self.words(verb, &[element])).collect()).await
    }

    async fn ask_all(&self, requests: Vec<Words>) -> Result<Vec<Value>, Refusal> {
        self.requests.set(requests);
        let replies = poll_fn(|_| self.replies.take().map_or(Poll::Pending, Poll::Ready)).await;
        let checked = replies.into_iter().map(|reply| match reply {
            Value::Error(error) => Err(error),
            reply => Ok(reply),
        });
        checked.collect()
    }

    pub fn emit(&self, part: Part) {
        self.parts.borrow_mut().push(part);
    }

    /// Returns how many elements to ask for. The first part is short, as their size is unknown.
    pub fn part_elements(&self) -> usize {
        let elements = self.part_bytes.get().checked_div(self.element_bytes.get());
        elements.unwrap_or(16).clamp(1, PART_ELEMENTS_MAX)
    }

    pub fn note_size(&self, words: &[Vec<u8>], elements: usize) {
        if let Some(bytes) =
            words.iter().map(|word| word.len() + 16).sum::<usize>().checked_div(elements)
        {
            self.element_bytes.set(bytes);
        }
    }

    async fn read(&self) {
        const ATTEMPTS_MAX: usize = 3;
        for attempt in 1..=ATTEMPTS_MAX {
            let Err(error) = self.read_once().await else { return };
            // The key may have been deleted or replaced since its type was read.
            if attempt == ATTEMPTS_MAX || RemoteError::of(&error).is_denial() {
                return self.emit(Part::Failed(error_text(&error)));
            }
        }
    }

    async fn read_once(&self) -> Result<(), Refusal> {
        let type_name = text(&self.ask("TYPE", &[]).await?).into_owned();
        self.emit(Part::Begin(type_name.clone()));
        match type_name.as_str() {
            "none" => return Ok(()),
            "string" => self.read_string().await?,
            "list" => self.read_list().await?,
            "set" => self.scan("SSCAN").await?,
            "zset" => self.scan("ZSCAN").await?,
            "hash" => self.scan("HSCAN").await?,
            "stream" => stream::read(self).await?,
            json::TYPE_NAME => json::read(self).await?,
            series::TYPE_NAME => series::read(self).await?,
            _ => {
                if let Value::Bulk(payload) = self.ask("DUMP", &[]).await? {
                    self.emit(Part::Payload(payload));
                }
            }
        }
        // Redis keeps a hash whose fields have all expired until its next expiry cycle.
        if type_name == "hash" && !self.has_elements.take() {
            self.emit(Part::Begin("none".to_owned()));
            return Ok(());
        }
        let expiry = self.quirks.expiry;
        let expire_at = expiry.parse(integer(&self.ask(expiry.name(), &[]).await?).unwrap_or(-2));
        self.emit(expire_at.map_or(Part::Begin("none".to_owned()), Part::End));
        Ok(())
    }

    async fn range(&self, verb: &str, start: usize, count: usize) -> Result<Value, Refusal> {
        self.ask(verb, &[start.to_string().as_bytes(), (start + count - 1).to_string().as_bytes()])
            .await
    }

    async fn read_string(&self) -> Result<(), Refusal> {
        let mut start = 0;
        loop {
            let wanted = self.part_bytes.get();
            let bytes = into_bytes(self.range("GETRANGE", start, wanted).await?);
            if start == 0 {
                self.quirks.check_string(&bytes)?;
            }
            let received = bytes.len();
            self.emit(Part::Bytes(bytes));
            if received < wanted {
                return Ok(());
            }
            start += received;
        }
    }

    async fn read_list(&self) -> Result<(), Refusal> {
        let mut start = 0;
        let mut average_bytes = 0;
        loop {
            let wanted = self.part_elements();
            let words = into_words(self.range("LRANGE", start, wanted).await?);
            let received = words.len();
            self.emit_elements("RPUSH", 1, words);
            if received < wanted {
                return Ok(());
            }
            if start == 0 {
                average_bytes = self.average_list_element_bytes().await?;
            }
            // Unlike the elements of a scan, those read so far are no random sample of the rest.
            self.element_bytes.set(self.element_bytes.get().max(average_bytes));
            start += received;
        }
    }

    /// Returns 0 if the server refuses MEMORY USAGE.
    async fn average_list_element_bytes(&self) -> Result<usize, Refusal> {
        let Ok(Value::Integer(bytes)) = self.ask("MEMORY USAGE", &SIZE_SAMPLES).await else {
            return Ok(0);
        };
        let length = integer(&self.ask("LLEN", &[]).await?).unwrap_or(0);
        Ok(usize::try_from(bytes / length.max(1)).unwrap_or(0))
    }

    async fn scan(&self, verb: &str) -> Result<(), Refusal> {
        let (mut cursor, mut has_field_times) = (b"0".to_vec(), true);
        loop {
            let count = self.part_elements().to_string();
            let mut words;
            (cursor, words) =
                into_page(self.ask(verb, &[&cursor, b"COUNT", count.as_bytes()]).await?);
            match verb {
                "SSCAN" => {
                    self.quirks.check_members(self, &words).await?;
                    self.emit_elements("SADD", 1, words);
                }
                "ZSCAN" => {
                    words.chunks_exact_mut(2).for_each(|pair| pair.swap(0, 1));
                    self.quirks.check_scored_members(self, &words).await?;
                    self.quirks.convert_scores(self, &mut words).await?;
                    self.emit_elements("ZADD", 2, words);
                }
                _ => {
                    let fields: Words = words.iter().step_by(2).cloned().collect();
                    self.emit_elements("HSET", 2, words);
                    if self.quirks.needs_field_ttl {
                        quirks::read_field_ttls(self, &fields).await?;
                    } else if has_field_times && !fields.is_empty() {
                        has_field_times = self.read_field_times(&fields).await?;
                    }
                }
            }
            if cursor == b"0" {
                return Ok(());
            }
        }
    }

    /// Returns `false` if the server has no field TTLs.
    async fn read_field_times(&self, fields: &[Vec<u8>]) -> Result<bool, Refusal> {
        let count = fields.len().to_string();
        let arguments =
            [&b"FIELDS"[..], count.as_bytes()].into_iter().chain(fields.iter().map(Vec::as_slice));
        let times = match self.ask("HPEXPIRETIME", &arguments.collect::<Vec<_>>()).await {
            Err(error) if is_unknown_command(&error) => return Ok(false),
            times => times?,
        };
        for (field, time) in fields.iter().zip(times.members()) {
            match integer(time) {
                Some(-1) => {}
                // The field has expired or been deleted since it was read.
                Some(..0) | None => self.command("HDEL", &[field]),
                Some(at) => {
                    self.emit(Part::FieldExpiry { field: field.clone(), at, is_exact: true })
                }
            }
        }
        Ok(true)
    }

    pub fn command(&self, verb: &str, arguments: &[&[u8]]) {
        self.emit(Part::Command { words: self.words(verb, arguments), compared: usize::MAX });
    }

    fn emit_elements(&self, verb: &'static str, width: usize, words: Words) {
        self.note_size(&words, words.len() / width);
        if !words.is_empty() {
            self.has_elements.set(true);
            self.emit(Part::Elements { verb, width, words });
        }
    }
}
