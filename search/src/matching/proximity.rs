//! How far apart the words of a query are in a document.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::Matched;
use crate::contents::Contents;
use crate::query::Proximity;

/// Returns the positions of each of `nodes` in ascending order. A node without any is left out.
pub(super) fn positions(contents: &Contents, nodes: &[Matched], document: u32) -> Vec<Vec<u32>> {
    let lists = nodes.iter().filter(|node| node.documents.contains(document)).map(|node| {
        let mut list = Vec::new();
        contents.tokens(document, |token| {
            if node.has(token) {
                list.push(token.position);
            }
        });
        list
    });
    lists.filter(|list| !list.is_empty()).collect()
}

/// Whether one position can be chosen from each list so that they are close enough.
pub fn is_close(lists: &[Vec<u32>], proximity: Proximity) -> bool {
    let [first, others @ ..] = lists else { return true };
    let span_max = u64::from(proximity.slop.unwrap_or(u32::MAX)) + others.len() as u64;
    let from =
        |list: &Vec<u32>, least: u32| list.get(list.partition_point(|it| *it < least)).copied();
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
    let mut window: BinaryHeap<_> =
        (0..lists.len()).map(|it| Reverse((lists[it][0], it, 0))).collect();
    let mut end = lists.iter().map(|list| list[0]).max();
    while let Some(Reverse((start, list, at))) = window.pop() {
        if is_short(start, end) {
            return true;
        }
        let Some(&next) = lists[list].get(at + 1) else { break };
        end = end.max(Some(next));
        window.push(Reverse((next, list, at + 1)));
    }
    false
}

/// Returns the divisor with which the older scorers penalise words that are far apart.
pub fn penalty(lists: &[Vec<u32>]) -> f64 {
    let nearest = |pair: &[Vec<u32>]| {
        let distances = pair[0].iter().flat_map(|position| {
            let at = pair[1].partition_point(|it| it < position);
            pair[1][at.saturating_sub(1)..pair[1].len().min(at + 1)]
                .iter()
                .map(|it| it.abs_diff(*position))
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
            is_close(lists, Proximity { slop: Some(slop), is_ordered })
        };
        let lists = [vec![1, 9], vec![4, 8]];
        assert!(close(&lists, 0, false) && close(&lists, 2, true) && !close(&lists, 1, true));
        // One occurrence is not a phrase of a repeated word.
        assert!(!close(&[vec![3], vec![3]], 0, true) && close(&[vec![3, 4], vec![3, 4]], 0, true));
    }
}
