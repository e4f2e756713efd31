//! The commands that combine sorted sets or sets: ZUNION, ZINTER, ZDIFF, their STORE variants, and
//! ZINTERCARD.
//!
//! Members of a plain set have the score 1.

use ringfort_collections::key::same_bytes;
use ringfort_collections::listpack::Element;
use ringfort_core::keyspace::keys::Keys;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::number;
use ringfort_sort::ColdSort;
use ringfort_store::values::algebra::{Operand, Probe, each_in_difference};
use ringfort_store::values::member_map::MemberMap;
use ringfort_store::values::set::MemberLookup;
use ringfort_store::values::sorted_set::{ScoredMembers, sort};
use ringfort_store::{Hasher, Type};

use super::{reply_pair, start_pairs, store};
use crate::handlers::context::Cx;
use crate::handlers::set_algebra::Operation;
use crate::handlers::{check_algebra, count_common_members};

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Aggregate {
    #[default]
    Sum,
    Min,
    Max,
    /// `AGGREGATE COUNT` of ZUNION and ZINTER: a member's score is the sum of the weights of the
    /// inputs that contain it.
    Count,
}

impl Aggregate {
    /// Returns the score that one input key of ZUNION or ZINTER contributes for a member:
    /// `score * weight`, or just `weight` for `AGGREGATE COUNT`.
    fn weigh(self, score: f64, weight: f64) -> f64 {
        if self == Aggregate::Count { weight } else { score * weight }
    }

    fn of(self, one: f64, other: f64) -> f64 {
        match self {
            // The sum of +inf and -inf is defined as 0.
            Aggregate::Sum | Aggregate::Count => zero_if_nan(one + other),
            Aggregate::Min if other < one => other,
            Aggregate::Max if other > one => other,
            Aggregate::Min | Aggregate::Max => one,
        }
    }
}

fn zero_if_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// One input key of ZUNION, ZINTER or ZDIFF, and its weight. The value is a sorted set or a set, or
/// `None` if the key is missing.
#[derive(Clone, Copy)]
struct Source<'a> {
    value: Option<Operand<'a>>,
    weight: f64,
    /// The name of an input key of ZUNION, ZINTER or ZDIFF, used to detect a key that is given
    /// twice.
    key: &'a [u8],
}

impl Source<'_> {
    fn len(&self) -> usize {
        self.value.map_or(0, Operand::len)
    }
}

/// The input keys and parsed options of ZUNION, ZINTER, ZDIFF or one of their variants.
struct CombineRequest<'a> {
    keys: Args<'a>,
    /// Whether each of the `keys` exists.
    are_there: Vec<bool>,
    /// The WEIGHTS of ZUNION or ZINTER: one score multiplier per input key, or empty if the option
    /// was not given.
    weights: Vec<f64>,
    aggregate: Aggregate,
    with_scores: bool,
    /// The LIMIT of ZINTERCARD, or 0 for no limit.
    limit: usize,
}

/// Which of the options WEIGHTS, WITHSCORES and LIMIT a sorted set union, intersection or
/// difference command accepts.
#[derive(Clone, Copy)]
struct AcceptedOptions {
    weights: bool,
    scores: bool,
    limit: bool,
}

/// Parses the `numkeys` argument at position `at`, and returns the keys that follow it.
fn parse_keys<'a>(args: &Args<'a>, at: usize) -> Result<Args<'a>, Error> {
    let count = number::integer(args.at(at))?;
    if count < 1 {
        let name = String::from_utf8_lossy(args.at(0)).to_ascii_lowercase();
        return Err(Error::text(format!(
            "ERR at least 1 input key is needed for '{name}' command"
        )));
    }
    let rest = args.from(at + 1);
    match usize::try_from(count) {
        Ok(count) if count <= rest.len() => Ok(rest.first(count)),
        _ => Err(Error::SYNTAX),
    }
}

impl<'a> CombineRequest<'a> {
    /// Parses the keys and options of a sorted set union, intersection or difference command, and
    /// looks up the keys in between. `at` is the position of `numkeys`, and `takes` says which
    /// options are allowed.
    fn parse(
        cx: &mut Cx,
        args: &Args<'a>,
        at: usize,
        takes: AcceptedOptions,
    ) -> Result<Self, Error> {
        let keys = parse_keys(args, at)?;
        let options = args.from(at + 1 + keys.len());
        let mut request = CombineRequest {
            keys,
            are_there: look_at(&mut cx.keys, keys)?,
            weights: Vec::new(),
            aggregate: Aggregate::default(),
            with_scores: false,
            limit: 0,
        };
        let mut at = 0;
        while at < options.len() {
            let left = options.len() - at;
            if takes.weights && left > keys.len() && options.is(at, "weights") {
                let weight = |text| {
                    number::parse_double(text).ok_or(Error::new("ERR weight value is not a float"))
                };
                let texts = options.from(at + 1).first(keys.len());
                request.weights = texts.iter().map(weight).collect::<Result<_, Error>>()?;
                at += keys.len() + 1;
            } else if takes.weights && left >= 2 && options.is(at, "aggregate") {
                request.aggregate = match () {
                    () if options.is(at + 1, "sum") => Aggregate::Sum,
                    () if options.is(at + 1, "min") => Aggregate::Min,
                    () if options.is(at + 1, "max") => Aggregate::Max,
                    () if options.is(at + 1, "count") => Aggregate::Count,
                    () => return Err(Error::SYNTAX),
                };
                at += 2;
            } else if takes.scores && options.is(at, "withscores") {
                request.with_scores = true;
                at += 1;
            } else if takes.limit && left >= 2 && options.is(at, "limit") {
                request.limit = number::parse_count(options.at(at + 1))
                    .ok_or(Error::new("ERR LIMIT can't be negative"))?;
                at += 2;
            } else {
                return Err(Error::SYNTAX);
            }
        }
        Ok(request)
    }
}

