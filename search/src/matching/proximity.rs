//! How far apart the words of a query are in a document.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::Matched;
use crate::contents::Contents;
use crate::query::Proximity;

/// The current position in one list. Cursors are ordered by that position first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Cursor {
    position: u32,
    list: usize,
    /// The index of `position` in the list.
    at: usize,
}

/// Finds where the words of some nodes are in a document, with one pass over its tokens.
pub(super) struct Positions<'a> {
    nodes: Vec<&'a Matched>,
    /// Most tokens are rejected by this alone.
    term_bits: u64,
    lists: Vec<Vec<u32>>,
    /// Whether punctuation in a Chinese text takes a position.
    pub counts_punctuation: bool,
}

impl<'a> Positions<'a> {
    pub fn new(nodes: Vec<&'a Matched>) -> Positions<'a> {
        let term_bits = nodes.iter().fold(0, |bits, node| bits | node.term_bits());
        Positions {
            lists: vec![Vec::new(); nodes.len()],
            nodes,
            term_bits,
            counts_punctuation: false,
        }
    }

    /// Returns each node's positions in ascending order. A node without any is left out. The
    /// document must match all nodes.
    pub fn of(&mut self, contents: &Contents, document: u32) -> &[Vec<u32>] {
        self.lists.iter_mut().for_each(Vec::clear);
        let mut punctuation = 0;
        contents.tokens(document, |token| {
            punctuation += u32::from(self.counts_punctuation && token.follows_punctuation);
            if self.term_bits >> (token.term % u64::BITS) & 1 == 0 {
                return;
            }
            for (node, list) in self.nodes.iter().zip(&mut self.lists) {
                if node.has(token) {
                    list.push(token.position.wrapping_add(punctuation));
                }
            }
        });
        let mut len = 0;
        for position in 0..self.lists.len() {
            if !self.lists[position].is_empty() {
                self.lists.swap(len, position);
                len += 1;
            }
        }
        &self.lists[..len]
    }
}

/// Whether one position can be chosen from each list so that they are close enough. Each list must
/// be in ascending order and not empty.
pub fn is_close(lists: &[Vec<u32>], proximity: Proximity) -> bool {
    let [first, others @ ..] = lists else { return true };
    let span_max = u64::from(proximity.slop.unwrap_or(u32::MAX)) + others.len() as u64;
    let from = |list: &Vec<u32>, least: u32| {
        list.get(list.partition_point(|position| *position < least)).copied()
    };
    let is_short = |start: u32, end: Option<u32>| {
        end.is_some_and(|end| u64::from(end.abs_diff(start)) <= span_max)
    };
    if proximity.is_ordered {
        let end = |start| {
            others.iter().try_fold(start, |last: u32, list| from(list, last.checked_add(1)?))
        };
        return first.iter().any(|start| is_short(*start, end(*start)));
    }
    // A window has one position of each list, and moves by advancing its first one.
    let first_of = |list: usize| Reverse(Cursor { position: lists[list][0], list, at: 0 });
    let mut window: BinaryHeap<_> = (0..lists.len()).map(first_of).collect();
    let mut end = lists.iter().map(|list| list[0]).max();
    while let Some(Reverse(Cursor { position: start, list, at })) = window.pop() {
        if is_short(start, end) {
            return true;
        }
        let Some(&next) = lists[list].get(at + 1) else { break };
        end = end.max(Some(next));
        window.push(Reverse(Cursor { position: next, list, at: at + 1 }));
    }
    false
}

/// Returns the divisor with which the older scorers penalise words that are far apart.
pub fn penalty(lists: &[Vec<u32>]) -> f64 {
    let nearest = |pair: &[Vec<u32>]| {
        let left = &pair[0];
        let right = &pair[1];
        let distances = left.iter().flat_map(|position| {
            let at = right.partition_point(|other| other < position);
            let neighbours = &right[at.saturating_sub(1)..right.len().min(at + 1)];
            neighbours.iter().map(|other| other.abs_diff(*position))
        });
        f64::from(distances.min().unwrap_or(0)).powi(2)
    };
    lists.windows(2).map(nearest).sum::<f64>().sqrt().floor().max(1.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slop_counts_the_words_in_between() {
        let close = |lists: &[Vec<u32>], slop, is_ordered| {
            is_close(lists, Proximity { slop: Some(slop), is_ordered, is_word: false })
        };
        let lists = [vec![1, 9], vec![4, 8]];
        assert!(close(&lists, 0, false), "8 and 9 are adjacent in any order");
        assert!(close(&lists, 2, true), "two words are between 1 and 4");
        assert!(!close(&lists, 1, true), "no pair in order has fewer than two words between");
        assert!(!close(&[vec![3], vec![3]], 0, true), "one occurrence is not a repeated word");
        assert!(close(&[vec![3, 4], vec![3, 4]], 0, true), "two occurrences are a repeated word");
    }
}
