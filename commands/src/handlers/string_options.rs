//! Parses the options of SET and GETEX, including their expiry times.

use ringfort_resp::args::Args;
use ringfort_resp::error::Error;
use ringfort_resp::text::number::integer;
use ringfort_store::StringValue;
use xxhash_rust::xxh3::xxh3_64;

use crate::cost;

/// Which expiry option a command was given: EX, PX, EXAT or PXAT. It determines the unit, and
/// whether the time is relative or absolute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpiryFormat {
    /// The EX option: expire after this many seconds.
    InSeconds,
    /// The PX option: expire after this many milliseconds.
    InMilliseconds,
    /// The EXAT option: expire at a Unix time in seconds.
    AtSeconds,
    /// The PXAT option: expire at a Unix time in milliseconds.
    AtMilliseconds,
}

impl ExpiryFormat {
    pub fn of_word(word: &[u8]) -> Option<ExpiryFormat> {
        const WORDS: [(&[u8], ExpiryFormat); 4] = [
            (b"EX", ExpiryFormat::InSeconds),
            (b"PX", ExpiryFormat::InMilliseconds),
            (b"EXAT", ExpiryFormat::AtSeconds),
            (b"PXAT", ExpiryFormat::AtMilliseconds),
        ];
        WORDS.iter().find(|(known, _)| word.eq_ignore_ascii_case(known)).map(|(_, time)| *time)
    }
}

/// Parses an expiry argument and returns the Unix time in milliseconds. Fails if it is not an
/// integer, is not positive, or overflows an `i64`. `command` is the name for the error message.
pub fn deadline(text: &[u8], time: ExpiryFormat, now: i64, command: &str) -> Result<i64, Error> {
    let number = integer(text)?;
    let milliseconds = match time {
        ExpiryFormat::InSeconds | ExpiryFormat::AtSeconds => number.checked_mul(1000),
        ExpiryFormat::InMilliseconds | ExpiryFormat::AtMilliseconds => Some(number),
    };
    let since_epoch = match time {
        ExpiryFormat::InSeconds | ExpiryFormat::InMilliseconds => {
            milliseconds.and_then(|milliseconds| milliseconds.checked_add(now))
        }
        ExpiryFormat::AtSeconds | ExpiryFormat::AtMilliseconds => milliseconds,
    };
    match since_epoch {
        Some(at) if number > 0 => Ok(at),
        _ => Err(Error::invalid_expire(command)),
    }
}

/// An EX, PX, EXAT or PXAT option with its number still unparsed, because syntax errors take
/// precedence over an invalid number.
#[derive(Clone, Copy, Debug)]
pub struct TimeOption<'a> {
    time: ExpiryFormat,
    text: &'a [u8],
}

impl TimeOption<'_> {
    pub fn deadline(&self, now: i64, command: &str) -> Result<i64, Error> {
        deadline(self.text, self.time, now, command)
    }
}

/// Parses `word` as EX, PX, EXAT or PXAT, and takes its number from `words`. `earlier` is the
/// command's previous expiry option, if any: repeating it overrides it, and a different one is a
/// syntax error.
fn take_time<'a>(
    word: &[u8],
    words: &mut impl Iterator<Item = &'a [u8]>,
    earlier: Option<TimeOption>,
) -> Result<TimeOption<'a>, Error> {
    let time = ExpiryFormat::of_word(word).ok_or(Error::SYNTAX)?;
    if earlier.is_some_and(|earlier| earlier.time != time) {
        return Err(Error::SYNTAX);
    }
    let text = words.next().ok_or(Error::SYNTAX)?;
    Ok(TimeOption { time, text })
}

/// A condition of SET on the key's current value: IFEQ, IFNE, IFDEQ or IFDNE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    /// SET's IFEQ option: write only if the current value equals the operand.
    Equal,
    /// SET's IFNE option: write only if the current value does not equal the operand.
    NotEqual,
    /// SET's IFDEQ option: write only if the digest of the current value equals the operand.
    DigestEqual,
    /// SET's IFDNE option: write only if the digest of the current value does not equal the
    /// operand.
    DigestNotEqual,
}

