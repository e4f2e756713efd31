//! The definition of a configuration directive: its names, its value syntax and its field in
//! `Config`.
//!
//! The directives are declared in `table/`, one file per topic, with [`directives!`]. A row has the
//! typed field, the directive's name and optional alias, its [`ValueSyntax`], its flags, and its
//! default in configuration file syntax.

use std::any::Any;
use std::borrow::Cow;

use super::{Config, quote};

/// The reason a value was rejected, worded as in Redis.
pub type Reason = Cow<'static, str>;

pub type Flags = u16;
/// The directive can only be set at startup; CONFIG SET rejects it.
pub const IMMUTABLE: Flags = 1;
/// CONFIG SET needs `enable-protected-configs`.
pub const PROTECTED: Flags = 2;
/// CONFIG GET returns the directive only for its exact name, never for a pattern.
pub const HIDDEN: Flags = 4;
/// The value must not appear in logs, SLOWLOG or MONITOR.
pub const SENSITIVE: Flags = 8;
/// CONFIG SET rejects the directive while the dataset is loading.
pub const DENY_LOADING: Flags = 16;
/// The directive takes several arguments; its value type checks how many.
pub const MULTI: Flags = 32;
/// The directive is accepted and stored but has no effect. One startup warning lists all such
/// directives in use.
pub const INERT: Flags = 64;

/// A function that validates a directive's text value and returns the reason if it is rejected.
pub type Check = fn(&[u8]) -> Result<(), Reason>;

/// The syntax and range of a directive's value.
#[derive(Debug)]
pub enum ValueSyntax {
    /// The value's Rust type defines the syntax: yes/no, an enumeration or a custom format.
    Own,
    Number {
        min: i128,
        max: i128,
        unit: Unit,
    },
    Text {
        /// An empty value means "not set": CONFIG REWRITE leaves the line out.
        unset_when_empty: bool,
        check: Option<Check>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    Plain,
    /// Bytes, written with an optional b, k, kb, m, mb, g or gb.
    Memory,
    Octal,
}

/// The maximum of C's `int`, a bound for directive values. This and the following limits appear in
/// Redis's error messages.
pub const INT_MAX: i128 = i32::MAX as i128;
pub const INT_MIN: i128 = i32::MIN as i128;
pub const UINT_MAX: i128 = u32::MAX as i128;
pub const LONG_MAX: i128 = i64::MAX as i128;
pub const ULONG_MAX: i128 = u64::MAX as i128;

pub const fn number(min: i128, max: i128) -> ValueSyntax {
    ValueSyntax::Number { min, max, unit: Unit::Plain }
}

pub const fn memory(min: i128, max: i128) -> ValueSyntax {
    ValueSyntax::Number { min, max, unit: Unit::Memory }
}

pub const fn octal(max: i128) -> ValueSyntax {
    ValueSyntax::Number { min: 0, max, unit: Unit::Octal }
}

/// The syntax of a directive with free text, for which an empty string is an ordinary value.
pub const TEXT: ValueSyntax = ValueSyntax::Text { unset_when_empty: false, check: None };
/// The syntax of a directive with free text, for which an empty string means "not set".
pub const OPTIONAL_TEXT: ValueSyntax = ValueSyntax::Text { unset_when_empty: true, check: None };

pub const fn checked_text(check: Check) -> ValueSyntax {
    ValueSyntax::Text { unset_when_empty: false, check: Some(check) }
}

pub const fn checked_optional_text(check: Check) -> ValueSyntax {
    ValueSyntax::Text { unset_when_empty: true, check: Some(check) }
}

/// A type that can be the value of a directive.
pub trait Setting: Sized + Clone + PartialEq + Default {
    /// Whether repeated lines of the directive add to a list. The first line during a startup, and
    /// CONFIG SET, begin with an empty one.
    const IS_LIST: bool = false;

    /// Parses a value from `words`, which has exactly one word unless the directive is [`MULTI`].
    /// `current` is the previous value, for directives that build on it.
    fn parse(current: &Self, kind: &ValueSyntax, words: &[Vec<u8>]) -> Result<Self, Reason>;

    /// The value as CONFIG GET shows it.
    fn show(&self, kind: &ValueSyntax) -> Vec<u8>;

    /// Returns the lines that CONFIG REWRITE writes for this value of the directive `name`. An
    /// empty list removes the directive from the file. A value equal to `default` usually only
    /// replaces an existing line.
    fn lines(&self, kind: &ValueSyntax, name: &str, default: &Self) -> Vec<RewriteLine> {
        vec![RewriteLine::new(name, &self.show(kind), self != default)]
    }
}

/// One line for the configuration file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RewriteLine {
    pub text: Vec<u8>,
    /// Whether CONFIG REWRITE appends this line if the file does not contain the directive yet.
    pub force: bool,
}

impl RewriteLine {
    pub fn new(name: &str, value: &[u8], force: bool) -> RewriteLine {
        RewriteLine { text: [name.as_bytes(), b" ", value].concat(), force }
    }