/// Looks up the input keys `names` of ZUNION, ZINTER or ZDIFF, which deletes expired ones and
/// counts hits and misses. Returns whether each key exists. Fails if a key is neither a sorted set
/// nor a set.
fn look_at(keys: &mut Keys, names: Args) -> Result<Vec<bool>, Error> {
    let look = |name| {
        let key = keys.key(name);
        match keys.read(&key).map(|entry| entry.value_type()) {
            None => Ok(false),
            Some(Type::SortedSet | Type::Set) => Ok(true),
            Some(_) => Err(Error::WRONG_TYPE),
        }
    };
    names.iter().map(look).collect()
}

/// Like [`unchecked_sources`], and checks the cost of building the operation's result.
fn sources<'a>(
    keys: &'a Keys,
    request: &CombineRequest<'a>,
    operation: Operation,
) -> Result<Vec<Source<'a>>, Error> {
    let sources = unchecked_sources(keys, request);
    check_algebra(sources.iter().map(|it| it.value), operation)?;
    Ok(sources)
}

/// Borrows the values of the input keys of a sorted set union, intersection or difference.
fn unchecked_sources<'a>(keys: &'a Keys, request: &CombineRequest<'a>) -> Vec<Source<'a>> {
    let database = &keys.keyspace.databases[keys.database];
    let source = |(index, name): (usize, &'a [u8])| {
        let entry = request.are_there[index]
            .then(|| database.get(&keys.keyspace.hasher.key(name)))
            .flatten();
        let weight = request.weights.get(index).copied().unwrap_or(1.0);
        Source { value: entry.map(|entry| Operand::of(entry.value())), weight, key: name }
    };
    request.keys.iter().enumerate().map(source).collect()
}

