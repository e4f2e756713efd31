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
        let options = args.from(keys.end + 1);
        let count = match options.len() >= 2 && options.is(0, "count") {
            true => positive(keys.end + 2, "ERR count should be greater than 0")?,
            false if options.is_empty() => 1,
            false => return Err(Error::SYNTAX),
        };
        if options.len() > 2 { Err(Error::SYNTAX) } else { Ok(MultiPop { keys, end, count }) }
    }
}
