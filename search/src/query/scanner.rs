//! Reads the tokens of a query.

use ringfort_resp::error::Error;

use crate::text::{unescaped, word_len};
use crate::words::{invalid, shown};

/// A position in a query's text. To look ahead, advance a copy.
#[derive(Clone, Copy)]
pub struct Scanner<'a> {
    text: &'a [u8],
    /// The offset of the next byte.
    pub at: usize,
}

impl<'a> Scanner<'a> {
    pub fn new(text: &'a [u8]) -> Scanner<'a> {
        Scanner { text, at: 0 }
    }

    /// Returns the unread text, including any white space at its start.
    pub fn rest(&self) -> &'a [u8] {
        &self.text[self.at..]
    }

    /// Takes `len` bytes. Panics if fewer are left.
    pub fn take(&mut self, len: usize) -> &'a [u8] {
        let taken = &self.rest()[..len];
        self.at += len;
        taken
    }

    /// Skips white space, and returns the next byte.
    pub fn peek(&mut self) -> Option<u8> {
        self.at = self.text.len() - self.rest().trim_ascii_start().len();
        self.rest().first().copied()
    }

    /// Takes `token` if it follows directly.
    pub fn accept_adjacent(&mut self, token: &str) -> bool {
        let is_there = self.rest().starts_with(token.as_bytes());
        if is_there {
            self.at += token.len();
        }
        is_there
    }

    /// Skips white space, and takes `token` if it follows.
    pub fn accept(&mut self, token: &str) -> bool {
        self.peek().is_some() && self.accept_adjacent(token)
    }

    /// Takes all of `tokens`, or none.
    pub fn accept_all(&mut self, tokens: &[&str]) -> bool {
        let mut ahead = *self;
        let are_there = tokens.iter().all(|token| ahead.accept(token));
        if are_there {
            self.at = ahead.at;
        }
        are_there
    }

    /// Takes the next word if it is `keyword`, in any case.
    pub fn accept_keyword(&mut self, keyword: &str) -> bool {
        self.peek();
        let len = word_len(self.rest());
        let is_there = self.rest()[..len].eq_ignore_ascii_case(keyword.as_bytes());
        if is_there {
            self.at += len;
        }
        is_there
    }

    /// Like [`Scanner::accept`], but a missing token is a syntax error.
    pub fn expect(&mut self, token: &str) -> Result<(), Error> {
        if self.accept(token) { Ok(()) } else { Err(self.syntax_error()) }
    }

    /// Takes the word that follows directly, and removes its escapes.
    pub fn word(&mut self) -> Result<Vec<u8>, Error> {
        match word_len(self.rest()) {
            0 => Err(self.syntax_error()),
            len => Ok(unescaped(self.take(len))),
        }
    }

    /// Whether a word with `*` at its start or end follows directly.
    pub fn is_at_affix(&self) -> bool {
        self.rest().get(word_len(self.rest())) == Some(&b'*')
    }

    /// Whether a number follows directly, and is not just the start of a longer word.
    pub fn is_at_number(&self) -> bool {
        self.number_len() >= word_len(self.rest()).max(1)
    }

    /// Returns the length of the number that follows directly, or 0.
    pub fn number_len(&self) -> usize {
        let text = self.rest();
        let digits =
            |at: usize| at + text[at..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        let signed = |at: usize| at + usize::from(matches!(text.get(at), Some(b'-' | b'+')));
        let start = signed(0);
        let mut end = digits(start);
        if text.get(end) == Some(&b'.') && digits(end + 1) > end + 1 {
            end = digits(end + 1);
        }
        if end > start
            && matches!(text.get(end), Some(b'e' | b'E'))
            && digits(signed(end + 1)) > signed(end + 1)
        {
            end = digits(signed(end + 1));
        }
        if end > start { end } else { 0 }
    }

    /// Returns the length of the text up to the first of `ends` that is not escaped.
    pub fn len_until(text: &[u8], ends: &[u8]) -> Option<usize> {
        let mut len = 0;
        while !ends.contains(text.get(len)?) {
            len += if text[len] == b'\\' { 2 } else { 1 };
        }
        Some(len)
    }

    /// Takes a text in quotes that follows directly, and returns it with its escapes.
    pub fn quoted(&mut self) -> Option<&'a [u8]> {
        let (quote, rest) = self.rest().split_first()?;
        if !b"\"'".contains(quote) {
            return None;
        }
        let len = Scanner::len_until(rest, &[*quote])?;
        Some(&self.take(len + 2)[1..len + 1])
    }

    /// Returns the error for `problem` at the current position.
    pub fn error(&self, problem: &str) -> Error {
        let rest = self.rest();
        let near = rest.strip_prefix(b"@").unwrap_or(rest);
        let near = &near[..word_len(near).max(1).min(near.len())];
        invalid(format!("{problem} at offset {} near {}", self.at, shown(near)))
    }

    /// Returns the general error, with the current offset and the word there.
    pub fn syntax_error(&self) -> Error {
        self.error("Syntax error")
    }
}
