//! A backtracking matcher for Lua patterns, with limits on time and depth.
//!
//! Backtrack points are kept in a vector instead of in recursive calls, so stack use does not grow
//! with the subject or the pattern. The matcher calls the state's [periodic
//! hook](crate::lua::PeriodicHook), which can abort a match that backtracks for too long.
//!
//! Source: the Lua 5.1 reference manual, section 5.4.1, and the behaviour of Lua 5.1.5 where the
//! manual is silent.

use std::ops::Range;

use memchr::memchr;

use crate::lua::{LuaError, Stack};

const CAPTURES_MAX: usize = 32;

/// The maximum number of backtrack points in one Lua pattern match. No reasonable pattern needs
/// this many.
const CHOICES_MAX: usize = 1 << 15;

const STEPS_PER_HOOK: usize = 10_000;

/// The subject string, pattern and Lua stack of a Lua pattern match. The pattern contains no NUL
/// bytes.
#[derive(Clone, Copy)]
pub struct MatchInput<'a> {
    pub subject: &'a [u8],
    pub pattern: &'a [u8],
    /// The Lua stack, through which a long pattern match calls the periodic hook that can suspend
    /// or abort the script.
    pub stack: &'a Stack<'a>,
}

/// The value of a capture in a Lua pattern match.
#[derive(Debug, PartialEq, Eq)]
pub enum Captured {
    Part(Range<usize>),
    /// The zero-based offset recorded by a position capture, `()`.
    Position(usize),
}

#[derive(Clone, Copy)]
struct Capture {
    start: usize,
    end: CaptureEnd,
}

#[derive(Clone, Copy)]
enum CaptureEnd {
    Open,
    /// A position capture, `()`, in a Lua pattern.
    Position,
    At(usize),
}

/// A backtrack point: the action to take if the rest of the pattern fails to match. `next` is the
/// offset of that rest in the pattern.
enum BacktrackPoint {
    /// When a pattern match backtracks, shorten by one byte the greedy repetition that ends at
    /// subject offset `at`. It must not end before offset `least`. `next` is the pattern offset
    /// that follows it.
    Less {
        least: usize,
        at: usize,
        next: usize,
    },
    /// When a pattern match backtracks, extend by one byte the lazy repetition that ends at subject
    /// offset `at`. `item` and `next` are the pattern offsets of the repeated item and of what
    /// follows it.
    More {
        item: usize,
        at: usize,
        next: usize,
    },
    /// When a pattern match backtracks, discard the most recently opened capture.
    Unopen,
    Unclose(usize),
}

/// The state of a pattern match. Holds the captures after the match succeeds.
#[derive(Default)]
pub struct Matcher {
    captures: Vec<Capture>,
    choices: Vec<BacktrackPoint>,
    /// Pattern matching steps since the last call of the periodic hook that can suspend or abort
    /// the script.
    steps: usize,
}

impl Matcher {
    /// Returns the range of the first Lua pattern match in the subject that starts at or after
    /// offset `from`, and records its captures. If `is_anchored`, the match must start exactly at
    /// `from`.
    pub fn find(
        &mut self,
        texts: MatchInput,
        from: usize,
        is_anchored: bool,
    ) -> Result<Option<Range<usize>>, LuaError> {
        let first = if is_anchored { None } else { first_byte(texts.pattern) };
        let last = if is_anchored { from } else { texts.subject.len() };
        let mut start = from;
        while start <= last {
            if let Some(first) = first {
                let Some(skipped) = memchr(first, &texts.subject[start..]) else { break };
                start += skipped;
            }
            self.spend(texts.stack, 1)?;
            if let Some(end) = self.match_at(texts, start)? {
                return Ok(Some(start..end));
            }
            start += 1;
        }
        Ok(None)
    }

    pub fn count(&self) -> usize {
        self.captures.len()
    }

