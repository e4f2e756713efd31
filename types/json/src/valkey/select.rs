//! Finds the values that a path selects on Valkey.
//!
//! A step fails on a value of another type or at a missing index. Most steps with several results
//! ignore the failure of those after them, but a list of indexes stops at the first one.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::HashSet;

use ringfort_core::command::cost;
use ringfort_resp::error::Error;

use super::UNCERTAIN;
use super::parse::{self, Condition, Filter, Operand, Step, Subject, Test};
use crate::path::{Hop, Match};
use crate::value::{Item, Kind, Node, Number};

/// The time to apply one step or condition to one value.
const VISIT_NS: usize = 50;
/// A match counts as this many visits, and so does each hop that leads to it.
const MATCH_VISITS: usize = 4;

/// What a path is for. It decides what a missing member means.
#[derive(Clone, Copy, PartialEq)]
pub enum Purpose {
    Update,
    Delete,
    Set,
}

/// The result of a search, which is partial if it `has_failed`.
#[derive(Default)]
pub struct Selection<'a> {
    /// Each value once.
    pub matches: Vec<Match<'a>>,
    /// For JSON.SET, the objects that lack the path's last member, and its name.
    pub additions: Vec<(Vec<Hop<'a>>, String)>,
    /// The search has stopped at a step that failed.
    pub has_failed: bool,
}

/// Parses `path` and searches `root`. Fails if Valkey's result is not known, or if the search
/// exceeds the thread's cost limit.
pub fn select<'a>(path: &str, root: Node<'a>, purpose: Purpose) -> Result<Selection<'a>, Error> {
    cost::check(path.len(), cost::SCAN)?;
    search(&parse::steps(path), root, purpose, &mut 0)
}

fn search<'a>(
    steps: &[Step],
    root: Node<'a>,
    purpose: Purpose,
    visits: &mut usize,
) -> Result<Selection<'a>, Error> {
    let may_add =
        purpose == Purpose::Set && !steps.iter().any(|step| matches!(step, Step::Descend));
    let has_indexes = steps.iter().any(|step| matches!(step, Step::Indexes(_)));
    let found = Selection::default();
    let mut walk = Walk { root, purpose, may_add, has_indexes, hops: Vec::new(), visits, found };
    let has_failed = !walk.steps(steps, root)?;
    let mut found = Selection { has_failed, ..walk.found };
    if found.matches.len() > 1 {
        let mut seen = HashSet::new();
        found.matches.retain(|matched| seen.insert(matched.hops.clone()));
    }
    Ok(found)
}

struct Walk<'a, 'v> {
    root: Node<'a>,
    purpose: Purpose,
    may_add: bool,
    /// Whether the path has a list of indexes.
    has_indexes: bool,
    /// The way to the current value.
    hops: Vec<Hop<'a>>,
    visits: &'v mut usize,
    found: Selection<'a>,
}

/// Whether the steps have succeeded.
type Walked = Result<bool, Error>;

fn from_start(index: i64, array: Node) -> i64 {
    if index < 0 { index + array.len() as i64 } else { index }
}

fn element(array: Node<'_>, index: i64) -> Option<(usize, Item<'_>)> {
    if !array.is_array() {
        return None;
    }
    let position = usize::try_from(from_start(index, array)).ok()?;
    Some((position, array.item(position)?))
}

