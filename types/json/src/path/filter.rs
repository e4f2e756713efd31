//! Evaluates the condition of a filter.
//!
//! A path in it may select any number of values. A comparison holds if it holds for any pair, except
//! that `!=` is the negation of `==`.

use std::borrow::Cow;
use std::cmp::Ordering;

use ringfort_resp::error::{CommandResult, Error};

use super::steps::{Condition, Filter, Operator, Step, Term};
use crate::value::{Kind, Node, Number};

/// What a filter needs from the search that it is part of.
pub trait Context<'a> {
    /// Follows `steps` from `start`, or else from the root.
    fn select(&mut self, steps: &[Step], start: Option<Node<'a>>) -> Result<Vec<Node<'a>>, Error>;
    fn spend(&mut self, work: usize) -> CommandResult;
    fn is_match(&mut self, pattern: &[u8], text: &[u8]) -> Result<bool, Error>;
}

/// A literal has no node.
type Operand<'a> = (Kind<'a>, Option<Node<'a>>);

pub fn holds<'a>(
    cx: &mut impl Context<'a>,
    filter: &Filter,
    node: Node<'a>,
) -> Result<bool, Error> {
    'alternatives: for conditions in filter {
        for condition in conditions {
            cx.spend(2)?;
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
    literal.map(|it| (it, None)).into_iter().chain(selected.iter().map(|it| (it.kind(), Some(*it))))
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
    let (lefts, rights) = (select(cx, left, node)?, select(cx, right, node)?);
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
    let [bytes, other_bytes] = [one, other].map(|operand| match operand {
        (Kind::String(text), _) => text.len() / 16,
        (_, node) => node.map_or(0, Node::memory_bytes),
    });
    cx.spend(1 + bytes.min(other_bytes) / 16)?;
    let accepts = match (operator, one, other) {
        (Operator::Matches, (Kind::String(text), Some(_)), (Kind::String(pattern), _)) => {
            return cx.is_match(pattern, text);
        }
        (Operator::Matches, ..) => return Ok(false),
        (Operator::Equal | Operator::NotEqual, (_, Some(one)), (_, Some(other))) => {
            return Ok(one.equals(other, are_equal));
        }
        (Operator::Equal | Operator::NotEqual, ..) => Ordering::is_eq,
        (Operator::Less, ..) => Ordering::is_lt,
        (Operator::LessOrEqual, ..) => Ordering::is_le,
        (Operator::Greater, ..) => Ordering::is_gt,
        (Operator::GreaterOrEqual, ..) => Ordering::is_ge,
    };
    let order = match (one.0, other.0) {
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
    let whole = |number| match number {
        Number::Integer(it) => Some(i128::from(it)),
        Number::Unsigned(it) => Some(i128::from(it)),
        Number::Float(it) => (it.fract() == 0.0 && it.abs() < 1e20).then_some(it as i128),
    };
    one == other || whole(one).is_some_and(|it| whole(other) == Some(it))
}