    /// Returns the zero-based capture `index` of the match `whole`. If the pattern has no captures,
    /// index 0 is the whole match.
    pub fn captured(&self, index: usize, whole: &Range<usize>) -> Result<Captured, LuaError> {
        match self.captures.get(index) {
            None if index == 0 => Ok(Captured::Part(whole.clone())),
            None => Err(LuaError::new("invalid capture index")),
            Some(Capture { end: CaptureEnd::Open, .. }) => Err(LuaError::new("unfinished capture")),
            Some(&Capture { start, end: CaptureEnd::Position }) => Ok(Captured::Position(start)),
            Some(&Capture { start, end: CaptureEnd::At(end) }) => Ok(Captured::Part(start..end)),
        }
    }

    /// Counts `steps` bytes examined by a pattern match and, when it is due, calls the periodic
    /// hook that can suspend or abort the script.
    #[inline]
    pub fn spend(&mut self, stack: &Stack, steps: usize) -> Result<(), LuaError> {
        self.steps += steps;
        if self.steps >= STEPS_PER_HOOK {
            self.steps = 0;
            stack.pulse()?;
        }
        Ok(())
    }

    /// Matches the pattern at offset `start` of the subject. Returns the end offset of the match,
    /// if any.
    fn match_at(&mut self, texts: MatchInput, start: usize) -> Result<Option<usize>, LuaError> {
        self.captures.clear();
        self.choices.clear();
        let (mut at, mut next) = (start, 0);
        while next < texts.pattern.len() {
            let went_on = match self.step(texts, at, next)? {
                None => self.choose(texts)?,
                went_on => went_on,
            };
            match went_on {
                Some(places) => (at, next) = places,
                None => return Ok(None),
            }
        }
        Ok(Some(at))
    }

    /// Matches one Lua pattern element (such as a character, capture, anchor or back reference) at
    /// pattern offset `next` against subject offset `at`. Returns the following subject and pattern
    /// offsets, or `None` on a mismatch.
    fn step(
        &mut self,
        texts: MatchInput,
        at: usize,
        next: usize,
    ) -> Result<Option<(usize, usize)>, LuaError> {
        let MatchInput { subject, pattern, stack } = texts;
        let following = pattern.get(next + 1).copied();
        match (pattern[next], following) {
            (b'(', _) => {
                if self.captures.len() == CAPTURES_MAX {
                    return Err(LuaError::new("too many captures"));
                }
                let is_position = following == Some(b')');
                let end = if is_position { CaptureEnd::Position } else { CaptureEnd::Open };
                self.captures.push(Capture { start: at, end });
                self.remember(BacktrackPoint::Unopen)?;
                Ok(Some((at, next + 1 + usize::from(is_position))))
            }
            (b')', _) => {
                let is_open = |capture: &Capture| matches!(capture.end, CaptureEnd::Open);
                let Some(index) = self.captures.iter().rposition(is_open) else {
                    return Err(LuaError::new("invalid pattern capture"));
                };
                self.captures[index].end = CaptureEnd::At(at);
                self.remember(BacktrackPoint::Unclose(index))?;
                Ok(Some((at, next + 1)))
            }
            (b'$', None) => Ok((at == subject.len()).then_some((at, next + 1))),
            (b'%', Some(b'b')) => {
                let Some(&[open, close]) = pattern.get(next + 2..next + 4) else {
                    return Err(LuaError::new("unbalanced pattern"));
                };
                let end = self.balance(texts, at, open, close)?;
                Ok(end.map(|end| (end, next + 4)))
            }
            (b'%', Some(b'f')) => {
                let set = next + 2;
                if pattern.get(set) != Some(&b'[') {
                    return Err(LuaError::new("missing '[' after '%f' in pattern"));
                }
                let end = item_end(pattern, set)?;
                self.spend(stack, end - set)?;
                // The positions before and after the subject count as NUL bytes.
                let before = if at == 0 { 0 } else { subject[at - 1] };
                let after = subject.get(at).copied().unwrap_or(0);
                let set = &pattern[set..end];
                Ok((!is_in_set(before, set) && is_in_set(after, set)).then_some((at, end)))
            }
            (b'%', Some(digit @ b'0'..=b'9')) => {
                let index = usize::from(digit).checked_sub(usize::from(b'1'));
                let length = match index.and_then(|index| self.captures.get(index)) {
                    None | Some(Capture { end: CaptureEnd::Open, .. }) => {
                        return Err(LuaError::new("invalid capture index"));
                    }
                    Some(Capture { end: CaptureEnd::Position, .. }) => return Ok(None),
                    Some(&Capture { start, end: CaptureEnd::At(end) }) => start..end,
                };
                self.spend(stack, length.len())?;
                let is_there = subject[at..].starts_with(&subject[length.clone()]);
                Ok(is_there.then_some((at + length.len(), next + 2)))
            }
            _ => self.repeat(texts, at, next),
        }
    }

