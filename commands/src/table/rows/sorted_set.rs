//! The sorted set commands.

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
    update_fast("zadd", -4, write::zadd)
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
    modify_fast("zincrby", 4, write::zincrby)
        .arguments(&[KEY, integer("increment"), string("member")])
        .docs("1.2.0", O_LOG, "Adds to a member's score. A missing member counts as 0."),
    remove_fast("zrem", -3, write::zrem)
        .arguments(&[KEY, string("member").multiple()])
        .docs(
            "1.2.0",
            "O(M*log(N)) to remove M of N members",
            "Removes members from a sorted set, and deletes the set if it becomes empty.",
        )
        .history(&[("2.4.0", "Accepts multiple members.")]),
    remove("zremrangebyscore", 4, write::zremrangebyscore)
        .arguments(&[KEY, double("min"), double("max")])
        .docs("1.2.0", O_REMOVED, "Removes the members in a range of scores."),
    remove("zremrangebyrank", 4, write::zremrangebyrank)
        .arguments(&[KEY, integer("start"), integer("stop")])
        .docs("2.0.0", O_REMOVED, "Removes the members in a range of ranks."),
    remove("zremrangebylex", 4, write::zremrangebylex)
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
    point_read("zrange", -4, range::zrange)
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
    point_read("zrangebyscore", -4, range::zrangebyscore)
        .arguments(&[KEY, double("min"), double("max"), WITHSCORES.since("2.0.0"), RANGE_LIMIT])
        .docs("1.0.5", O_RETURNED, "Returns the members whose scores are in a range.")
        .history(&[("2.0.0", "`WITHSCORES`.")])
        .deprecated("6.2.0", "`ZRANGE` with the `BYSCORE` argument"),
    point_read("zrevrangebyscore", -4, range::zrevrangebyscore)
        .arguments(&[KEY, double("max"), double("min"), WITHSCORES, RANGE_LIMIT])
        .docs(
            "2.2.0",
            O_RETURNED,
            "Returns the members whose scores are in a range, the highest first.",
        )
        .history(&[("2.1.6", "`min` and `max` can be exclusive bounds.")])
        .deprecated("6.2.0", "`ZRANGE` with the `REV` and `BYSCORE` arguments"),
    point_read("zrangebylex", -4, range::zrangebylex)
        .arguments(&[KEY, string("min"), string("max"), RANGE_LIMIT])
        .docs(
            "2.8.9",
            O_RETURNED,
            "Returns the members in a lexicographic range. All scores must be equal.",
        )
        .deprecated("6.2.0", "`ZRANGE` with the `BYLEX` argument"),
    point_read("zrevrangebylex", -4, range::zrevrangebylex)
        .arguments(&[KEY, string("max"), string("min"), RANGE_LIMIT])
        .docs(
            "2.8.9",
            O_RETURNED,
            "Returns the members in a lexicographic range, in reverse. All scores must be equal.",
        )
        .deprecated("6.2.0", "`ZRANGE` with the `REV` and `BYLEX` arguments"),
    point_read_fast("zcount", 4, read::zcount)
        .arguments(&[KEY, double("min"), double("max")])
        .docs("2.0.0", O_LOG, "Counts the members whose scores are in a range."),
    point_read_fast("zlexcount", 4, read::zlexcount)
        .arguments(&[KEY, string("min"), string("max")])
        .docs(
            "2.8.9",
            O_LOG,
            "Counts the members in a lexicographic range. All scores must be equal.",
        ),
    point_read("zrevrange", -4, range::zrevrange)
        .arguments(&[KEY, integer("start"), integer("stop"), WITHSCORES])
        .docs(
            "1.2.0",
            O_RETURNED,
            "Returns the members in a range of ranks, counted from the highest score.",
        )
        .deprecated("6.2.0", "`ZRANGE` with the `REV` argument"),
    inspect_fast("zcard", 2, read::zcard).arguments(&[KEY]).docs(
        "1.2.0",
        "O(1)",
        "Counts the members of a sorted set.",
    ),
    point_read_fast("zscore", 3, read::zscore).arguments(&[KEY, string("member")]).docs(
        "1.2.0",
        "O(1)",
        "Returns the score of a member.",
    ),
    point_read_fast("zmscore", -3, read::zmscore)
        .arguments(&[KEY, string("member").multiple()])
        .docs(
            "6.2.0",
            "O(N), where N is the number of members requested",
            "Returns the scores of members.",
        ),
    point_read_fast("zrank", -3, read::zrank)
        .arguments(&[KEY, string("member"), token("withscore", "WITHSCORE").optional()])
        .docs("2.0.0", O_LOG, "Returns a member's rank, counted from the lowest score.")
        .history(&[("7.2.0", "`WITHSCORE`.")]),
    point_read_fast("zrevrank", -3, read::zrevrank)
        .arguments(&[KEY, string("member"), token("withscore", "WITHSCORE").optional()])
        .docs("2.0.0", O_LOG, "Returns a member's rank, counted from the highest score.")
        .history(&[("7.2.0", "`WITHSCORE`.")]),
    read_key("zscan", -3, read::zscan)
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
    take_fast("zpopmin", -2, pop::zpopmin).arguments(&[KEY, integer("count").optional()]).docs(
        "5.0.0",
        O_POPPED,
        "Pops the members with the lowest scores.",
    ),
    take_fast("zpopmax", -2, pop::zpopmax).arguments(&[KEY, integer("count").optional()]).docs(
        "5.0.0",
        O_POPPED,
        "Pops the members with the highest scores.",
    ),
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
    read_key("zrandmember", -2, read::zrandmember)
        .arguments(&[KEY, block("options", &[integer("count"), WITHSCORES]).optional()])
        .docs(
            "6.2.0",
            "O(N), where N is the number of members returned",
            "Returns members chosen at random.",
        )
        .tips(&["nondeterministic_output"]),
];
