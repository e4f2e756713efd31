//! Evaluates the condition of a filter.
//!
//! A path in it may select any number of values. A comparison holds if it holds for any pair, except
//! that `!=` is the negation of `==`.

use std::borrow::Cow;
use std::cmp::Ordering;

use ringfort_resp::error::{CommandResult, Error};

use super::steps::{Condition, Filter, Operator, Step, Term};
use crate::value::{Kind, Node, Number};

/// The work to test one condition, besides its searches and comparisons.
const CONDITION_WORK: usize = 2;
/// The bytes of a value that one unit of work compares.
const COMPARED_BYTES_PER_WORK: usize = 16;
/// The bytes of a string count this many times less than those of a container.
const STRING_DISCOUNT: usize = 16;

/// What a filter needs from the search that it is part of.
pub trait Context<'a> {
    /// Follows `steps` from `start`, or else from the root. Returns the selected values.
    fn select(&mut self, steps: &[Step], start: Option<Node<'a>>) -> Result<Vec<Node<'a>>, Error>;
    /// Counts units of work, and fails once the search has spent too many.
    fn spend(&mut self, work: usize) -> CommandResult;
    /// Whether a regular expression matches a part of `text`. An invalid one matches nothing.
    fn is_match(&mut self, pattern: &[u8], text: &[u8]) -> Result<bool, Error>;
}

/// One side of a comparison.
#[derive(Clone, Copy)]
struct Operand<'a> {
    kind: Kind<'a>,
    /// `None` for a literal.
    node: Option<Node<'a>>,
}

impl Operand<'_> {
    /// Returns the size for which a comparison is charged.
    fn charged_bytes(self) -> usize {
        match self.kind {
            Kind::String(text) => text.len() / STRING_DISCOUNT,
            _ => self.node.map_or(0, Node::memory_bytes),
        }
    }
}

/// Whether `node`, as `@`, passes the filter. It stops evaluating once the result is known, and
/// fails only if `cx` does.
pub fn holds<'a>(
    cx: &mut impl Context<'a>,
    filter: &Filter,
    node: Node<'a>,
) -> Result<bool, Error> {
    'alternatives: for conditions in filter {
        for condition in conditions {
            cx.spend(CONDITION_WORK)?;
            let is_met = match condition {
                Condition::Group(filter) => holds(cx, filter, node)?,
                Condition::Exists(term) => {
                    operands(term, &select(cx, term, node)?).next().is_some()
                }
                Condition::Compare(left, operator, right) => {
                    compare(cx, left, *operator, right, node)?
                }
            };
            if !is_met {
                continue 'alternatives;
            }
        }
        return Ok(true);
    }
    Ok(false)
}

fn select<'a>(
    cx: &mut impl Context<'a>,
    term: &Term,
    node: Node<'a>,
) -> Result<Vec<Node<'a>>, Error> {
    match term {
        Term::Relative(steps) => cx.select(steps, Some(node)),
        Term::Absolute(steps) => cx.select(steps, None),
        _ => Ok(Vec::new()),
    }
}

fn operands<'t>(term: &'t Term, selected: &'t [Node]) -> impl Iterator<Item = Operand<'t>> {
    let literal = match term {
        Term::Relative(_) | Term::Absolute(_) => None,
        Term::Null => Some(Kind::Null),
        Term::Boolean(it) => Some(Kind::Boolean(*it)),
        Term::Number(it) => Some(Kind::Number(*it)),
        Term::String(it) => Some(Kind::String(it.as_bytes())),
    };
    let literal = literal.map(|kind| Operand { kind, node: None });
    let selected = selected.iter().map(|node| Operand { kind: node.kind(), node: Some(*node) });
    literal.into_iter().chain(selected)
}

fn compare<'a>(
    cx: &mut impl Context<'a>,
    left: &Term,
    operator: Operator,
    right: &Term,
    node: Node<'a>,
) -> Result<bool, Error> {
    // Redis never matches a pattern that is written with a backslash or a quotation mark.
    if operator == Operator::Matches && matches!(right, Term::String(Cow::Owned(_))) {
        return Ok(false);
    }
    let lefts = select(cx, left, node)?;
    let rights = select(cx, right, node)?;
    for one in operands(left, &lefts) {
        for other in operands(right, &rights) {
            if pair_holds(cx, one, operator, other)? {
                return Ok(operator != Operator::NotEqual);
            }
        }
    }
    Ok(operator == Operator::NotEqual)
}

/// Treats `!=` as `==`.
fn pair_holds<'a>(
    cx: &mut impl Context<'a>,
    one: Operand,
    operator: Operator,
    other: Operand,
) -> Result<bool, Error> {
    let bytes = one.charged_bytes().min(other.charged_bytes());
    cx.spend(1 + bytes / COMPARED_BYTES_PER_WORK)?;
    let accepts: fn(Ordering) -> bool = match operator {
        Operator::Matches => {
            if one.node.is_some()
                && let Kind::String(text) = one.kind
                && let Kind::String(pattern) = other.kind
            {
                return cx.is_match(pattern, text);
            }
            return Ok(false);
        }
        Operator::Equal | Operator::NotEqual => {
            if let Some(one) = one.node
                && let Some(other) = other.node
            {
                return Ok(one.equals(other, are_equal));
            }
            Ordering::is_eq
        }
        Operator::Less => Ordering::is_lt,
        Operator::LessOrEqual => Ordering::is_le,
        Operator::Greater => Ordering::is_gt,
        Operator::GreaterOrEqual => Ordering::is_ge,
    };
    let order = match (one.kind, other.kind) {
        (Kind::Null, Kind::Null) => Some(Ordering::Equal),
        (Kind::Boolean(one), Kind::Boolean(other)) => Some(one.cmp(&other)),
        (Kind::String(one), Kind::String(other)) => Some(one.cmp(other)),
        (Kind::Number(Number::Integer(one)), Kind::Number(Number::Integer(other))) => {
            Some(one.cmp(&other))
        }
        (Kind::Number(one), Kind::Number(other)) => one.to_float().partial_cmp(&other.to_float()),
        _ => None,
    };
    Ok(order.is_some_and(accepts))
}

/// Compares without rounding an integer.
fn are_equal(one: Number, other: Number) -> bool {
    /// No 64-bit integer reaches this magnitude.
    const BEYOND_INTEGERS: f64 = 1e20;
    let whole = |number| match number {
        Number::Integer(it) => Some(i128::from(it)),
        Number::Unsigned(it) => Some(i128::from(it)),
        Number::Float(it) if it.fract() == 0.0 && it.abs() < BEYOND_INTEGERS => Some(it as i128),
        Number::Float(_) => None,
    };
    one == other || whole(one).is_some_and(|integer| whole(other) == Some(integer))
}
