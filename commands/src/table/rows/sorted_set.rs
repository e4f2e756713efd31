//! The sorted set commands.

use ringfort_store::PointRead;

use super::common::*;
use crate::handlers::sorted_sets::{combine, pop, range, read, write};
use crate::table::build::*;
use crate::table::spec::{Argument, KeySpec, KeysHandler, Spec, WaitsFor};

const WITHSCORES: Argument = token("withscores", "WITHSCORES").optional();
const WEIGHTS: Argument = integer("weight").token("WEIGHTS").optional().multiple();
const AGGREGATE: Argument = one_of(
    "aggregate",
    &[
        token("sum", "SUM"),
        token("min", "MIN"),
        token("max", "MAX"),
        token("count", "COUNT").since("8.8.0"),
    ],
)
.token("AGGREGATE")
.optional();
const SOURCES: Argument = key("key").key_spec(1).multiple();
const MIN_OR_MAX: Argument = one_of("where", &[token("min", "MIN"), token("max", "MAX")]);
const SORT_BY: Argument =
    one_of("sortby", &[token("byscore", "BYSCORE"), token("bylex", "BYLEX")]).optional();
const RANGE_LIMIT: Argument =
    block("offset_count", &[integer("offset"), integer("count")]).token("LIMIT").optional();

const O_LOG: &str = "O(log(N)) for N members";
const O_RETURNED: &str = "O(log(N)+M) to return M of N members";
const O_REMOVED: &str = "O(log(N)+M) to remove M of N members";
const O_POPPED: &str = "O(log(N)*M) to pop M of N members";
const O_UNION: &str = "O(N+M*log(M)) for N input members and M result members";
const O_INTERSECTION: &str =
    "O(N*K+M*log(M)) for K sets, N members in the smallest and M in the result";
const O_DIFFERENCE: &str =
    "O(L+(N-K)*log(N)) for L input members, N in the first set and K in the result";

/// Starts the row of a command that removes a range of members.
const fn remove_range(name: &'static str, handler: KeysHandler) -> Spec {
    Spec::new(name, 4).run(handler).flags("write").keys(const { &[KeySpec::at(1, "RW delete")] })
}

/// Starts the row of ZUNIONSTORE, ZINTERSTORE or ZDIFFSTORE.
const fn combine_and_store(name: &'static str, handler: KeysHandler) -> Spec {
    Spec::new(name, -4)
        .run(handler)
        .flags("write denyoom")
        .keys(const { &[KeySpec::at(1, "OW update"), KeySpec::counted(2, "RO access")] })
}

/// Starts the row of a command that combines sorted sets without storing the result.
const fn combine_and_reply(name: &'static str, handler: KeysHandler) -> Spec {
    Spec::new(name, -3)
        .run(handler)
        .flags("readonly")
        .keys(const { &[KeySpec::counted(1, "RO access")] })
}

/// Starts the row of ZRANGE or one of its older variants.
const fn read_range(name: &'static str, handler: KeysHandler) -> Spec {
    Spec::new(name, -4)
        .run(handler)
        .point_read(PointRead::Value)
        .flags("readonly")
        .keys(const { &[KeySpec::at(1, "RO access")] })
}

/// Starts the row of a command that looks up scores or ranks.
const fn look_up(name: &'static str, arity: i16, handler: KeysHandler) -> Spec {
    Spec::new(name, arity)
        .run(handler)
        .point_read(PointRead::Value)
        .flags("readonly fast")
        .keys(const { &[KeySpec::at(1, "RO access")] })
}

/// Starts the row of BZPOPMIN or BZPOPMAX.
const fn pop_or_block(name: &'static str, handler: KeysHandler) -> Spec {
    Spec::new(name, -3)
        .run(handler)
        .flags("write blocking fast")
        .waits_for(WaitsFor::SortedSet)
        .keys(const { &[KeySpec::range(1, -2, "RW access delete")] })
        .arguments(const { &[KEY.multiple(), double("timeout")] })
        .history(&[("6.0.0", "`timeout` can be fractional.")])
}

