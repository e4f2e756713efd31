//! Parses the commands that find series by their labels.

use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};

use super::filter::Filter;
use super::{Grouping, Kind, Query, Ranges, Shown};
use crate::aggregator::Aggregator;
use crate::range::{RangeQuery, Words};
use crate::samples::Order;

/// Redis's limit.
const SELECTED_LABELS_MAX: usize = 50;

/// The keywords that end the list after SELECTED_LABELS.
const KEYWORDS: [&str; 10] = [
    "withlabels",
    "aggregation",
    "limit",
    "groupby",
    "reduce",
    "filter",
    "filter_by_value",
    "filter_by_ts",
    "count",
    "excludeempty",
];

impl Query {
    /// Parses TS.MGET, TS.MRANGE, TS.MREVRANGE, TS.QUERYINDEX or TS.QUERYLABELS.
    pub fn parse(args: &Args) -> Result<Query, Error> {
        let words = &mut Words::new(args, 0);
        if words.accept("ts.queryindex") {
            Ok(Query { kind: Kind::Keys, filter: Filter::parse(words)?, shown: Shown::Nothing })
        } else if words.accept("ts.querylabels") {
            parse_labels(words)
        } else if words.accept("ts.mget") {
            parse_last(words)
        } else if words.accept("ts.mrange") {
            parse_ranges(words, Order::OldestFirst)
        } else if words.accept("ts.mrevrange") {
            parse_ranges(words, Order::NewestFirst)
        } else {
            Err(Error::SYNTAX)
        }
    }
}

fn parse_labels(words: &mut Words) -> Result<Query, Error> {
    let kind = if words.accept("labels") {
        Kind::LabelNames
    } else if words.accept("values") {
        Kind::LabelValues(words.required()?.into())
    } else {
        return Err(Error::syntax("ERR TSDB: unknown subtype, must be one of LABELS|VALUES"));
    };
    let filter = match (words.accept("filter"), words.peek()) {
        (false, None) => Filter::default(),
        (false, Some(_)) => {
            return Err(Error::syntax("ERR TSDB: unknown argument, expected FILTER"));
        }
        (true, None) => {
            return Err(Error::syntax("ERR TSDB: FILTER given with no filter expressions"));
        }
        (true, Some(_)) => Filter::parse(words)?,
    };
    Ok(Query { kind, filter, shown: Shown::Nothing })
}

fn parse_last(words: &mut Words) -> Result<Query, Error> {
    let mut shown = Shown::Nothing;
    let mut has_latest = false;
    while !words.accept("filter") {
        if words.accept("latest") {
            has_latest = true;
        } else if !parse_shown(words, &mut shown)? {
            words.required()?;
        }
    }
    Ok(Query { kind: Kind::Last { has_latest }, filter: Filter::parse(words)?, shown })
}

fn parse_ranges(words: &mut Words, order: Order) -> Result<Query, Error> {
    let mut shown = Shown::Nothing;
    let mut filter = None;
    let mut grouping = None;
    let mut omits_empty = false;
    let range = RangeQuery::parse(words, 1, order, |words| {
        if words.accept("filter") {
            filter = Some(parse_filter(words)?);
        } else if words.accept("excludeempty") {
            omits_empty = true;
        } else if words.accept("groupby") {
            check(filter.is_some(), "ERR TSDB: GROUPBY should always come after filter")?;
            grouping = Some(parse_grouping(words)?);
        } else if !parse_shown(words, &mut shown)? {
            words.next();
        }
        Ok(())
    })?;
    let filter = filter.ok_or(Error::syntax("ERR TSDB: missing FILTER argument"))?;
    if grouping.is_some() {
        check(!omits_empty, "ERR TSDB: EXCLUDEEMPTY is not allowed with GROUPBY")?;
        check(
            range.width(0) == 1,
            "ERR TSDB: GROUPBY is not allowed when multiple aggregators are specified",
        )?;
    }
    Ok(Query {
        kind: Kind::Ranges(Box::new(Ranges { range, grouping, omits_empty })),
        filter,
        shown,
    })
}

fn check(holds: bool, error: &'static str) -> CommandResult {
    if holds { Ok(()) } else { Err(Error::syntax(error)) }
}

fn parse_filter(words: &mut Words) -> Result<Filter, Error> {
    let conditions = words.until(&["groupby", "excludeempty"]);
    check(!conditions.is_empty(), "ERR TSDB: missing labels for filter argument")?;
    Filter::parse(conditions.into_iter())
}

fn parse_grouping(words: &mut Words) -> Result<Grouping, Error> {
    let label = words.required()?.into();
    let has_keyword = words.accept("reduce");
    let reducer = Aggregator::named(words.required()?);
    if !has_keyword || words.peek().is_some() {
        return Err(words.arity_error());
    }
    let is_valid =
        |it: &Aggregator| !matches!(it, Aggregator::First | Aggregator::Last | Aggregator::Twa);
    let reducer =
        reducer.filter(is_valid).ok_or(Error::syntax("ERR TSDB: Invalid reducer type"))?;
    Ok(Grouping { label, reducer })
}

/// Parses WITHLABELS or SELECTED_LABELS. Returns `false` if neither is next.
fn parse_shown(words: &mut Words, shown: &mut Shown) -> Result<bool, Error> {
    let new = if words.accept("withlabels") {
        Shown::All
    } else if words.accept("selected_labels") {
        Shown::Selected(words.until(&KEYWORDS).into_iter().map(Box::from).collect())
    } else {
        return Ok(false);
    };
    let is_mixed = matches!(
        (&*shown, &new),
        (Shown::All, Shown::Selected(_)) | (Shown::Selected(_), Shown::All)
    );
    check(!is_mixed, "ERR TSDB: cannot accept WITHLABELS and SELECT_LABELS together")?;
    if let Shown::Selected(names) = &new {
        check(!names.is_empty(), "ERR TSDB: SELECT_LABELS should have at least 1 parameter")?;
        check(names.len() <= SELECTED_LABELS_MAX, "ERR TSDB: reached max size for SELECT_LABELS")?;
    }
    *shown = new;
    Ok(true)
}