    /// Like [`RewriteLine::new`], with `value` in double quotes.
    pub fn quoted(name: &str, value: &[u8], force: bool) -> RewriteLine {
        let mut line = RewriteLine::new(name, b"", force);
        quote::quote_into(&mut line.text, value);
        line
    }
}

/// Values of newer servers that only tune a feature: the directive, the value, and the nearest value
/// that exists here.
const SUBSTITUTES: [(&str, &[u8], &[u8]); 5] = [
    // Like these two modes, `on-empty-db` avoids holding two datasets at once.
    ("repl-diskless-load", b"flushdb", b"on-empty-db"),
    ("repl-diskless-load", b"flush-before-load", b"on-empty-db"),
    ("rdbcompression", b"lzf", b"yes"),
    ("rdbcompression", b"lz4", b"yes"),
    ("rdbcompression", b"zstd", b"yes"),
];

/// A directive's field in `Config`, whichever [`Setting`] its type is.
pub(super) trait Field: Any {
    fn assign(&mut self, kind: &ValueSyntax, words: &[Vec<u8>], append: bool)
    -> Result<(), Reason>;
    fn text(&self, kind: &ValueSyntax) -> Vec<u8>;
    fn rewrite(&self, kind: &ValueSyntax, name: &str, default: &dyn Any) -> Vec<RewriteLine>;
}

impl<T: Setting + 'static> Field for T {
    fn assign(
        &mut self,
        kind: &ValueSyntax,
        words: &[Vec<u8>],
        append: bool,
    ) -> Result<(), Reason> {
        let current = if T::IS_LIST && !append { &T::default() } else { &*self };
        *self = T::parse(current, kind, words)?;
        Ok(())
    }

    fn text(&self, kind: &ValueSyntax) -> Vec<u8> {
        self.show(kind)
    }

    fn rewrite(&self, kind: &ValueSyntax, name: &str, default: &dyn Any) -> Vec<RewriteLine> {
        let default = default.downcast_ref().expect("the default is from the same field");
        self.lines(kind, name, default)
    }
}

/// The definition of one configuration directive.
pub struct Directive {
    pub name: &'static str,
    /// An alternative name for the directive.
    pub alias: Option<&'static str>,
    pub flags: Flags,
    pub default: &'static str,
    /// The directive's note in `docs/configuration.md`, which supplements Redis's documentation.
    #[cfg(test)]
    pub about: &'static str,
    pub(super) kind: ValueSyntax,
    pub(super) field: fn(&Config) -> &dyn Field,
    pub(super) field_mut: fn(&mut Config) -> &mut dyn Field,
}

impl Directive {
    pub fn is(&self, flag: Flags) -> bool {
        self.flags & flag != 0
    }

    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        std::iter::once(self.name).chain(self.alias)
    }

    pub(super) fn set(
        &self,
        config: &mut Config,
        words: &[Vec<u8>],
        append: bool,
    ) -> Result<(), Reason> {
        let substitute = SUBSTITUTES.iter().find(|(name, newer, _)| {
            *name == self.name && matches!(words, [word] if word.eq_ignore_ascii_case(newer))
        });
        let field = (self.field_mut)(config);
        match substitute {
            Some((_, _, nearest)) => field.assign(&self.kind, &[nearest.to_vec()], append),
            None => field.assign(&self.kind, words, append),
        }
    }

    /// The value as CONFIG GET shows it.
    pub fn show(&self, config: &Config) -> Vec<u8> {
        (self.field)(config).text(&self.kind)
    }

    pub(super) fn lines(&self, config: &Config, default: &Config) -> Vec<RewriteLine> {
        let default: &dyn Any = (self.field)(default);
        (self.field)(config).rewrite(&self.kind, self.name, default)
    }
}

impl std::fmt::Debug for Directive {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name)
    }
}

/// Declares the configuration directives of one topic: generates a struct with their typed fields,
/// and a static table of their names, syntax, flags, defaults and accessors.
macro_rules! directives {
    (
        $(#[$topic_doc:meta])*
        pub struct $topic:ident in $owner:ident {
            $(
                $(#[doc = $doc:literal])*
                $field:ident : $type:ty = $name:literal $(/ $alias:literal)?, $kind:expr, $flags:expr, $default:literal;
            )*
        }
    ) => {
        $(#[$topic_doc])*
        #[derive(Debug, Clone, PartialEq, Default)]
        pub struct $topic {
            $( $(#[doc = $doc])* pub $field: $type, )*
        }

        pub(crate) static DIRECTIVES: &[Directive] = &[
            $(
                Directive {
                    name: $name,
                    alias: directives!(@alias $($alias)?),
                    flags: $flags,
                    default: $default,
                    #[cfg(test)]
                    about: concat!($($doc),*),
                    kind: $kind,
                    field: |config| &config.$owner.$field,
                    field_mut: |config| &mut config.$owner.$field,
                },
            )*
        ];
    };
    (@alias) => { None };
    (@alias $alias:literal) => { Some($alias) };
}
pub(super) use directives;