pub const COMMANDS: &[Spec] = &[
    Spec::new("zadd", -4)
        .run(write::zadd)
        .flags("write denyoom fast")
        .keys(&[KeySpec::at(1, "RW update")])
        .arguments(&[
            KEY,
            NX_OR_XX.since("3.0.2"),
            one_of("comparison", &[token("gt", "GT"), token("lt", "LT")]).since("6.2.0").optional(),
            token("change", "CH").since("3.0.2").optional(),
            token("increment", "INCR").since("3.0.2").optional(),
            block("score_member", &[double("score"), string("member")]).multiple(),
        ])
        .docs(
            "1.2.0",
            "O(M*log(N)) to add M members to a sorted set of N",
            "Adds members to a sorted set, or updates their scores.",
        )
        .history(&[
            ("2.4.0", "Accepts multiple members."),
            ("3.0.2", "`XX`, `NX`, `CH` and `INCR`."),
            ("6.2.0", "`GT` and `LT`."),
        ]),
    Spec::new("zincrby", 4)
        .run(write::zincrby)
        .flags("write denyoom fast")
        .keys(&[KeySpec::at(1, "RW access update")])
        .arguments(&[KEY, integer("increment"), string("member")])
        .docs("1.2.0", O_LOG, "Adds to a member's score. A missing member counts as 0."),
    Spec::new("zrem", -3)
        .run(write::zrem)
        .flags("write fast")
        .keys(&[KeySpec::at(1, "RW delete")])
        .arguments(&[KEY, string("member").multiple()])
        .docs(
            "1.2.0",
            "O(M*log(N)) to remove M of N members",
            "Removes members from a sorted set, and deletes the set if it becomes empty.",
        )
        .history(&[("2.4.0", "Accepts multiple members.")]),
    remove_range("zremrangebyscore", write::zremrangebyscore)
        .arguments(&[KEY, double("min"), double("max")])
        .docs("1.2.0", O_REMOVED, "Removes the members in a range of scores."),
    remove_range("zremrangebyrank", write::zremrangebyrank)
        .arguments(&[KEY, integer("start"), integer("stop")])
        .docs("2.0.0", O_REMOVED, "Removes the members in a range of ranks."),
    remove_range("zremrangebylex", write::zremrangebylex)
        .arguments(&[KEY, string("min"), string("max")])
        .docs(
            "2.8.9",
            O_REMOVED,
            "Removes the members in a lexicographic range. All scores must be equal.",
        ),
    combine_and_store("zunionstore", combine::zunionstore)
        .arguments(&[key("destination"), NUMKEYS, SOURCES, WEIGHTS, AGGREGATE])
        .docs("2.0.0", O_UNION, "Stores the union of sorted sets under a key."),
    combine_and_store("zinterstore", combine::zinterstore)
        .arguments(&[key("destination"), NUMKEYS, SOURCES, WEIGHTS, AGGREGATE])
        .docs("2.0.0", O_INTERSECTION, "Stores the intersection of sorted sets under a key."),
    combine_and_store("zdiffstore", combine::zdiffstore)
        .arguments(&[key("destination"), NUMKEYS, SOURCES])
        .docs(
            "6.2.0",
            O_DIFFERENCE,
            "Stores the members of the first sorted set that are in none of the others.",
        ),
    combine_and_reply("zunion", combine::zunion)
        .arguments(&[NUMKEYS, KEY.multiple(), WEIGHTS, AGGREGATE, WITHSCORES])
        .docs("6.2.0", O_UNION, "Returns the union of sorted sets."),
    combine_and_reply("zinter", combine::zinter)
        .arguments(&[NUMKEYS, KEY.multiple(), WEIGHTS, AGGREGATE, WITHSCORES])
        .docs("6.2.0", O_INTERSECTION, "Returns the intersection of sorted sets."),
    combine_and_reply("zintercard", combine::zintercard)
        .arguments(&[NUMKEYS, KEY.multiple(), LIMIT])
        .docs(
            "7.0.0",
            "O(N*K) for K sets and N members in the smallest",
            "Counts the members of the intersection of sorted sets.",
        ),
    combine_and_reply("zdiff", combine::zdiff)
        .arguments(&[NUMKEYS, KEY.multiple(), WITHSCORES])
        .docs(
            "6.2.0",
            O_DIFFERENCE,
            "Returns the members of the first sorted set that are in none of the others.",
        ),
    read_range("zrange", range::zrange)
        .arguments(&[
            KEY,
            string("start"),
            string("stop"),
            SORT_BY.since("6.2.0"),
            token("rev", "REV").since("6.2.0").optional(),
            RANGE_LIMIT.since("6.2.0"),
            WITHSCORES,
        ])
        .docs(
            "1.2.0",
            O_RETURNED,
            "Returns a range of members by rank, score or lexicographic order.",
        )
        .history(&[("6.2.0", "`REV`, `BYSCORE`, `BYLEX` and `LIMIT`.")]),
    Spec::new("zrangestore", -5)
        .run(range::zrangestore)
        .flags("write denyoom")
        .keys(&[KeySpec::at(1, "OW update"), KeySpec::at(2, "RO access")])
        .arguments(&[
            key("dst"),
            key("src").key_spec(1),
            string("min"),
            string("max"),
            SORT_BY,
            token("rev", "REV").optional(),
            RANGE_LIMIT,
        ])
        .docs(
            "6.2.0",
            "O(log(N)+M) to store M of N members",
            "Stores the members in a range under another key.",
        ),
    read_range("zrangebyscore", range::zrangebyscore)
        .arguments(&[KEY, double("min"), double("max"), WITHSCORES.since("2.0.0"), RANGE_LIMIT])
        .docs("1.0.5", O_RETURNED, "Returns the members whose scores are in a range.")
        .history(&[("2.0.0", "`WITHSCORES`.")])
        .deprecated("6.2.0", "`ZRANGE` with the `BYSCORE` argument"),
    read_range("zrevrangebyscore", range::zrevrangebyscore)
        .arguments(&[KEY, double("max"), double("min"), WITHSCORES, RANGE_LIMIT])
        .docs(
            "2.2.0",
            O_RETURNED,
            "Returns the members whose scores are in a range, the highest first.",
        )
        .history(&[("2.1.6", "`min` and `max` can be exclusive bounds.")])
        .deprecated("6.2.0", "`ZRANGE` with the `REV` and `BYSCORE` arguments"),
    read_range("zrangebylex", range::zrangebylex)
        .arguments(&[KEY, string("min"), string("max"), RANGE_LIMIT])
        .docs(
            "2.8.9",
            O_RETURNED,
            "Returns the members in a lexicographic range. All scores must be equal.",
        )
        .deprecated("6.2.0", "`ZRANGE` with the `BYLEX` argument"),
    read_range("zrevrangebylex", range::zrevrangebylex)
        .arguments(&[KEY, string("max"), string("min"), RANGE_LIMIT])
        .docs(
            "2.8.9",
            O_RETURNED,
            "Returns the members in a lexicographic range, in reverse. All scores must be equal.",
        )
        .deprecated("6.2.0", "`ZRANGE` with the `REV` and `BYLEX` arguments"),
    look_up("zcount", 4, read::zcount).arguments(&[KEY, double("min"), double("max")]).docs(
        "2.0.0",
        O_LOG,
        "Counts the members whose scores are in a range.",
    ),
    look_up("zlexcount", 4, read::zlexcount).arguments(&[KEY, string("min"), string("max")]).docs(
        "2.8.9",
        O_LOG,
        "Counts the members in a lexicographic range. All scores must be equal.",
    ),
    read_range("zrevrange", range::zrevrange)
        .arguments(&[KEY, integer("start"), integer("stop"), WITHSCORES])
        .docs(
            "1.2.0",
            O_RETURNED,
            "Returns the members in a range of ranks, counted from the highest score.",
        )
        .deprecated("6.2.0", "`ZRANGE` with the `REV` argument"),
    Spec::new("zcard", 2)
        .run(read::zcard)
        .point_read(PointRead::Value)
        .flags("readonly fast")
        .keys(&[KeySpec::at(1, "RO")])
        .arguments(&[KEY])
        .docs("1.2.0", "O(1)", "Counts the members of a sorted set."),
    look_up("zscore", 3, read::zscore).arguments(&[KEY, string("member")]).docs(
        "1.2.0",
        "O(1)",
        "Returns the score of a member.",
    ),
    look_up("zmscore", -3, read::zmscore).arguments(&[KEY, string("member").multiple()]).docs(
        "6.2.0",
        "O(N), where N is the number of members requested",
        "Returns the scores of members.",
    ),
    look_up("zrank", -3, read::zrank)
        .arguments(&[KEY, string("member"), token("withscore", "WITHSCORE").optional()])
        .docs("2.0.0", O_LOG, "Returns a member's rank, counted from the lowest score.")
        .history(&[("7.2.0", "`WITHSCORE`.")]),
    look_up("zrevrank", -3, read::zrevrank)
        .arguments(&[KEY, string("member"), token("withscore", "WITHSCORE").optional()])
        .docs("2.0.0", O_LOG, "Returns a member's rank, counted from the highest score.")
        .history(&[("7.2.0", "`WITHSCORE`.")]),
    Spec::new("zscan", -3)
        .run(read::zscan)
        .flags("readonly")
        .keys(&[KeySpec::at(1, "RO access")])
        .arguments(&[
            KEY,
            integer("cursor"),
            MATCH,
            COUNT,
            token("noscores", "NOSCORES").optional(),
        ])
        .docs(
            "2.8.0",
            "O(1) per call, O(N) for a full iteration over N members",
            "Iterates incrementally over members and their scores.",
        )
        .tips(&["nondeterministic_output"]),
    Spec::new("zpopmin", -2)
        .run(pop::zpopmin)
        .flags("write fast")
        .keys(&[KeySpec::at(1, "RW access delete")])
        .arguments(&[KEY, integer("count").optional()])
        .docs("5.0.0", O_POPPED, "Pops the members with the lowest scores."),
    Spec::new("zpopmax", -2)
        .run(pop::zpopmax)
        .flags("write fast")
        .keys(&[KeySpec::at(1, "RW access delete")])
        .arguments(&[KEY, integer("count").optional()])
        .docs("5.0.0", O_POPPED, "Pops the members with the highest scores."),
    Spec::new("zmpop", -4)
        .run(pop::zmpop)
        .flags("write")
        .keys(&[KeySpec::counted(1, "RW access delete")])
        .arguments(&[NUMKEYS, KEY.multiple(), MIN_OR_MAX, COUNT])
        .docs(
            "7.0.0",
            "O(K)+O(M*log(N)) to check K keys and pop M of N members",
            "Pops the lowest or highest scoring members from the first non-empty sorted set.",
        ),
    pop_or_block("bzpopmin", pop::bzpopmin).docs(
        "5.0.0",
        O_LOG,
        "Pops the member with the lowest score, or blocks until there is one.",
    ),
    pop_or_block("bzpopmax", pop::bzpopmax).docs(
        "5.0.0",
        O_LOG,
        "Pops the member with the highest score, or blocks until there is one.",
    ),
    Spec::new("bzmpop", -5)
        .run(pop::bzmpop)
        .flags("write blocking")
        .waits_for(WaitsFor::SortedSet)
        .keys(&[KeySpec::counted(2, "RW access delete")])
        .arguments(&[double("timeout"), NUMKEYS, KEY.multiple(), MIN_OR_MAX, COUNT])
        .docs(
            "7.0.0",
            "O(K)+O(M*log(N)) to check K keys and pop M of N members",
            "Pops members from the first non-empty sorted set, or blocks until there is one.",
        ),
    Spec::new("zrandmember", -2)
        .run(read::zrandmember)
        .flags("readonly")
        .keys(&[KeySpec::at(1, "RO access")])
        .arguments(&[KEY, block("options", &[integer("count"), WITHSCORES]).optional()])
        .docs(
            "6.2.0",
            "O(N), where N is the number of members returned",
            "Returns members chosen at random.",
        )
        .tips(&["nondeterministic_output"]),
];