    /// Matches the Lua pattern item for one character (such as `a`, `%d` or `[a-z]`) at pattern
    /// offset `item`, with its optional quantifier, at subject offset `at`. Records a backtrack
    /// point if other lengths are possible. Returns the following subject and pattern offsets, or
    /// `None` on a mismatch.
    fn repeat(
        &mut self,
        texts: MatchInput,
        at: usize,
        item: usize,
    ) -> Result<Option<(usize, usize)>, LuaError> {
        let MatchInput { subject, pattern, stack } = texts;
        let item_end = item_end(pattern, item)?;
        self.spend(stack, item_end - item)?;
        let text = &pattern[item..item_end];
        let (least, most) = match pattern.get(item_end) {
            Some(b'?') => (0, 1),
            Some(b'*') => (0, usize::MAX),
            Some(b'+') => (1, usize::MAX),
            Some(b'-') => {
                let next = item_end + 1;
                self.remember(BacktrackPoint::More { item, at, next })?;
                return Ok(Some((at, next)));
            }
            _ => {
                let is_there = subject.get(at).is_some_and(|byte| is_of(*byte, text));
                return Ok(is_there.then_some((at + 1, item_end)));
            }
        };
        let rest = &subject[at..];
        let rest = &rest[..rest.len().min(most)];
        let mut count = 0;
        if text == b"." {
            count = rest.len();
        } else {
            // Scan in chunks, so that the periodic hook is called in time.
            for block in rest.chunks((STEPS_PER_HOOK / text.len()).max(1)) {
                let end = block.iter().position(|byte| !is_of(*byte, text));
                let taken = end.unwrap_or(block.len());
                count += taken;
                self.spend(stack, taken * text.len())?;
                if end.is_some() {
                    break;
                }
            }
        }
        if count < least {
            return Ok(None);
        }
        let next = item_end + 1;
        let (least, at) = (at + least, at + count);
        if at > least && next < pattern.len() {
            self.remember(BacktrackPoint::Less { least, at, next })?;
        }
        Ok(Some((at, next)))
    }

    /// Matches `%b`: returns the end offset of the balanced run of `open` and `close` that starts
    /// at `at`.
    fn balance(
        &mut self,
        texts: MatchInput,
        at: usize,
        open: u8,
        close: u8,
    ) -> Result<Option<usize>, LuaError> {
        if texts.subject.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut depth = 1;
        for (index, &byte) in texts.subject.iter().enumerate().skip(at + 1) {
            self.spend(texts.stack, 1)?;
            if byte == close {
                depth -= 1;
                if depth == 0 {
                    return Ok(Some(index + 1));
                }
            } else if byte == open {
                depth += 1;
            }
        }
        Ok(None)
    }

    fn remember(&mut self, choice: BacktrackPoint) -> Result<(), LuaError> {
        if self.choices.len() == CHOICES_MAX {
            return Err(LuaError::new("pattern too complex"));
        }
        self.choices.push(choice);
        Ok(())
    }

