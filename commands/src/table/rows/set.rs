//! The set commands.

use super::common::*;
use crate::handlers::{set_algebra, sets};
use crate::table::build::*;
use crate::table::spec::{Argument, KeySpec, KeysHandler, Spec};

const KEYS: Argument = KEY.multiple();
const SOURCES: Argument = key("key").key_spec(1).multiple();
const DESTINATION: Argument = key("destination");

const INTERSECTION_COST: &str =
    "O(N*M) in the worst case, for M sets of which the smallest has N members";
const ALL_MEMBERS_COST: &str = "O(N), where N is the total number of members in all sets";
const O_MEMBERS: &str = "O(N), where N is the number of members given";

/// Starts the row of SINTER, SUNION or SDIFF.
const fn combine(name: &'static str, handler: KeysHandler) -> Spec {
    Spec::new(name, -2)
        .run(handler)
        .flags("readonly")
        .keys(const { &[KeySpec::all_from(1, "RO access")] })
        .arguments(&[KEYS])
        .tips(&["nondeterministic_output_order"])
}

/// Starts the row of SINTERSTORE, SUNIONSTORE or SDIFFSTORE.
const fn combine_and_store(name: &'static str, handler: KeysHandler) -> Spec {
    Spec::new(name, -3).run(handler).flags("write denyoom").arguments(&[DESTINATION, SOURCES])
}

/// Starts the row of SINTERCARD, SUNIONCARD or SDIFFCARD.
const fn combine_and_count(name: &'static str, handler: KeysHandler) -> Spec {
    Spec::new(name, -3)
        .run(handler)
        .flags("readonly movablekeys")
        .keys(const { &[KeySpec::counted(1, "RO access")] })
}

pub const COMMANDS: &[Spec] = &[
    insert_fast("sadd", -3, sets::sadd)
        .arguments(&[KEY, string("member").multiple()])
        .docs("1.0.0", O_MEMBERS, "Adds members to a set, creating it if needed.")
        .history(&[("2.4.0", "Accepts multiple members.")]),
    remove_fast("srem", -3, sets::srem)
        .arguments(&[KEY, string("member").multiple()])
        .docs(
            "1.0.0",
            O_MEMBERS,
            "Removes members from a set, and deletes the set if it becomes empty.",
        )
        .history(&[("2.4.0", "Accepts multiple members.")]),
    inspect_fast("scard", 2, sets::scard).arguments(&[KEY]).docs(
        "1.0.0",
        "O(1)",
        "Counts the members of a set.",
    ),
    inspect_fast("sismember", 3, sets::sismember).arguments(&[KEY, string("member")]).docs(
        "1.0.0",
        "O(1)",
        "Checks whether a set contains a member.",
    ),
    point_read_fast("smismember", -3, sets::smismember)
        .arguments(&[KEY, string("member").multiple()])
        .docs("6.2.0", O_MEMBERS, "Checks for each given member whether a set contains it."),
    point_read("smembers", 2, sets::smembers)
        .arguments(&[KEY])
        .docs("1.0.0", "O(N), where N is the number of members", "Lists the members of a set.")
        .tips(&["nondeterministic_output_order"]),
    Spec::new("smove", 4)
        .run(sets::smove)
        .flags("write fast")
        .keys(&[KeySpec::at(1, "RW access delete"), KeySpec::at(2, "RW insert")])
        .arguments(&[key("source"), key("destination").key_spec(1), string("member")])
        .docs("1.0.0", "O(1)", "Moves a member from one set to another."),
    take_fast("spop", -2, sets::spop)
        .arguments(&[KEY, integer("count").since("3.2.0").optional()])
        .docs(
            "1.0.0",
            "O(1) without a count, otherwise O(N) for a count of N",
            "Removes and returns random members of a set.",
        )
        .history(&[("3.2.0", "Accepts a count.")])
        .tips(&["nondeterministic_output"]),
    read_key("srandmember", -2, sets::srandmember)
        .arguments(&[KEY, integer("count").since("2.6.0").optional()])
        .docs(
            "1.0.0",
            "O(1) without a count, otherwise O(N), where N is the absolute value of the count",
            "Returns one or more random members of a set.",
        )
        .history(&[("2.6.0", "Accepts a count.")])
        .tips(&["nondeterministic_output"]),
    combine("sinter", set_algebra::sinter).docs(
        "1.0.0",
        INTERSECTION_COST,
        "Returns the intersection of sets.",
    ),
    combine_and_count("sintercard", set_algebra::sintercard)
        .arguments(&[NUMKEYS, KEYS, LIMIT])
        .docs("7.0.0", INTERSECTION_COST, "Counts the members in the intersection of sets."),
    combine_and_count("sunioncard", set_algebra::sunioncard)
        .arguments(&[NUMKEYS, KEYS, token("approx", "APPROX").optional(), LIMIT])
        .docs("8.10.0", ALL_MEMBERS_COST, "Counts the members in the union of sets."),
    combine_and_count("sdiffcard", set_algebra::sdiffcard).arguments(&[NUMKEYS, KEYS, LIMIT]).docs(
        "8.10.0",
        "O(N*M) in the worst case, for M sets of which the first has N members",
        "Counts the members of a set that are in none of the other sets.",
    ),
    combine_and_store("sinterstore", set_algebra::sinterstore)
        .keys(&[KeySpec::at(1, "RW update"), KeySpec::all_from(2, "RO access")])
        .docs("1.0.0", INTERSECTION_COST, "Stores the intersection of sets in a key."),
    combine("sunion", set_algebra::sunion).docs(
        "1.0.0",
        ALL_MEMBERS_COST,
        "Returns the union of sets.",
    ),
    combine_and_store("sunionstore", set_algebra::sunionstore)
        .keys(&[KeySpec::at(1, "OW update"), KeySpec::all_from(2, "RO access")])
        .docs("1.0.0", ALL_MEMBERS_COST, "Stores the union of sets in a key."),
    combine("sdiff", set_algebra::sdiff).docs(
        "1.0.0",
        ALL_MEMBERS_COST,
        "Returns the members of the first set that are in none of the others.",
    ),
    combine_and_store("sdiffstore", set_algebra::sdiffstore)
        .keys(&[KeySpec::at(1, "OW update"), KeySpec::all_from(2, "RO access")])
        .docs(
            "1.0.0",
            ALL_MEMBERS_COST,
            "Stores the members of the first set that are in none of the others.",
        ),
    read_key("sscan", -3, sets::sscan)
        .arguments(&[KEY, integer("cursor"), MATCH, COUNT])
        .docs(
            "2.8.0",
            "O(1) per call, O(N) for a full iteration over N members",
            "Iterates incrementally over the members of a set.",
        )
        .tips(&["nondeterministic_output"]),
];
