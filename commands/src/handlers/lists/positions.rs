//! LPOS: finds the indices of an element in a list.

use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::number;
use ringfort_store::Type;
use ringfort_store::values::list::ListRef;

use crate::cost;
use crate::handlers::context::Cx;

/// Implements `LPOS key element [RANK rank] [COUNT num-matches] [MAXLEN len]`.
pub fn lpos(cx: &mut Cx, args: &Args) -> CommandResult {
    let options = LposOptions::parse(args)?;
    let key = cx.keys.key(args.at(1));
    let value = cx.keys.read_collection(&key, Type::List)?;
    let list = value.map(ListRef::of);
    if let Some(list) = list.filter(|_| cost::exceeds(all(options.len_max), cost::SCAN)) {
        let wanted = options.count.map_or(1, all).saturating_add(options.rank as usize - 1);
        check_search(list, args.at(2), options.is_backwards, wanted)?;
    }
    let found = list.map_or(Vec::new(), |list| options.find(list, args.at(2)));
    match options.count {
        Some(_) => cx.reply.array_of(found, |reply, index| reply.int(index as i64)),
        None => cx.reply.or_null(found.first(), |reply, index| reply.int(*index as i64)),
    }
    Ok(())
}

struct LposOptions {
    /// The absolute value of LPOS's RANK: the number of the first match to return, counted from 1.
    rank: u64,
    /// Whether LPOS searches from the tail of the list, as a negative RANK requests.
    is_backwards: bool,
    /// The COUNT of LPOS: the maximum number of matches to return, or 0 for all. With `None`, the
    /// first match is returned as a single value instead of an array.
    count: Option<usize>,
    /// The MAXLEN of LPOS: the maximum number of list elements to examine, or 0 for all.
    len_max: usize,
}

impl LposOptions {
    fn parse(args: &Args) -> Result<LposOptions, Error> {
        let mut options = LposOptions { rank: 1, is_backwards: false, count: None, len_max: 0 };
        let natural = |text, error| number::parse_count(text).ok_or(Error::new(error));
        for at in (3..args.len()).step_by(2) {
            let value = args.get(at + 1).ok_or(Error::SYNTAX)?;
            if args.is(at, "rank") {
                match number::negatable(value)? {
                    0 => return Err(Error::RANK_ZERO),
                    rank => (options.rank, options.is_backwards) = (rank.unsigned_abs(), rank < 0),
                }
            } else if args.is(at, "count") {
                options.count = Some(natural(value, "ERR COUNT can't be negative")?);
            } else if args.is(at, "maxlen") {
                options.len_max = natural(value, "ERR MAXLEN can't be negative")?;
            } else {
                return Err(Error::SYNTAX);
            }
        }
        Ok(options)
    }

    /// Returns the indices of the list elements equal to `text`, as LPOS's RANK, COUNT and MAXLEN
    /// select them.
    fn find(&self, list: ListRef, text: &[u8]) -> Vec<usize> {
        let wanted = self.count.map_or(1, all);
        let mut matches = 0;
        let mut found = Vec::new();
        list.find(text, self.is_backwards, all(self.len_max), |index| {
            matches += 1;
            if matches >= self.rank {
                found.push(index);
            }
            found.len() < wanted
        });
        found
    }
}

/// Converts a limit for which 0 means none.
fn all(number: usize) -> usize {
    if number == 0 { usize::MAX } else { number }
}

/// Checks the [`cost`] of finding `wanted` elements that equal `text`. A search in a long list is
/// still short if they are near the end at which it starts.
#[inline]
pub(super) fn check_search(
    list: ListRef,
    text: &[u8],
    is_backwards: bool,
    wanted: usize,
) -> CommandResult {
    /// Beyond this, searching twice costs more than a job.
    const NEAR_MAX: usize = 4096;
    let near = cost::steps_max(cost::SCAN).min(NEAR_MAX);
    let len = list.len();
    if cost::exceeds(len, cost::SCAN) && wanted <= near {
        let mut missing = wanted;
        list.find(text, is_backwards, near, |_| {
            missing -= 1;
            missing > 0
        });
        if missing == 0 {
            return Ok(());
        }
    }
    cost::check(len, cost::SCAN)
}
