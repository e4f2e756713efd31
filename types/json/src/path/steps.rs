//! The syntax tree of a path.

use std::borrow::Cow;

use crate::value::Number;

/// One selector of a path. It selects nothing in a value of an unsuitable type.
#[derive(Debug)]
pub enum Step<'a> {
    Name(Cow<'a, str>),
    /// A negative index counts from the end, and stops at the first element.
    Index(i64),
    /// Several names or several indexes.
    Union(Vec<Step<'a>>),
    /// Every `stride`th element from `start` to before `end`. The bounds count as `Index` does.
    Slice {
        start: i64,
        end: i64,
        stride: usize,
    },
    /// `*`: every element or member.
    All,
    /// The value itself and all its descendants.
    Descend,
    /// The elements or members that pass.
    Filter(Filter<'a>),
}

/// Alternatives, each of which is a list of conditions that must all hold.
pub type Filter<'a> = Vec<Vec<Condition<'a>>>;

/// One operand of `&&` in a filter.
#[derive(Debug)]
pub enum Condition<'a> {
    /// A filter in parentheses.
    Group(Filter<'a>),
    /// Holds for a literal, and for a path that selects any value.
    Exists(Term<'a>),
    Compare(Term<'a>, Operator, Term<'a>),
}

/// A path or a literal in a condition.
#[derive(Debug)]
pub enum Term<'a> {
    /// A path that starts with `@`.
    Relative(Vec<Step<'a>>),
    /// A path that starts with `$`.
    Absolute(Vec<Step<'a>>),
    Null,
    Boolean(bool),
    Number(Number),
    /// It is owned if it was written with a quotation mark or a backslash in it.
    String(Cow<'a, str>),
}

/// A comparison in a filter. Values of different types are neither equal nor ordered.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Operator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    /// `=~`: a selected string on the left matches the regular expression on the right.
    Matches,
}
