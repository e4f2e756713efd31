//! Parses the arguments shared by LMPOP, ZMPOP and their blocking variants:
//! `numkeys key [key …] end [COUNT count]`.

use std::ops::Range;

use ringfort_resp::args::Args;
use ringfort_resp::error::Error;
use ringfort_resp::text::number;

pub struct MultiPop<E> {
    /// The argument positions of the keys of LMPOP, ZMPOP or their blocking variants.
    pub keys: Range<usize>,
    pub end: E,
    pub count: usize,
}

impl<E> MultiPop<E> {
    /// Parses `numkeys key [key …] end [COUNT count]` of LMPOP, ZMPOP or their blocking variants.
    /// `at` is the position of `numkeys`. `end` parses the argument at a given position as the end
    /// to pop from, such as LEFT or MIN.
    pub fn parse(
        args: &Args,
        at: usize,
        end: impl FnOnce(usize) -> Result<E, Error>,
    ) -> Result<MultiPop<E>, Error> {
        let positive = |index: usize, refusal: &'static str| {
            let number = number::parse_integer(args.at(index)).filter(|&number| number > 0);
            number.map(|number| number as usize).ok_or(Error::new(refusal))
        };
        let key_count = positive(at, "ERR numkeys should be greater than 0")?;
        let keys = at + 1..key_count.saturating_add(at + 1);
        if keys.end >= args.len() {
            return Err(Error::SYNTAX);
        }
        let end = end(keys.end)?;
        let mut count = None;
        let mut index = keys.end + 1;
        while index < args.len() {
            if count.is_some() || !args.is(index, "count") || index + 1 == args.len() {
                return Err(Error::SYNTAX);
            }
            count = Some(positive(index + 1, "ERR count should be greater than 0")?);
            index += 2;
        }
        Ok(MultiPop { keys, end, count: count.unwrap_or(1) })
    }
}