impl<'a> Walk<'a, '_> {
    fn visit(&mut self, count: usize) -> Result<(), Error> {
        *self.visits += count;
        cost::check(*self.visits, VISIT_NS)
    }

    fn enter(&mut self, steps: &[Step], position: usize, item: Item<'a>) -> Walked {
        let is_element = item.packed_name.is_empty();
        self.hops.push(if is_element {
            Hop::Index(position)
        } else {
            Hop::Name(item.name().into())
        });
        let walked = self.steps(steps, item.value);
        self.hops.pop();
        walked
    }

    fn enter_all(&mut self, steps: &[Step], node: Node<'a>) -> Walked {
        for (position, item) in node.items().enumerate() {
            self.enter(steps, position, item)?;
        }
        Ok(true)
    }

    /// Returns `None` if the object lacks the member.
    fn enter_member(&mut self, steps: &[Step], object: Node<'a>, name: &str) -> Option<Walked> {
        let (position, _) = object.member(name.as_bytes())?;
        Some(self.enter(steps, position, object.item(position)?))
    }

    fn steps(&mut self, steps: &[Step], node: Node<'a>) -> Walked {
        let Some((step, rest)) = steps.split_first() else {
            self.visit(MATCH_VISITS * (1 + self.hops.len()))?;
            self.found.matches.push(Match { node, hops: self.hops.clone() });
            return Ok(true);
        };
        self.visit(1)?;
        let is_container = node.is_array() || node.is_object();
        match step {
            Step::Unknown => Err(UNCERTAIN),
            Step::Name(_) | Step::Names(_) if !node.is_object() => {
                Ok(self.purpose == Purpose::Update)
            }
            Step::Name(name) => {
                self.enter_member(rest, node, name).unwrap_or_else(|| self.missing(name, rest))
            }
            Step::Names(names) => {
                for name in names {
                    self.enter_member(rest, node, name).transpose()?;
                }
                Ok(true)
            }
            Step::Index(index) => {
                element(node, *index).map_or(Ok(false), |(at, item)| self.enter(rest, at, item))
            }
            Step::Indexes(_) | Step::Slice { .. } if !node.is_array() => Ok(false),
            Step::Indexes(indexes) if node.len() == 0 => Ok(indexes.iter().all(|index| *index < 0)),
            Step::Indexes(indexes) => {
                for (position, item) in indexes.iter().filter_map(|index| element(node, *index)) {
                    if !self.enter(rest, position, item)? {
                        return Ok(false);
                    }
                }
                Ok(true)
            }
            Step::Slice { start, end, stride } => {
                let len = node.len() as i64;
                let mut at = from_start(*start, node).clamp(0, len);
                let end = from_start(*end, node).clamp(0, len);
                while (end - at).signum() == stride.signum() {
                    if let Some((position, item)) = element(node, at) {
                        self.enter(rest, position, item)?;
                    }
                    at += stride;
                }
                Ok(true)
            }
            Step::All if is_container => self.enter_all(rest, node),
            Step::All => Ok(false),
            Step::Descend if is_container => {
                self.steps(rest, node)?;
                self.enter_all(steps, node)
            }
            Step::Descend => Ok(true),
            Step::Filter(filter) if node.is_array() => {
                for (position, item) in node.items().enumerate() {
                    if self.holds(filter, item.value, true)? {
                        self.enter(rest, position, item)?;
                    }
                }
                Ok(true)
            }
            // Any other value is itself the candidate.
            Step::Filter(filter) if self.holds(filter, node, false)? => {
                Ok(self.steps(rest, node)? || !is_container)
            }
            Step::Filter(_) => Ok(true),
        }
    }

    fn missing(&mut self, name: &str, rest: &[Step]) -> Walked {
        match rest {
            _ if self.purpose != Purpose::Set => Ok(true),
            // Valkey takes a name for the last one even if a character follows.
            [Step::Unknown] | [Step::Descend, Step::Unknown] => Err(UNCERTAIN),
            [] if self.may_add => {
                self.found.additions.push((self.hops.clone(), name.to_owned()));
                Ok(true)
            }
            _ if self.may_add => Ok(false),
            // Whether this fails depends on whether the search has been at a `..` before.
            _ if self.has_indexes && rest.iter().any(|step| matches!(step, Step::Descend)) => {
                Err(UNCERTAIN)
            }
            _ => Ok(true),
        }
    }

    fn holds(&mut self, filter: &Filter, candidate: Node<'a>, is_element: bool) -> Walked {
        let mut holds = false;
        for conditions in filter {
            let mut all_hold = true;
            for condition in conditions {
                all_hold &= self.meets(condition, candidate, is_element)?;
            }
            holds |= all_hold;
        }
        Ok(holds)
    }

    fn meets(&mut self, condition: &Condition, candidate: Node<'a>, is_element: bool) -> Walked {
        self.visit(1)?;
        let member = |name: &Cow<str>| candidate.member(name.as_bytes()).map(|(_, value)| value);
        let (subject, test) = match condition {
            Condition::Group(filter) => return self.holds(filter, candidate, is_element),
            Condition::Has(name) => return Ok(member(name).is_some()),
            Condition::Compare(subject, test) => (subject, test),
        };
        let operand = self.operand(test)?;
        let passes = |node: Node| passes(node, test.orders, operand);
        Ok(match subject {
            // Valkey looks for the member with an empty name.
            Subject::Itself if candidate.is_object() && !is_element => {
                member(&"".into()).is_some_and(passes)
            }
            Subject::Itself => passes(candidate),
            Subject::Member(name) => member(name).is_some_and(passes),
            Subject::Element(name, index) => {
                let Some(array) = member(name).filter(|value| value.is_array() && is_element)
                else {
                    return Ok(false);
                };
                match index {
                    Some(index) => {
                        element(array, *index).is_some_and(|(_, item)| passes(item.value))
                    }
                    None => {
                        self.visit(array.len())?;
                        array.items().any(|item| passes(item.value))
                    }
                }
            }
        })
    }

    fn operand<'t>(&mut self, test: &'t Test) -> Result<Node<'t>, Error>
    where
        'a: 't,
    {
        let steps = match &test.operand {
            Operand::Literal(value) => return Ok(value.node()),
            Operand::Path(steps) => steps,
        };
        let found = search(steps, self.root, Purpose::Update, self.visits)?;
        match &found.matches[..] {
            [only] if !found.has_failed => Ok(only.node),
            _ => Err(UNCERTAIN),
        }
    }
}

/// Only scalars of the same type can be compared.
fn passes(node: Node, orders: &[Ordering], operand: Node) -> bool {
    let order = match (node.kind(), operand.kind()) {
        (Kind::Null, Kind::Null) => return orders == [Ordering::Equal],
        (Kind::Boolean(one), Kind::Boolean(other)) => Some(one.cmp(&other)),
        (Kind::String(one), Kind::String(other)) => Some(one.cmp(other)),
        (Kind::Number(one), Kind::Number(other)) => compare(one, other),
        _ => None,
    };
    order.is_some_and(|order| orders.contains(&order))
}

/// Valkey compares integers as signed ones if either is negative.
fn compare(one: Number, other: Number) -> Option<Ordering> {
    let bits = |number| match number {
        Number::Integer(it) => Some((it as u64, it < 0)),
        Number::Unsigned(it) => Some((it, false)),
        Number::Float(_) => None,
    };
    match (bits(one), bits(other)) {
        (Some((one, false)), Some((other, false))) => Some(one.cmp(&other)),
        (Some((one, _)), Some((other, _))) => Some((one as i64).cmp(&(other as i64))),
        _ => one.to_float().partial_cmp(&other.to_float()),
    }
}
