//! The HyperLogLog commands.

use super::common::*;
use crate::handlers::hyperloglogs;
use crate::table::build::*;
use crate::table::spec::{KeySpec, Spec};

pub const COMMANDS: &[Spec] = &[
    insert_fast("pfadd", -2, hyperloglogs::pfadd)
        .arguments(&[KEY, string("element").optional().multiple()])
        .docs("2.8.9", "O(1) for each element", "Adds elements to a HyperLogLog, creating it if needed."),
    Spec::new("pfcount", -2)
        .run(hyperloglogs::pfcount)
        .flags("readonly may_replicate")
        .keys(&[KeySpec::all_from(1, "RW access")
            .notes("RW because the cached estimate is written to the key and replicated")])
        .arguments(&[KEY.multiple()])
        .docs(
            "2.8.9",
            "O(1) for one key with a cached estimate, otherwise O(N) for N keys, with a large constant",
            "Estimates the number of distinct elements in one or more HyperLogLogs.",
        ),
    Spec::new("pfmerge", -2)
        .run(hyperloglogs::pfmerge)
        .flags("write denyoom")
        .keys(&[KeySpec::at(1, "RW access insert"), KeySpec::all_from(2, "RO access")])
        .arguments(&[key("destkey"), key("sourcekey").key_spec(1).multiple()])
        .docs(
            "2.8.9",
            "O(N) for N keys, with a large constant",
            "Merges HyperLogLogs into a destination key.",
        ),
    Spec::new("pfdebug", 3)
        .run(hyperloglogs::pfdebug)
        .flags("write denyoom admin")
        .keys(&[KeySpec::at(2, "RW access")])
        .arguments(&[string("subcommand"), KEY])
        .docs("2.8.9", "N/A", "Inspects or converts the encoding of a HyperLogLog.")
        .system(),
    Spec::new("pfselftest", 1)
        .run(hyperloglogs::pfselftest)
        .flags("admin")
        .docs("2.8.9", "N/A", "Runs a self-test of the HyperLogLog implementation.")
        .system(),
];
