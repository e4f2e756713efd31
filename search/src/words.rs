//! Reads the arguments of a command from left to right.

use ringfort_resp::error::{Error, ErrorKind};
use ringfort_resp::text::number::{parse_count, parse_double};

/// The arguments that have not been read yet. Keywords match in any case.
///
/// A method with an `option` parameter fails with a syntax error that names the option, if the
/// value is missing or invalid.
#[derive(Clone, Copy)]
pub struct Words<'a>(&'a [&'a [u8]]);

/// The most bytes of a client's word that an error message repeats.
const SHOWN_BYTES_MAX: usize = 128;

/// Returns the error for arguments that this node does not understand.
pub(crate) fn invalid(text: impl Into<String>) -> Error {
    Error::text(text).with_kind(ErrorKind::Syntax)
}

/// Returns the error for a feature of Redis or Valkey that this server lacks.
pub(crate) fn unsupported(feature: &str) -> Error {
    invalid(format!("ERR {feature} is not supported"))
}

/// Returns the syntax error for a word that is not an option of the command.
pub(crate) fn unknown_argument(word: &[u8]) -> Error {
    invalid(format!("Unknown argument `{}`", shown(word)))
}

/// Returns the syntax error for a value that `option` does not accept.
pub(crate) fn bad_value(option: &str) -> Error {
    invalid(format!("Bad arguments for {option}: Could not convert argument to expected type"))
}

/// Returns the start of a client's word, for an error message.
pub(crate) fn shown(word: &[u8]) -> String {
    String::from_utf8_lossy(&word[..word.len().min(SHOWN_BYTES_MAX)]).into_owned()
}

/// Whether `word` is `keyword`, ignoring ASCII case.
pub(crate) fn is(word: &[u8], keyword: &str) -> bool {
    word.eq_ignore_ascii_case(keyword.as_bytes())
}

/// Returns the value that `choices` pairs with `word`, ignoring case.
pub(crate) fn choice<T: Copy>(word: &[u8], choices: &[(&str, T)]) -> Option<T> {
    choices.iter().find(|(name, _)| is(word, name)).map(|(_, value)| *value)
}

impl<'a> Words<'a> {
    /// Starts at the first of `words`.
    pub fn new(words: &'a [&'a [u8]]) -> Words<'a> {
        Words(words)
    }

    /// Returns the remaining words without taking them.
    pub fn rest(self) -> &'a [&'a [u8]] {
        self.0
    }

    /// Whether all words have been taken.
    pub fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// Takes the next word, and returns it in upper case if it is short enough to be a keyword.
    pub fn keyword(&mut self) -> Option<String> {
        Some(shown(self.0.split_off_first()?).to_ascii_uppercase())
    }

    /// Takes the next word if it is `keyword`.
    pub fn accept(&mut self, keyword: &str) -> bool {
        self.0.first().is_some_and(|word| is(word, keyword)) && self.0.split_off_first().is_some()
    }

    /// Takes the value of `option`.
    pub fn bytes(&mut self, option: &str) -> Result<&'a [u8], Error> {
        self.0.split_off_first().copied().ok_or_else(|| {
            invalid(format!("Bad arguments for {option}: Expected an argument, but none provided"))
        })
    }

    /// Takes a value, which must be UTF-8.
    pub fn text(&mut self, option: &str) -> Result<&'a str, Error> {
        str::from_utf8(self.bytes(option)?).map_err(|_| bad_value(option))
    }

    /// Takes a non-negative integer.
    pub fn count(&mut self, option: &str) -> Result<usize, Error> {
        parse_count(self.bytes(option)?).ok_or_else(|| bad_value(option))
    }

    /// Takes a floating-point number.
    pub fn number(&mut self, option: &str) -> Result<f64, Error> {
        parse_double(self.bytes(option)?).ok_or_else(|| bad_value(option))
    }

    /// Takes one of the keywords in `choices`, and returns the value that is paired with it.
    pub fn choice<T: Copy>(&mut self, option: &str, choices: &[(&str, T)]) -> Result<T, Error> {
        choice(self.bytes(option)?, choices).ok_or_else(|| bad_value(option))
    }

    /// Takes a count and that many words.
    pub fn list(&mut self, option: &str) -> Result<Words<'a>, Error> {
        let count = self.count(option)?;
        let list = self.0.split_off(..count).map(Words);
        list.ok_or_else(|| {
            invalid(format!("Bad arguments for {option}: Expected {count} arguments"))
        })
    }

    /// Takes ASC or DESC, if one follows, and returns whether it is the latter.
    pub fn is_descending(&mut self) -> bool {
        !self.accept("ASC") && self.accept("DESC")
    }

    /// Takes `AS name`, if that follows.
    pub fn alias(&mut self) -> Result<Option<&'a str>, Error> {
        if self.accept("AS") { self.text("AS").map(Some) } else { Ok(None) }
    }

    /// Fails if any word is left.
    pub fn end(self) -> Result<(), Error> {
        self.0.first().map_or(Ok(()), |word| Err(unknown_argument(word)))
    }
}
