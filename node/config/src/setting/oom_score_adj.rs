//! `oom-score-adj-values`: for a primary, a replica and a background child.

use super::loose_integer;
use crate::directive::{Reason, Setting, ValueSyntax};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct OomScoreAdjValues(pub [i32; 3]);

impl Setting for OomScoreAdjValues {
    fn parse(_: &Self, _: &ValueSyntax, words: &[Vec<u8>]) -> Result<Self, Reason> {
        let words: &[_; 3] = words.try_into().map_err(|_| "wrong number of arguments")?;
        let score = |word: &Vec<u8>| loose_integer(word).filter(|it| (-2000..=2000).contains(it));
        match words.each_ref().map(score) {
            [Some(primary), Some(replica), Some(child)] => {
                Ok(OomScoreAdjValues([primary, replica, child].map(|score| score as i32)))
            }
            _ => {
                Err("Invalid oom-score-adj-values, elements must be between -2000 and 2000.".into())
            }
        }
    }

    fn show(&self, _: &ValueSyntax) -> Vec<u8> {
        let [primary, replica, child] = self.0;
        format!("{primary} {replica} {child}").into_bytes()
    }
}