impl Comparison {
    pub fn of_word(word: &[u8]) -> Option<Comparison> {
        const WORDS: [(&[u8], Comparison); 4] = [
            (b"IFEQ", Comparison::Equal),
            (b"IFNE", Comparison::NotEqual),
            (b"IFDEQ", Comparison::DigestEqual),
            (b"IFDNE", Comparison::DigestNotEqual),
        ];
        WORDS.iter().find(|(known, _)| word.eq_ignore_ascii_case(known)).map(|(_, found)| *found)
    }

    /// Whether SET's IFEQ, IFNE, IFDEQ or IFDNE condition holds for the key's `current` value and
    /// `operand`. A missing key (`None`) equals nothing. A digest of the wrong length is an error,
    /// but as in Redis only if the key exists.
    pub fn holds(self, current: Option<StringValue>, operand: &[u8]) -> Result<bool, Error> {
        use Comparison::*;
        let is_equal = match (current, self) {
            (None, _) => false,
            (Some(value), Equal | NotEqual) => value.with_bytes(|bytes| bytes == operand),
            (Some(_), _) if operand.len() != 16 => {
                return Err(Error::new("ERR must be exactly 16 hexadecimal characters"));
            }
            (Some(value), _) => operand.eq_ignore_ascii_case(digest_of(value)?.as_bytes()),
        };
        Ok(is_equal == matches!(self, Equal | DigestEqual))
    }
}

/// Returns a string's digest: its 64-bit XXH3 in hexadecimal.
pub fn digest_of(value: StringValue) -> Result<String, Error> {
    cost::check_bytes(value.len())?;
    Ok(format!("{:016x}", value.with_bytes(xxh3_64)))
}

#[derive(Debug, Default)]
pub struct SetOptions<'a> {
    /// SET's NX option: write only if the key does not exist.
    pub only_absent: bool,
    /// SET's XX option: write only if the key exists.
    pub only_present: bool,
    /// The IFEQ, IFNE, IFDEQ or IFDNE condition, with its operand.
    pub comparison: Option<(Comparison, &'a [u8])>,
    pub get: bool,
    pub keep_ttl: bool,
    pub time: Option<TimeOption<'a>>,
}

impl<'a> SetOptions<'a> {
    /// Parses the options of SET. `args` contains only the options, without the key and value.
    pub fn parse(args: &Args<'a>) -> Result<Self, Error> {
        let mut options = SetOptions::default();
        let mut words = args.iter();
        while let Some(word) = words.next() {
            let compares = options.comparison.is_some();
            if word.eq_ignore_ascii_case(b"NX") && !options.only_present && !compares {
                options.only_absent = true;
            } else if word.eq_ignore_ascii_case(b"XX") && !options.only_absent && !compares {
                options.only_present = true;
            } else if let Some(comparison) = Comparison::of_word(word)
                && options.comparison.is_none_or(|(earlier, _)| earlier == comparison)
                && !options.only_absent
                && !options.only_present
            {
                options.comparison = Some((comparison, words.next().ok_or(Error::SYNTAX)?));
            } else if word.eq_ignore_ascii_case(b"GET") {
                options.get = true;
            } else if word.eq_ignore_ascii_case(b"KEEPTTL") && options.time.is_none() {
                options.keep_ttl = true;
            } else if !options.keep_ttl {
                options.time = Some(take_time(word, &mut words, options.time)?);
            } else {
                return Err(Error::SYNTAX);
            }
        }
        Ok(options)
    }
}

#[derive(Debug, Default)]
pub struct GetexOptions<'a> {
    pub persist: bool,
    pub time: Option<TimeOption<'a>>,
}

impl<'a> GetexOptions<'a> {
    /// Parses the options of GETEX. `args` is the whole command.
    pub fn parse(args: &Args<'a>) -> Result<Self, Error> {
        let mut options = GetexOptions::default();
        let mut words = args.from(2).iter();
        while let Some(word) = words.next() {
            if word.eq_ignore_ascii_case(b"PERSIST") && options.time.is_none() {
                options.persist = true;
            } else if !options.persist {
                options.time = Some(take_time(word, &mut words, options.time)?);
            } else {
                return Err(Error::SYNTAX);
            }
        }
        Ok(options)
    }
}
