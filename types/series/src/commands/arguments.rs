//! The options of the commands that create or alter a series.
//!
//! Redis looks for each keyword among all arguments, so it also finds one after LABELS. Client
//! libraries rely on that, but a label named `retention` then deletes data. So among a client's labels,
//! only a keyword in upper case counts. A primary's commands are read as Redis reads them.

use ringfort_core::keyspace::keys::Keys;
use ringfort_core::propagation::doubts::Doubts;
use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::number::{parse_double, parse_integer};
use ringfort_resp::text::score;
use ringfort_store::Label;

use crate::options::{DuplicatePolicy, Options};

/// Each keyword, with the number of its values.
const KEYWORDS: [(&str, usize); 9] = [
    ("RETENTION", 1),
    ("CHUNK_SIZE", 1),
    ("ENCODING", 1),
    ("COMPRESSED", 0),
    ("UNCOMPRESSED", 0),
    ("DUPLICATE_POLICY", 1),
    ("ON_DUPLICATE", 1),
    ("IGNORE", 2),
    ("TIMESTAMP", 1),
];

pub struct Arguments<'a> {
    /// The arguments after those with fixed positions.
    words: Args<'a>,
    is_from_primary: bool,
}

impl<'a> Arguments<'a> {
    /// Takes the arguments from `first` on. As in Redis, unknown ones are ignored, unless they come
    /// from a later release that may have a meaning for them.
    #[inline]
    pub fn new(keys: &Keys, args: &Args<'a>, first: usize) -> Result<Arguments<'a>, Error> {
        let arguments =
            Arguments { words: args.from(first), is_from_primary: keys.caller.is_primary };
        if keys.doubts().contains(Doubts::LATER_SERVER) {
            arguments.check_known()?;
        }
        Ok(arguments)
    }

    /// Returns the words after `keyword`, which must be in upper case.
    #[inline]
    pub fn after(&self, keyword: &str) -> Option<Args<'a>> {
        let is_label =
            |at| !self.is_from_primary && self.labels_at().is_some_and(|labels| at > labels);
        let counts = |at: &usize| {
            let word = self.words.at(*at);
            word.eq_ignore_ascii_case(keyword.as_bytes())
                && (word == keyword.as_bytes() || !is_label(*at))
        };
        (0..self.words.len()).find(counts).map(|at| self.words.from(at + 1))
    }

    #[inline]
    pub fn policy(&self, keyword: &str) -> Result<Option<DuplicatePolicy>, Error> {
        let Some(rest) = self.after(keyword) else { return Ok(None) };
        let word = rest.get(0).ok_or(Error::syntax("ERR TSDB: Couldn't parse DUPLICATE_POLICY"))?;
        DuplicatePolicy::named(word)
            .map(Some)
            .ok_or(Error::syntax("ERR TSDB: Unknown DUPLICATE_POLICY"))
    }

    /// Returns the pairs after LABELS, if that is given.
    pub fn labels(&self) -> Result<Option<Vec<Label<'a>>>, Error> {
        let Some(at) = self.labels_at() else { return Ok(None) };
        let words = self.words.from(at + 1);
        let labels = Vec::from_iter(words.iter().step_by(2).zip(words.iter().skip(1).step_by(2)));
        let is_valid = |(name, value): &Label| {
            !name.is_empty() && !value.is_empty() && !value.iter().any(|byte| b"(),".contains(byte))
        };
        if !labels.iter().all(is_valid) {
            return Err(Error::syntax("ERR TSDB: Couldn't parse LABELS"));
        }
        Ok(Some(labels))
    }

    /// Returns `options` with the given ones changed.
    pub fn applied_to(&self, mut options: Options) -> Result<Options, Error> {
        if let Some(rest) = self.after("RETENTION") {
            let ms = integer(rest, 0).ok_or(Error::syntax("ERR TSDB: Couldn't parse RETENTION"))?;
            options.retention_ms =
                ms.try_into().map_err(|_| Error::syntax("TSDB: Couldn't parse RETENTION"))?;
        }
        if let Some(rest) = self.after("CHUNK_SIZE") {
            let bytes =
                integer(rest, 0).ok_or(Error::syntax("ERR TSDB: Couldn't parse CHUNK_SIZE"))?;
            if !Options::is_valid_chunk_size(bytes) {
                return Err(Error::syntax(
                    "ERR TSDB: CHUNK_SIZE value must be a multiple of 8 in the range [48 .. 1048576]",
                ));
            }
            options.chunk_bytes = bytes as u32;
        }
        options.is_compressed = self.is_compressed()?.unwrap_or(options.is_compressed);
        options.duplicate_policy = self.policy("DUPLICATE_POLICY")?.or(options.duplicate_policy);
        if let Some(rest) = self.after("IGNORE") {
            let limits = integer(rest, 0).zip(rest.get(1).and_then(parse_double));
            let (ms, difference) =
                limits.ok_or(Error::syntax("ERR TSDB: Couldn't parse IGNORE"))?;
            if ms < 0 || difference < 0.0 {
                return Err(Error::syntax("ERR TSDB: IGNORE arguments cannot be negative"));
            }
            options.ignored_ms = ms as u64;
            options.ignored_difference = difference;
        }
        Ok(options)
    }

    fn is_compressed(&self) -> Result<Option<bool>, Error> {
        if let Some(rest) = self.after("ENCODING") {
            let choice = rest.choice(0, &[("compressed", true), ("uncompressed", false)]);
            return choice.map(Some).ok_or(Error::syntax("ERR TSDB: unknown ENCODING parameter"));
        }
        Ok(self.after("COMPRESSED").map(|_| true).or(self.after("UNCOMPRESSED").map(|_| false)))
    }

    fn labels_at(&self) -> Option<usize> {
        (0..self.words.len()).find(|at| self.words.is(*at, "labels"))
    }

    #[cold]
    fn check_known(&self) -> CommandResult {
        let mut at = 0;
        while at < self.labels_at().unwrap_or(self.words.len()) {
            let word = self.words.at(at);
            let known =
                KEYWORDS.iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()));
            at += 1 + known.ok_or(Error::syntax("ERR unknown option of a later release"))?.1;
        }
        Ok(())
    }
}

fn integer(words: Args, at: usize) -> Option<i64> {
    words.get(at).and_then(parse_integer)
}

/// Returns the command `name` with every option, so that neither a replica's directives nor any label
/// can stand in for one. `options` must have a duplicate policy.
pub fn explicit<'a>(
    name: &str,
    key: &[u8],
    options: &Options,
    labels: Option<impl Iterator<Item = Label<'a>>>,
) -> OwnedArgs {
    let mut command = OwnedArgs::new([name.as_bytes(), key]);
    let mut push = |keyword: &str, value: &str| {
        command.push(keyword.as_bytes());
        command.push(value.as_bytes());
    };
    let mut digits = itoa::Buffer::new();
    push("RETENTION", digits.format(options.retention_ms));
    push("CHUNK_SIZE", digits.format(options.chunk_bytes));
    push("ENCODING", if options.is_compressed { "COMPRESSED" } else { "UNCOMPRESSED" });
    push("DUPLICATE_POLICY", options.duplicate_policy.expect("it has been resolved").name());
    push("IGNORE", digits.format(options.ignored_ms));
    command.push(&score::format(options.ignored_difference));
    if let Some(labels) = labels {
        command.push(b"LABELS");
        labels.flat_map(<[&[u8]; 2]>::from).for_each(|word| command.push(word));
    }
    command
}