    /// Backtracks to the latest point that has an untried alternative. Returns the subject and
    /// pattern offsets to continue from, or `None` if the match has failed.
    fn choose(&mut self, texts: MatchInput) -> Result<Option<(usize, usize)>, LuaError> {
        while let Some(choice) = self.choices.pop() {
            match choice {
                BacktrackPoint::Less { least, at, next } => {
                    self.spend(texts.stack, 1)?;
                    let at = at - 1;
                    if at > least {
                        self.choices.push(BacktrackPoint::Less { least, at, next });
                    }
                    return Ok(Some((at, next)));
                }
                BacktrackPoint::More { item, at, next } => {
                    // The item ends before the `-`.
                    let text = &texts.pattern[item..next - 1];
                    self.spend(texts.stack, text.len())?;
                    if texts.subject.get(at).is_some_and(|byte| is_of(*byte, text)) {
                        let at = at + 1;
                        self.choices.push(BacktrackPoint::More { item, at, next });
                        return Ok(Some((at, next)));
                    }
                }
                BacktrackPoint::Unopen => drop(self.captures.pop()),
                BacktrackPoint::Unclose(index) => self.captures[index].end = CaptureEnd::Open,
            }
        }
        Ok(None)
    }
}

/// Returns the literal byte that every match must start with, if the pattern begins with one.
fn first_byte(pattern: &[u8]) -> Option<u8> {
    let &first = pattern.first().filter(|byte| !b"%.[()$".contains(byte))?;
    (!matches!(pattern.get(1), Some(b'*' | b'?' | b'-'))).then_some(first)
}

/// Returns the end offset of the Lua pattern item for one character (`a`, `%a` or `[a-z]`) at
/// `start`. Fails if it is malformed.
fn item_end(pattern: &[u8], start: usize) -> Result<usize, LuaError> {
    match pattern[start] {
        b'%' if start + 1 == pattern.len() => {
            Err(LuaError::new("malformed pattern (ends with '%')"))
        }
        b'%' => Ok(start + 2),
        b'[' => {
            let mut at = start + 1 + usize::from(pattern.get(start + 1) == Some(&b'^'));
            // A `]` in the first position is a member of the set.
            loop {
                at += match pattern.get(at) {
                    None => return Err(LuaError::new("malformed pattern (missing ']')")),
                    Some(b'%') => 2,
                    Some(_) => 1,
                };
                if pattern.get(at) == Some(&b']') {
                    return Ok(at + 1);
                }
            }
        }
        _ => Ok(start + 1),
    }
}

/// Returns whether `byte` matches `item`, a Lua pattern item for one character: a literal, `.`, a
/// class or a set.
#[inline]
fn is_of(byte: u8, item: &[u8]) -> bool {
    match item[0] {
        b'.' => true,
        b'%' => is_in_class(byte, item[1]),
        b'[' => is_in_set(byte, item),
        own => own == byte,
    }
}

/// Returns whether `byte` is in the character set `set`, which includes its brackets.
fn is_in_set(byte: u8, set: &[u8]) -> bool {
    let end = set.len() - 1;
    let is_inverted = set[1] == b'^';
    let mut at = 1 + usize::from(is_inverted);
    while at < end {
        let is_range = set[at] != b'%' && set[at + 1] == b'-' && at + 2 < end;
        let (is_in, length) = match set[at] {
            b'%' => (is_in_class(byte, set[at + 1]), 2),
            low if is_range => ((low..=set[at + 2]).contains(&byte), 3),
            own => (own == byte, 1),
        };
        if is_in {
            return !is_inverted;
        }
        at += length;
    }
    is_inverted
}

/// Returns whether `byte` is in the class `%letter`. An upper-case letter negates the class. A
/// character that names no class matches itself.
#[inline]
fn is_in_class(byte: u8, letter: u8) -> bool {
    let is_in = match letter.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | 9..=13),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return letter == byte,
    };
    is_in == letter.is_ascii_lowercase()
}