/// Calls `f` with each member that is in all `sources` (sorted sets or sets), and with the
/// `aggregate` of its weighted scores, until `f` returns `false`. The caller puts the smallest
/// input first.
fn intersect<'a>(
    sources: &[Source<'a>],
    aggregate: Aggregate,
    hasher: &Hasher,
    mut f: impl FnMut(Element<'a>, f64) -> bool,
) {
    // A missing key sorts first, so none of the others is missing.
    let [first @ Source { value: Some(smallest), .. }, others @ ..] = sources else { return };
    let mut probes = Probe::each(others.iter().filter_map(|other| other.value));
    smallest.each_while(|member, score| {
        let mut sought = MemberLookup::new(member, hasher);
        let mut sum = zero_if_nan(aggregate.weigh(score, first.weight));
        for (other, probe) in others.iter().zip(&mut probes) {
            let is_first = same_bytes(other.key, first.key);
            let found = if is_first { Some(score) } else { probe.score(&mut sought) };
            let Some(found) = found else { return true };
            sum = aggregate.of(sum, aggregate.weigh(found, other.weight));
        }
        f(member, sum)
    });
}

/// Adds each member of any of `sources` to `members`, with the `aggregate` of its weighted scores.
/// The caller puts the largest input last.
fn unite(sources: &[Source], aggregate: Aggregate, hasher: &Hasher, members: &mut ScoredMembers) {
    // No later input looks for the members of the last, so they are not indexed.
    let indexed = sources.len() - 1;
    let expected = sources[..indexed].last().map_or(0, Source::len);
    let mut positions = MemberMap::with_capacity(hasher, expected);
    for (index, source) in sources.iter().enumerate() {
        let Some(operand) = source.value else { continue };
        operand.for_each(|member, score| {
            let score = zero_if_nan(aggregate.weigh(score, source.weight));
            let known = if index < indexed {
                positions.get_or_insert(member, members.len())
            } else {
                positions.get(member)
            };
            match known.map(|position| members.score_mut(position)) {
                Some(sum) => *sum = aggregate.of(*sum, score),
                None => members.push(member, score),
            }
        });
    }
}

/// Computes the union, intersection or difference of `sources` (sorted sets or sets). Returns the
/// resulting members and scores, unsorted. A union or intersection combines the weighted scores
/// with `aggregate`; a difference keeps those of the first input.
fn combine(
    operation: Operation,
    mut sources: Vec<Source>,
    aggregate: Aggregate,
    hasher: &Hasher,
) -> ScoredMembers {
    if operation != Operation::Difference {
        // Scores are summed in this order, which affects floating-point rounding.
        sources.cold_sort_by_key(Source::len);
    }
    let mut members = ScoredMembers::default();
    match operation {
        Operation::Union => unite(&sources, aggregate, hasher, &mut members),
        Operation::Intersection => intersect(&sources, aggregate, hasher, |member, score| {
            members.push(member, score);
            true
        }),
        Operation::Difference => {
            if let [Source { value: Some(first), key, .. }, others @ ..] = &sources[..]
                && others.iter().all(|other| other.key != *key)
            {
                let others = others.iter().filter_map(|other| other.value).collect();
                each_in_difference(*first, others, hasher, |member, score| {
                    members.push(member, score);
                });
            }
        }
    }
    members
}

fn reply_combined(cx: &mut Cx, args: &Args, operation: Operation) -> CommandResult {
    let weights = operation != Operation::Difference;
    let takes = AcceptedOptions { weights, scores: true, limit: false };
    let request = CombineRequest::parse(cx, args, 1, takes)?;
    let sources = sources(&cx.keys, &request, operation)?;
    let result = combine(operation, sources, request.aggregate, &cx.keys.keyspace.hasher);
    let mut members = result.pairs();
    sort(&mut members);
    let reply = &mut cx.reply;
    if request.with_scores {
        start_pairs(reply, members.len());
        for (member, score) in members {
            reply_pair(reply, Element::Bytes(member), score);
        }
    } else {
        reply.array_of(members, |reply, (member, _)| reply.bulk(member));
    }
    Ok(())
}

fn store_combined(
    cx: &mut Cx,
    args: &Args,
    operation: Operation,
    event: &'static str,
) -> CommandResult {
    let weights = operation != Operation::Difference;
    let takes = AcceptedOptions { weights, scores: false, limit: false };
    let request = CombineRequest::parse(cx, args, 2, takes)?;
    let sources = sources(&cx.keys, &request, operation)?;
    let members = combine(operation, sources, request.aggregate, &cx.keys.keyspace.hasher);
    let count = members.len();
    let to = cx.keys.key(args.at(1));
    if store(cx, &to, &members, event)? {
        match request.aggregate {
            Aggregate::Count => cx.keys.propagate_value(&to),
            _ => cx.keys.propagate_verbatim(args),
        }
    }
    cx.reply.int(count as i64);
    Ok(())
}

/// Implements `ZUNION numkeys key [key …] [WEIGHTS weight …] [AGGREGATE SUM | MIN | MAX | COUNT]
/// [WITHSCORES]`.
pub fn zunion(cx: &mut Cx, args: &Args) -> CommandResult {
    reply_combined(cx, args, Operation::Union)
}

/// Implements `ZINTER numkeys key [key …] [WEIGHTS weight …] [AGGREGATE SUM | MIN | MAX | COUNT]
/// [WITHSCORES]`.
pub fn zinter(cx: &mut Cx, args: &Args) -> CommandResult {
    reply_combined(cx, args, Operation::Intersection)
}

/// Implements `ZDIFF numkeys key [key …] [WITHSCORES]`.
pub fn zdiff(cx: &mut Cx, args: &Args) -> CommandResult {
    reply_combined(cx, args, Operation::Difference)
}

/// Implements `ZUNIONSTORE destination numkeys key [key …] [WEIGHTS weight …]
/// [AGGREGATE SUM | MIN | MAX | COUNT]`.
pub fn zunionstore(cx: &mut Cx, args: &Args) -> CommandResult {
    store_combined(cx, args, Operation::Union, "zunionstore")
}

/// Implements `ZINTERSTORE destination numkeys key [key …] [WEIGHTS weight …]
/// [AGGREGATE SUM | MIN | MAX | COUNT]`.
pub fn zinterstore(cx: &mut Cx, args: &Args) -> CommandResult {
    store_combined(cx, args, Operation::Intersection, "zinterstore")
}

/// Implements `ZDIFFSTORE destination numkeys key [key …]`.
pub fn zdiffstore(cx: &mut Cx, args: &Args) -> CommandResult {
    store_combined(cx, args, Operation::Difference, "zdiffstore")
}

/// Implements `ZINTERCARD numkeys key [key …] [LIMIT limit]`.
pub fn zintercard(cx: &mut Cx, args: &Args) -> CommandResult {
    let takes = AcceptedOptions { weights: false, scores: false, limit: true };
    let request = CombineRequest::parse(cx, args, 1, takes)?;
    let sources = unchecked_sources(&cx.keys, &request);
    let limit = if request.limit == 0 { usize::MAX } else { request.limit };
    let operands = sources.iter().map(|source| source.value);
    let count = count_common_members(operands, limit, &cx.keys.keyspace.hasher)?;
    cx.reply.int(count as i64);
    Ok(())
}
