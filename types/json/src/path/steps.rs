//! The syntax tree of a path.

use std::borrow::Cow;

use crate::value::Number;

#[derive(Debug)]
pub enum Step<'a> {
    Name(Cow<'a, str>),
    Index(i64),
    /// Several names or several indexes.
    Union(Vec<Step<'a>>),
    Slice {
        start: i64,
        end: i64,
        stride: usize,
    },
    All,
    /// The value itself and all its descendants.
    Descend,
    Filter(Filter<'a>),
}

/// Alternatives, each of which is a list of conditions that must all hold.
pub type Filter<'a> = Vec<Vec<Condition<'a>>>;

#[derive(Debug)]
pub enum Condition<'a> {
    Group(Filter<'a>),
    Exists(Term<'a>),
    Compare(Term<'a>, Operator, Term<'a>),
}

#[derive(Debug)]
pub enum Term<'a> {
    /// A path that starts with `@`.
    Relative(Vec<Step<'a>>),
    Absolute(Vec<Step<'a>>),
    Null,
    Boolean(bool),
    Number(Number),
    /// It is owned if it was written with a quotation mark or a backslash in it.
    String(Cow<'a, str>),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Operator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Matches,
}
