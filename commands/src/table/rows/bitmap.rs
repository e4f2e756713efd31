//! The bitmap commands, which operate on the bits of strings.

use super::common::*;
use crate::handlers::{bitfield, bitop, bits};
use crate::table::build::*;
use crate::table::keys::flags_of_bitfield;
use crate::table::spec::{Argument, KeySpec, Spec};

const BIT_UNIT: Argument =
    one_of("unit", &[token("byte", "BYTE"), token("bit", "BIT")]).since("7.0.0").optional();
const RANGE: Argument = block(
    "range",
    &[integer("start"), block("end-unit-block", &[integer("end"), BIT_UNIT]).optional()],
)
.optional();

const ENCODING: Argument = string("encoding");
const OFFSET: Argument = integer("offset");
const GET: Argument = block("get-block", &[ENCODING, OFFSET]).token("GET");
const SET: Argument = block("set-block", &[ENCODING, OFFSET, integer("value")]).token("SET");
const INCRBY: Argument =
    block("incrby-block", &[ENCODING, OFFSET, integer("increment")]).token("INCRBY");
const OVERFLOW: Argument =
    one_of("overflow-block", &[token("wrap", "WRAP"), token("sat", "SAT"), token("fail", "FAIL")])
        .token("OVERFLOW")
        .optional();
const WRITE: Argument = block("write", &[OVERFLOW, one_of("write-operation", &[SET, INCRBY])]);

pub const COMMANDS: &[Spec] = &[
    modify("setbit", 4, bits::setbit).arguments(&[KEY, OFFSET, integer("value")]).docs(
        "2.2.0",
        "O(1)",
        "Sets or clears one bit of a string and returns its old value.",
    ),
    point_read_fast("getbit", 3, bits::getbit).arguments(&[KEY, OFFSET]).docs(
        "2.2.0",
        "O(1)",
        "Reads one bit of a string.",
    ),
    read_key("bitcount", -2, bits::bitcount)
        .arguments(&[KEY, RANGE])
        .docs("2.6.0", "O(N)", "Counts the set bits in a string or a range of it.")
        .history(&[("7.0.0", "`BYTE` and `BIT`."), ("8.0.0", "`end` is optional.")]),
    read_key("bitpos", -3, bits::bitpos)
        .arguments(&[KEY, integer("bit"), RANGE])
        .docs("2.8.7", "O(N)", "Finds the first set or clear bit in a string.")
        .history(&[("7.0.0", "`BYTE` and `BIT`.")]),
    Spec::new("bitop", -4)
        .run(bitop::bitop)
        .flags("write denyoom")
        .keys(&[KeySpec::at(2, "OW update"), KeySpec::all_from(3, "RO access")])
        .arguments(&[
            one_of(
                "operation",
                &[
                    token("and", "AND"),
                    token("or", "OR"),
                    token("xor", "XOR"),
                    token("not", "NOT"),
                    token("diff", "DIFF").since("8.2.0"),
                    token("diff1", "DIFF1").since("8.2.0"),
                    token("andor", "ANDOR").since("8.2.0"),
                    token("one", "ONE").since("8.2.0"),
                ],
            ),
            key("destkey"),
            KEY.key_spec(1).multiple(),
        ])
        .docs("2.6.0", "O(N)", "Applies a bitwise operation to strings and stores the result."),
    Spec::new("bitfield", -2)
        .run(bitfield::bitfield)
        .flags("write denyoom")
        .keys(&[KeySpec::at(1, "RW access update variable_flags")
            .flags_in_use(flags_of_bitfield)
            .notes("Read or write access, depending on the operations")])
        .arguments(&[KEY, one_of("operation", &[GET, WRITE]).optional().multiple()])
        .docs(
            "3.2.0",
            "O(1) for each operation",
            "Reads and writes integers of any width at any bit offset of a string.",
        ),
    read_key_fast("bitfield_ro", -2, bitfield::bitfield_ro)
        .arguments(&[KEY, GET.optional().multiple().multiple_token()])
        .docs(
            "6.0.0",
            "O(1) for each operation",
            "Reads integers of any width at any bit offset of a string.",
        ),
];
