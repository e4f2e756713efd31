//! Chooses the best of a query's matches by one value, before any row is loaded.

use std::borrow::Borrow;
use std::cmp::Ordering;

use ringfort_resp::error::Error;

use super::columns::{Load, Loader};
use crate::best::Best;
use crate::budget::Budget;
use crate::value::Value;

/// The estimated time to compare a value with the worst one that is kept.
const COMPARISON_NS: usize = 8;

/// An order of matches. Those without a value are always last.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    Ascending,
    /// Of equal matches, the later one comes first.
    Descending,
    /// Like `Descending`, but the earlier one comes first.
    BestScoreFirst,
}

/// A match, with the value that orders it.
struct Candidate<V> {
    value: V,
    document: u32,
}

impl Direction {
    /// Orders two matches by their values. `tie_order` is that of their documents.
    #[inline]
    pub fn compare(self, one: &Value, other: &Value, tie_order: Ordering) -> Ordering {
        let order = one.sort_order(other, self != Direction::Ascending);
        order.then(if self == Direction::Descending { tie_order.reverse() } else { tie_order })
    }

    #[inline]
    fn compare_candidates<V: Borrow<Value>>(
        self,
        one: &Candidate<V>,
        other: &Candidate<V>,
    ) -> Ordering {
        self.compare(one.value.borrow(), other.value.borrow(), one.document.cmp(&other.document))
    }
}

/// Returns the first `count` matches in the order of the values that `load` yields.
pub fn best(
    loader: &mut Loader,
    load: &Load,
    direction: Direction,
    count: usize,
    budget: &mut Budget,
) -> Result<Vec<u32>, Error> {
    budget.spend(loader.matches.documents.len() as usize, COMPARISON_NS)?;
    match load {
        Load::Score => best_by_score(loader, count, budget),
        Load::Column(field) | Load::Folded(field) => {
            best_by_column(loader, *field, direction, count)
        }
        _ => {
            let view = loader.matches.view.clone();
            let documents = loader.matches.documents.clone();
            let mut best = Best::new(count, |one, other| direction.compare_candidates(one, other));
            for document in view.contents.read_ahead(documents.iter()) {
                best.push(Candidate { value: loader.value(load, document, budget)?, document });
            }
            Ok(documents_of(best.into_sorted()))
        }
    }
}

fn best_by_score(loader: &Loader, count: usize, budget: &mut Budget) -> Result<Vec<u32>, Error> {
    let direction = Direction::BestScoreFirst;
    let mut best = Best::new(count, |one, other| direction.compare_candidates(one, other));
    for block in loader.matches.blocks() {
        let scores = loader.scores.of(&loader.matches, &block, budget)?;
        let mut bound = None;
        for (document, score) in block.into_iter().zip(scores) {
            // The documents ascend, so one with an equal score is no better either.
            if bound.is_some_and(|bound| score <= bound) {
                continue;
            }
            best.push(Candidate { value: Value::Number(score), document });
            bound = best.bound().and_then(|worst| worst.value.to_number());
        }
    }
    Ok(documents_of(best.into_sorted()))
}

fn best_by_column(
    loader: &Loader,
    field: usize,
    direction: Direction,
    count: usize,
) -> Result<Vec<u32>, Error> {
    let column = loader.matches.view.contents.column(field)?;
    let mut best = Best::new(count, |one, other| direction.compare_candidates(one, other));
    let offer = |document| best.push(Candidate { value: column.get(document), document });
    // In the order of the ties, an equal value never displaces another.
    let documents = loader.matches.documents.iter();
    if direction == Direction::Descending {
        documents.rev().for_each(offer);
    } else {
        documents.for_each(offer);
    }
    Ok(documents_of(best.into_sorted()))
}

fn documents_of<V>(candidates: Vec<Candidate<V>>) -> Vec<u32> {
    candidates.into_iter().map(|candidate| candidate.document).collect()
}
