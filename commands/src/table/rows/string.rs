//! The string commands.

use ringfort_store::PointRead;

use super::common::*;
use crate::handlers::{counters, increx, lcs, string_ranges, strings};
use crate::table::build::*;
use crate::table::keys::{flags_of_delex, flags_of_set};
use crate::table::spec::{Argument, KeySpec, KeysHandler, Spec, Split};

const IFNE: Argument = string("ifne-value").token("IFNE");
const IFDEQ: Argument = string("ifdeq-digest").token("IFDEQ");
const IFDNE: Argument = string("ifdne-digest").token("IFDNE");
const PAIRS: Argument = block("data", &[KEY, string("value")]).multiple();

/// Starts the row of a point read of a string's contents.
const fn read_string(name: &'static str, arity: i16, handler: KeysHandler) -> Spec {
    Spec::new(name, arity)
        .run(handler)
        .point_read(PointRead::Value)
        .keys(const { &[KeySpec::at(1, "RO access")] })
}

pub const COMMANDS: &[Spec] = &[
    Spec::new("set", -3)
        .run(strings::set)
        .flags("write denyoom")
        .keys(&[KeySpec::at(1, "RW access update variable_flags")
            .flags_in_use(flags_of_set)
            .notes("RW and ACCESS apply only with the `GET` option")])
        .arguments(&[
            KEY,
            string("value"),
            one_of(
                "condition",
                &[
                    NX,
                    XX,
                    string("comparison-value").token("IFEQ").since("8.1.0"),
                    IFNE.since("8.4.0"),
                    IFDEQ.since("8.4.0"),
                    IFDNE.since("8.4.0"),
                ],
            )
            .since("2.6.12")
            .optional(),
            token("get", "GET").since("6.2.0").optional(),
            one_of(
                "expiration",
                &[
                    EX.since("2.6.12"),
                    PX.since("2.6.12"),
                    EXAT.since("6.2.0"),
                    PXAT.since("6.2.0"),
                    token("keepttl", "KEEPTTL").since("6.0.0"),
                ],
            )
            .optional(),
        ])
        .docs("1.0.0", "O(1)", "Stores a string in a key, replacing a value of any type.")
        .history(&[
            ("2.6.12", "`EX`, `PX`, `NX` and `XX`."),
            ("6.0.0", "`KEEPTTL`."),
            ("6.2.0", "`GET`, `EXAT` and `PXAT`."),
            ("7.0.0", "`NX` and `GET` can be combined."),
            ("8.1.0", "`IFEQ`."),
            ("8.4.0", "`IFNE`, `IFDEQ` and `IFDNE`."),
        ]),
    read_string("get", 2, strings::get).flags("readonly fast").arguments(&[KEY]).docs(
        "1.0.0",
        "O(1)",
        "Reads a string.",
    ),
    Spec::new("getex", -2)
        .run(strings::getex)
        .flags("write fast")
        .keys(&[
            KeySpec::at(1, "RW access update").notes("RW and update because the expiry changes")
        ])
        .arguments(&[KEY, EXPIRY_OR_PERSIST])
        .docs("6.2.0", "O(1)", "Reads a string and optionally sets or removes its expiry."),
    take_fast("getdel", 2, strings::getdel).arguments(&[KEY]).docs(
        "6.2.0",
        "O(1)",
        "Reads a string and removes its key.",
    ),
    modify_fast("getset", 3, strings::getset)
        .arguments(&[KEY, string("value")])
        .docs("1.0.0", "O(1)", "Stores a string and returns the old value.")
        .deprecated("6.2.0", "`SET` with the `!GET` argument"),
    read_string("getrange", 4, string_ranges::getrange)
        .flags("readonly")
        .arguments(&[KEY, integer("start"), integer("end")])
        .docs("2.4.0", "O(N), where N is the length of the reply", "Reads part of a string."),
    read_string("substr", 4, string_ranges::getrange)
        .flags("readonly")
        .arguments(&[KEY, integer("start"), integer("end")])
        .docs("1.0.0", "O(N), where N is the length of the reply", "Reads part of a string.")
        .deprecated("2.0.0", "`GETRANGE`"),
    Spec::new("setrange", 4)
        .run(string_ranges::setrange)
        .flags("write denyoom")
        .keys(&[KeySpec::at(1, "RW update")])
        .arguments(&[KEY, integer("offset"), string("value")])
        .docs(
            "2.2.0",
            "O(M), M the length of the value",
            "Overwrites a string from an offset, padding with zero bytes if needed.",
        ),
    insert_fast("append", 3, string_ranges::append).arguments(&[KEY, string("value")]).docs(
        "2.0.0",
        "O(1) amortized, for short values",
        "Appends bytes to a string, creating it if needed.",
    ),
    inspect_fast("strlen", 2, strings::strlen).arguments(&[KEY]).docs(
        "2.2.0",
        "O(1)",
        "Returns the length of a string in bytes.",
    ),
    modify_fast("incr", 2, counters::incr).arguments(&[KEY]).docs(
        "1.0.0",
        "O(1)",
        "Adds 1 to an integer value. A missing key counts as 0.",
    ),
    modify_fast("incrby", 3, counters::incrby).arguments(&[KEY, integer("increment")]).docs(
        "1.0.0",
        "O(1)",
        "Adds to an integer value. A missing key counts as 0.",
    ),
    modify_fast("incrbyfloat", 3, counters::incrbyfloat)
        .arguments(&[KEY, double("increment")])
        .docs("2.6.0", "O(1)", "Adds to a floating-point value. A missing key counts as 0."),
    modify_fast("decr", 2, counters::decr).arguments(&[KEY]).docs(
        "1.0.0",
        "O(1)",
        "Subtracts 1 from an integer value. A missing key counts as 0.",
    ),
    modify_fast("decrby", 3, counters::decrby).arguments(&[KEY, integer("decrement")]).docs(
        "1.0.0",
        "O(1)",
        "Subtracts from an integer value. A missing key counts as 0.",
    ),
    Spec::new("mset", -3)
        .run(strings::mset)
        .split(Split::Ok)
        .flags("write denyoom")
        .keys(&[KeySpec::all_from(1, "OW update").step(2)])
        .arguments(&[PAIRS])
        .docs("1.0.1", O_KEYS, "Stores several strings at once.")
        .tips(&["request_policy:multi_shard", "response_policy:all_succeeded"]),
    Spec::new("msetnx", -3)
        .run(strings::msetnx)
        .flags("write denyoom")
        .keys(&[KeySpec::all_from(1, "OW insert").step(2)])
        .arguments(&[PAIRS])
        .docs("1.0.1", O_KEYS, "Stores several strings at once, only if none of the keys exists."),
    Spec::new("msetex", -4)
        .run(strings::msetex)
        .flags("write denyoom")
        .keys(&[KeySpec::counted(1, "OW update").step(2)])
        .arguments(&[NUMKEYS, PAIRS, NX_OR_XX, EXPIRY_OR_KEEPTTL])
        .docs("9.1.0", O_KEYS, "Stores several strings at once, with a shared expiry."),
    take_fast("delifeq", 3, strings::delifeq).arguments(&[KEY, string("value")]).docs(
        "9.0.0",
        "O(1)",
        "Removes a key if its value equals the given string.",
    ),
    Spec::new("delex", -2)
        .run(strings::delex)
        .flags("write fast")
        .keys(&[KeySpec::at(1, "RW delete variable_flags").flags_in_use(flags_of_delex)])
        .arguments(&[
            KEY,
            one_of("condition", &[string("ifeq-value").token("IFEQ"), IFNE, IFDEQ, IFDNE])
                .optional(),
        ])
        .docs(
            "8.4.0",
            "O(1), or O(N) for a digest of N bytes",
            "Removes a key, optionally depending on its value or digest.",
        ),
    read_string("digest", 2, strings::digest).flags("readonly fast").arguments(&[KEY]).docs(
        "8.4.0",
        "O(N), where N is the length of the string",
        "Returns the XXH3 hash of a string.",
    ),
    modify_fast("increx", -2, increx::increx)
        .arguments(&[
            KEY,
            NX_OR_XX,
            one_of(
                "increment",
                &[double("float").token("BYFLOAT"), integer("integer").token("BYINT")],
            )
            .optional(),
            token("saturate", "SATURATE").optional(),
            string("lowerbound").token("LBOUND").optional(),
            string("upperbound").token("UBOUND").optional(),
            EXPIRY_OR_PERSIST,
            token("enx", "ENX").optional(),
        ])
        .docs("8.8.0", "O(1)", "Adds to a number within bounds, and optionally sets its expiry."),
    Spec::new("mget", -2)
        .run(strings::mget)
        .point_read(PointRead::Value)
        .split(Split::Elements)
        .flags("readonly fast")
        .keys(&[KeySpec::all_from(1, "RO access")])
        .arguments(&[KEY.multiple()])
        .docs("1.0.0", O_KEYS, "Reads several strings at once.")
        .tips(&["request_policy:multi_shard"]),
    Spec::new("setnx", 3)
        .run(strings::setnx)
        .flags("write denyoom fast")
        .keys(&[KeySpec::at(1, "OW insert")])
        .arguments(&[KEY, string("value")])
        .docs("1.0.0", "O(1)", "Stores a string unless the key exists.")
        .deprecated("2.6.12", "`SET` with the `NX` argument"),
    Spec::new("setex", 4)
        .run(strings::setex)
        .flags("write denyoom")
        .keys(&[KeySpec::at(1, "OW update")])
        .arguments(&[KEY, integer("seconds"), string("value")])
        .docs("2.0.0", "O(1)", "Stores a string with a time to live in seconds.")
        .deprecated("2.6.12", "`SET` with the `EX` argument"),
    Spec::new("psetex", 4)
        .run(strings::psetex)
        .flags("write denyoom")
        .keys(&[KeySpec::at(1, "OW update")])
        .arguments(&[KEY, integer("milliseconds"), string("value")])
        .docs("2.6.0", "O(1)", "Stores a string with a time to live in milliseconds.")
        .deprecated("2.6.12", "`SET` with the `PX` argument"),
    Spec::new("lcs", -3)
        .run(lcs::lcs)
        .flags("readonly")
        .keys(&[KeySpec::range(1, 1, "RO access")])
        .arguments(&[
            key("key1"),
            key("key2"),
            token("len", "LEN").optional(),
            token("idx", "IDX").optional(),
            integer("min-match-len").token("MINMATCHLEN").optional(),
            token("withmatchlen", "WITHMATCHLEN").optional(),
        ])
        .docs(
            "7.0.0",
            "O(N*M), N and M the lengths of the strings",
            "Finds the longest common subsequence of two strings.",
        ),
];
