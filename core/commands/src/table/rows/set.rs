//! The set commands.

use ringfort_store::PointRead;

use super::common::*;
use crate::handlers::{set_algebra, sets};
use crate::table::build::*;
use crate::table::spec::{Argument, KeySpec, Spec};

const KEYS: Argument = KEY.multiple();
const SOURCES: Argument = key("key").key_spec(1).multiple();
const DESTINATION: Argument = key("destination");

const INTERSECTION_COST: &str =
    "O(N*M) in the worst case, for M sets of which the smallest has N members";
const ALL_MEMBERS_COST: &str = "O(N), where N is the total number of members in all sets";

pub const COMMANDS: &[Spec] = &[
    Spec::new("sadd", -3)
        .run(sets::sadd)
        .flags("write denyoom fast")
        .keys(&[KeySpec::at(1, "RW insert")])
        .arguments(&[KEY, string("member").multiple()])
        .docs(
            "1.0.0",
            "O(N), where N is the number of members given",
            "Adds members to a set, creating it if needed.",
        )
        .history(&[("2.4.0", "Accepts multiple members.")]),
    Spec::new("srem", -3)
        .run(sets::srem)
        .flags("write fast")
        .keys(&[KeySpec::at(1, "RW delete")])
        .arguments(&[KEY, string("member").multiple()])
        .docs(
            "1.0.0",
            "O(N), where N is the number of members given",
            "Removes members from a set, and deletes the set if it becomes empty.",
        )
        .history(&[("2.4.0", "Accepts multiple members.")]),
    Spec::new("scard", 2)
        .run(sets::scard)
        .point_read(PointRead::Value)
        .flags("readonly fast")
        .keys(&[KeySpec::at(1, "RO")])
        .arguments(&[KEY])
        .docs("1.0.0", "O(1)", "Counts the members of a set."),
    Spec::new("sismember", 3)
        .run(sets::sismember)
        .point_read(PointRead::Value)
        .flags("readonly fast")
        .keys(&[KeySpec::at(1, "RO")])
        .arguments(&[KEY, string("member")])
        .docs("1.0.0", "O(1)", "Checks whether a set contains a member."),
    Spec::new("smismember", -3)
        .run(sets::smismember)
        .point_read(PointRead::Value)
        .flags("readonly fast")
        .keys(&[KeySpec::at(1, "RO access")])
        .arguments(&[KEY, string("member").multiple()])
        .docs(
            "6.2.0",
            "O(N), where N is the number of members given",
            "Checks for each given member whether a set contains it.",
        ),
    Spec::new("smembers", 2)
        .run(sets::smembers)
        .point_read(PointRead::Value)
        .flags("readonly")
        .keys(&[KeySpec::at(1, "RO access")])
        .arguments(&[KEY])
        .docs("1.0.0", "O(N), where N is the number of members", "Lists the members of a set.")
        .tips(&["nondeterministic_output_order"]),
    Spec::new("smove", 4)
        .run(sets::smove)
        .flags("write fast")
        .keys(&[KeySpec::at(1, "RW access delete"), KeySpec::at(2, "RW insert")])
        .arguments(&[key("source"), key("destination").key_spec(1), string("member")])
        .docs("1.0.0", "O(1)", "Moves a member from one set to another."),
    Spec::new("spop", -2)
        .run(sets::spop)
        .flags("write fast")
        .keys(&[KeySpec::at(1, "RW access delete")])
        .arguments(&[KEY, integer("count").since("3.2.0").optional()])
        .docs(
            "1.0.0",
            "O(1) without a count, otherwise O(N) for a count of N",
            "Removes and returns random members of a set.",
        )
        .history(&[("3.2.0", "Accepts a count.")])
        .tips(&["nondeterministic_output"]),
    Spec::new("srandmember", -2)
        .run(sets::srandmember)
        .flags("readonly")
        .keys(&[KeySpec::at(1, "RO access")])
        .arguments(&[KEY, integer("count").since("2.6.0").optional()])
        .docs(
            "1.0.0",
            "O(1) without a count, otherwise O(N), where N is the absolute value of the count",
            "Returns one or more random members of a set.",
        )
        .history(&[("2.6.0", "Accepts a count.")])
        .tips(&["nondeterministic_output"]),
    Spec::new("sinter", -2)
        .run(set_algebra::sinter)
        .flags("readonly")
        .keys(&[KeySpec::all_from(1, "RO access")])
        .arguments(&[KEYS])
        .docs("1.0.0", INTERSECTION_COST, "Returns the intersection of sets.")
        .tips(&["nondeterministic_output_order"]),
    Spec::new("sintercard", -3)
        .run(set_algebra::sintercard)
        .flags("readonly movablekeys")
        .keys(&[KeySpec::counted(1, "RO access")])
        .arguments(&[NUMKEYS, KEYS, LIMIT])
        .docs("7.0.0", INTERSECTION_COST, "Counts the members in the intersection of sets."),
    Spec::new("sunioncard", -3)
        .run(set_algebra::sunioncard)
        .flags("readonly movablekeys")
        .keys(&[KeySpec::counted(1, "RO access")])
        .arguments(&[NUMKEYS, KEYS, token("approx", "APPROX").optional(), LIMIT])
        .docs("8.10.0", ALL_MEMBERS_COST, "Counts the members in the union of sets."),
    Spec::new("sdiffcard", -3)
        .run(set_algebra::sdiffcard)
        .flags("readonly movablekeys")
        .keys(&[KeySpec::counted(1, "RO access")])
        .arguments(&[NUMKEYS, KEYS, LIMIT])
        .docs(
            "8.10.0",
            "O(N*M) in the worst case, for M sets of which the first has N members",
            "Counts the members of a set that are in none of the other sets.",
        ),
    Spec::new("sinterstore", -3)
        .run(set_algebra::sinterstore)
        .flags("write denyoom")
        .keys(&[KeySpec::at(1, "RW update"), KeySpec::all_from(2, "RO access")])
        .arguments(&[DESTINATION, SOURCES])
        .docs("1.0.0", INTERSECTION_COST, "Stores the intersection of sets in a key."),
    Spec::new("sunion", -2)
        .run(set_algebra::sunion)
        .flags("readonly")
        .keys(&[KeySpec::all_from(1, "RO access")])
        .arguments(&[KEYS])
        .docs("1.0.0", ALL_MEMBERS_COST, "Returns the union of sets.")
        .tips(&["nondeterministic_output_order"]),
    Spec::new("sunionstore", -3)
        .run(set_algebra::sunionstore)
        .flags("write denyoom")
        .keys(&[KeySpec::at(1, "OW update"), KeySpec::all_from(2, "RO access")])
        .arguments(&[DESTINATION, SOURCES])
        .docs("1.0.0", ALL_MEMBERS_COST, "Stores the union of sets in a key."),
    Spec::new("sdiff", -2)
        .run(set_algebra::sdiff)
        .flags("readonly")
        .keys(&[KeySpec::all_from(1, "RO access")])
        .arguments(&[KEYS])
        .docs(
            "1.0.0",
            ALL_MEMBERS_COST,
            "Returns the members of the first set that are in none of the others.",
        )
        .tips(&["nondeterministic_output_order"]),
    Spec::new("sdiffstore", -3)
        .run(set_algebra::sdiffstore)
        .flags("write denyoom")
        .keys(&[KeySpec::at(1, "OW update"), KeySpec::all_from(2, "RO access")])
        .arguments(&[DESTINATION, SOURCES])
        .docs(
            "1.0.0",
            ALL_MEMBERS_COST,
            "Stores the members of the first set that are in none of the others.",
        ),
    Spec::new("sscan", -3)
        .run(sets::sscan)
        .flags("readonly")
        .keys(&[KeySpec::at(1, "RO access")])
        .arguments(&[KEY, integer("cursor"), MATCH, COUNT])
        .docs(
            "2.8.0",
            "O(1) per call, O(N) for a full iteration over N members",
            "Iterates incrementally over the members of a set.",
        )
        .tips(&["nondeterministic_output"]),
];
