//! The JSON commands. Their versions are those of RedisJSON.

use ringfort_json::commands::{arrays, get, inspect, scalars, set};

use super::common::read_key;
use crate::table::build::*;
use crate::table::spec::{Argument, KeySpec, KeysHandler, SessionCommand, Spec, Split};

const PATH: Argument = string("path");
const VALUE: Argument = string("value");
const KEY_AND_PATH: &[Argument] = &[KEY, PATH.optional()];
const PER_MATCH: &str = "O(N) for N values that the path visits";
const PER_BYTE: &str = "O(N + M) for N values that the path visits and values of M bytes";

const fn read(name: &'static str, arity: i16, handler: KeysHandler) -> Spec {
    read_key(name, arity, handler).arguments(KEY_AND_PATH)
}

const fn write(name: &'static str, arity: i16, handler: KeysHandler, flags: &str) -> Spec {
    const KEYS: &[KeySpec] = &[KeySpec::at(1, "RW access update")];
    Spec::new(name, arity).run(handler).flags(flags).keys(KEYS).arguments(KEY_AND_PATH)
}

const fn calculation(name: &'static str, handler: KeysHandler) -> Spec {
    const ARGUMENTS: &[Argument] = &[KEY, PATH, double("number")];
    write(name, 4, handler, "write").arguments(ARGUMENTS)
}

pub const COMMANDS: &[Spec] = &[
    write("json.set", -4, set::set, "write denyoom")
        .arguments(&[
            KEY,
            PATH,
            VALUE,
            one_of("condition", &[token("nx", "NX"), token("xx", "XX")]).optional(),
            one_of(
                "float-type",
                &[
                    token("bf16", "BF16"),
                    token("fp16", "FP16"),
                    token("fp32", "FP32"),
                    token("fp64", "FP64"),
                ],
            )
            .token("FPHA")
            .optional(),
        ])
        .docs("1.0.0", PER_BYTE, "Stores a JSON value, creating the document or member if needed."),
    Spec::new("json.mset", -4)
        .run(set::mset)
        .flags("write denyoom")
        .keys(&[KeySpec::all_from(1, "RW access update").step(3)])
        .arguments(&[block("data", &[KEY, PATH, VALUE]).multiple()])
        .docs("2.6.0", PER_BYTE, "Stores JSON values in one or more documents, atomically."),
    write("json.merge", -4, set::merge, "write denyoom").arguments(&[KEY, PATH, VALUE]).docs(
        "2.6.0",
        PER_BYTE,
        "Applies a JSON merge patch.",
    ),
    write("json.del", -2, set::del, "write").docs("1.0.0", PER_MATCH, "Deletes JSON values."),
    write("json.forget", -2, set::del, "write").docs(
        "1.0.0",
        PER_MATCH,
        "Deletes JSON values, like JSON.DEL.",
    ),
    write("json.clear", -2, set::clear, "write").docs(
        "2.0.0",
        PER_MATCH,
        "Empties JSON arrays and objects, and sets numbers to 0.",
    ),
    read("json.get", -2, get::get)
        .arguments(&[
            KEY,
            string("indent").token("INDENT").optional(),
            string("newline").token("NEWLINE").optional(),
            string("space").token("SPACE").optional(),
            PATH.optional().multiple(),
        ])
        .docs("1.0.0", PER_BYTE, "Returns JSON values as text."),
    Spec::new("json.mget", -3)
        .run(get::mget)
        .split(Split::Elements)
        .flags("readonly")
        .keys(&[KeySpec::range(1, -2, "RO access")])
        .arguments(&[KEY.multiple(), PATH])
        .docs("1.0.0", PER_BYTE, "Returns the values at a path in one or more JSON documents."),
    read("json.resp", -2, get::resp).docs("1.0.0", PER_BYTE, "Returns JSON values as RESP types."),
    read("json.type", -2, inspect::type_of).docs(
        "1.0.0",
        PER_MATCH,
        "Returns the types of JSON values.",
    ),
    calculation("json.numincrby", scalars::numincrby).docs(
        "1.0.0",
        PER_MATCH,
        "Adds to JSON numbers.",
    ),
    calculation("json.nummultby", scalars::nummultby).docs(
        "1.0.0",
        PER_MATCH,
        "Multiplies JSON numbers.",
    ),
    calculation("json.numpowby", scalars::numpowby).docs(
        "1.0.0",
        PER_MATCH,
        "Raises JSON numbers to a power.",
    ),
    write("json.toggle", 3, scalars::toggle, "write").arguments(&[KEY, PATH]).docs(
        "2.0.0",
        PER_MATCH,
        "Negates JSON booleans.",
    ),
    write("json.strappend", -3, scalars::strappend, "write denyoom")
        .arguments(&[KEY, PATH.optional(), VALUE])
        .docs("1.0.0", PER_BYTE, "Appends to JSON strings."),
    read("json.strlen", -2, inspect::strlen).docs(
        "1.0.0",
        PER_MATCH,
        "Returns the lengths of JSON strings.",
    ),
    write("json.arrappend", -4, arrays::arrappend, "write denyoom")
        .arguments(&[KEY, PATH, VALUE.multiple()])
        .docs("1.0.0", PER_BYTE, "Appends elements to JSON arrays."),
    write("json.arrinsert", -5, arrays::arrinsert, "write denyoom")
        .arguments(&[KEY, PATH, integer("index"), VALUE.multiple()])
        .docs("1.0.0", PER_BYTE, "Inserts elements into JSON arrays."),
    write("json.arrpop", -2, arrays::arrpop, "write")
        .arguments(&[KEY, block("position", &[PATH, integer("index").optional()]).optional()])
        .docs("1.0.0", PER_BYTE, "Removes and returns an element of JSON arrays."),
    write("json.arrtrim", 5, arrays::arrtrim, "write")
        .arguments(&[KEY, PATH, integer("start"), integer("stop")])
        .docs("1.0.0", PER_BYTE, "Trims JSON arrays to a range of elements."),
    read("json.arrindex", -4, arrays::arrindex)
        .arguments(&[
            KEY,
            PATH,
            VALUE,
            block("range", &[integer("start"), integer("stop").optional()]).optional(),
        ])
        .docs("1.0.0", PER_BYTE, "Returns the first index of a value in JSON arrays."),
    read("json.arrlen", -2, inspect::arrlen).docs(
        "1.0.0",
        PER_MATCH,
        "Returns the lengths of JSON arrays.",
    ),
    read("json.objkeys", -2, inspect::objkeys).docs(
        "1.0.0",
        PER_BYTE,
        "Returns the names of the members of JSON objects.",
    ),
    read("json.objlen", -2, inspect::objlen).docs(
        "1.0.0",
        PER_MATCH,
        "Returns the numbers of members of JSON objects.",
    ),
    Spec::new("json.debug", -2)
        .docs("1.0.0", "Depends on the subcommand", "Inspects JSON documents.")
        .subcommands_of(&[
            read("json.debug|memory", -3, inspect::debug_memory)
                .keys(&[KeySpec::at(2, "RO")])
                .docs("1.0.0", PER_MATCH, "Returns the memory that JSON values use, in bytes."),
            Spec::new("json.debug|help", 2)
                .session(SessionCommand::Help)
                .flags("loading stale")
                .docs("1.0.0", "O(1)", "Lists the subcommands of JSON.DEBUG."),
        ]),
];
