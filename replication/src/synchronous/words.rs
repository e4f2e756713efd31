//! The text encoding of this protocol's values: words separated by spaces.
//!
//! A reader ignores words after the last one that it knows, so later releases can append fields.

use std::fmt::Write;
use std::str::SplitAsciiWhitespace;

use crate::identity::Replid;

pub type Input<'a> = SplitAsciiWhitespace<'a>;

/// A value that is encoded as a sequence of words.
pub trait Words: Sized {
    /// Appends the value's words, each followed by a space.
    fn write(&self, text: &mut String);

    fn read(input: &mut Input) -> Option<Self>;

    fn encode(&self) -> String {
        let mut text = String::new();
        self.write(&mut text);
        text.pop();
        text
    }

    /// Returns `None` if `bytes` do not start with a valid value.
    fn decode(bytes: &[u8]) -> Option<Self> {
        Self::read(&mut std::str::from_utf8(bytes).ok()?.split_ascii_whitespace())
    }
}

pub fn write_word(word: impl std::fmt::Display, text: &mut String) {
    let _ = write!(text, "{word} ");
}

/// Implements [`Words`] for types that are one word in their `Display` and `FromStr` forms.
macro_rules! one_word {
    ($($name:ty),*) => {$(
        impl $crate::synchronous::words::Words for $name {
            fn write(&self, text: &mut String) {
                $crate::synchronous::words::write_word(self, text);
            }

            fn read(input: &mut $crate::synchronous::words::Input) -> Option<Self> {
                input.next()?.parse().ok()
            }
        }
    )*};
}

/// Implements [`Words`] for a struct, as its fields in the given order. Those after a semicolon are
/// options that earlier releases do not write.
macro_rules! fields_in_order {
    ($name:ident: $($field:ident),* $(; $($added:ident),*)?) => {
        impl $crate::synchronous::words::Words for $name {
            fn write(&self, text: &mut String) {
                $($crate::synchronous::words::Words::write(&self.$field, text);)*
                $($($crate::synchronous::words::Words::write(&self.$added, text);)*)?
            }

            fn read(input: &mut $crate::synchronous::words::Input) -> Option<Self> {
                Some($name {
                    $($field: $crate::synchronous::words::Words::read(input)?,)*
                    $($($added: $crate::synchronous::words::read_added(input),)*)?
                })
            }
        }
    };
}

pub(super) use {fields_in_order, one_word};

one_word!(bool, u16, u64, usize);

impl Words for Replid {
    fn write(&self, text: &mut String) {
        write_word(self, text);
    }

    fn read(input: &mut Input) -> Option<Self> {
        Replid::parse(input.next()?.as_bytes())
    }
}

impl<T: Words> Words for Option<T> {
    fn write(&self, text: &mut String) {
        match self {
            Some(value) => value.write(text),
            None => write_word("none", text),
        }
    }

    fn read(input: &mut Input) -> Option<Self> {
        match input.clone().next()? {
            "none" => input.next().map(|_| None),
            _ => T::read(input).map(Some),
        }
    }
}

impl<T: Words> Words for Vec<T> {
    fn write(&self, text: &mut String) {
        self.len().write(text);
        self.iter().for_each(|item| item.write(text));
    }

    fn read(input: &mut Input) -> Option<Self> {
        (0..usize::read(input)?).map(|_| T::read(input)).collect()
    }
}

impl<A: Words, B: Words> Words for (A, B) {
    fn write(&self, text: &mut String) {
        self.0.write(text);
        self.1.write(text);
    }

    fn read(input: &mut Input) -> Option<Self> {
        Some((A::read(input)?, B::read(input)?))
    }
}

/// Reads a field that earlier releases do not write.
pub fn read_added<T: Words>(input: &mut Input) -> Option<T> {
    Option::read(input).flatten()
}
