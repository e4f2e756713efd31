//! The list commands.

use super::common::*;
use crate::handlers::lists;
use crate::table::build::*;
use crate::table::spec::{Argument, KeySpec, KeysHandler, Spec, WaitsFor};

const POPPED: &str = "RW access delete";

const SOURCE_AND_TARGET: &[KeySpec] = &[KeySpec::at(1, POPPED), KeySpec::at(2, "RW insert")];

const SOURCE: Argument = key("source");
const TARGET: Argument = key("destination").key_spec(1);

const LEFT_OR_RIGHT: &[Argument] = &[token("left", "LEFT"), token("right", "RIGHT")];
const FROM: Argument = one_of("wherefrom", LEFT_OR_RIGHT);
const TO: Argument = one_of("whereto", LEFT_OR_RIGHT);
const WHERE: Argument = one_of("where", LEFT_OR_RIGHT);
const TIMEOUT: Argument = double("timeout");

const HOW_MANY: Argument = block(
    "how-many",
    &[
        one_of("selector", &[integer("count").token("COUNT"), integer("exactly").token("EXACTLY")]),
        one_of("ordering", &[token("obo", "OBO"), token("bulk", "BULK")]),
    ],
)
.optional();

const O_PUSHED: &str = "O(N), where N is the number of elements pushed";
const O_POPPED: &str = "O(N), where N is the number of elements popped";
const O_MOVED: &str = "O(N), where N is the number of elements moved";
const O_NODE: &str = "O(N), where N is the number of elements in one list node";

/// Starts the row of LPUSH or one of its variants.
const fn push(name: &'static str, handler: KeysHandler) -> Spec {
    insert_fast(name, -3, handler).arguments(const { &[KEY, string("element").multiple()] })
}

/// Starts the row of a command that moves elements between lists without blocking.
const fn move_now(name: &'static str, arity: i16, handler: KeysHandler) -> Spec {
    Spec::new(name, arity).run(handler).flags("write denyoom").keys(SOURCE_AND_TARGET)
}

/// Starts the row of a blocking command that moves elements between lists.
const fn move_or_block(name: &'static str, arity: i16, handler: KeysHandler) -> Spec {
    Spec::new(name, arity)
        .run(handler)
        .flags("write denyoom blocking")
        .waits_for(WaitsFor::ListToMove)
        .keys(SOURCE_AND_TARGET)
}

pub const COMMANDS: &[Spec] = &[
    push("lpush", lists::lpush)
        .docs(
            "1.0.0",
            O_PUSHED,
            "Pushes elements onto the head of a list, creating it if needed.",
        )
        .history(&[("2.4.0", "Accepts multiple elements.")]),
    push("rpush", lists::rpush)
        .docs(
            "1.0.0",
            O_PUSHED,
            "Pushes elements onto the tail of a list, creating it if needed.",
        )
        .history(&[("2.4.0", "Accepts multiple elements.")]),
    push("lpushx", lists::lpushx)
        .docs(
            "2.2.0",
            O_PUSHED,
            "Pushes elements onto the head of an existing list.",
        )
        .history(&[("4.0.0", "Accepts multiple elements.")]),
    push("rpushx", lists::rpushx)
        .docs(
            "2.2.0",
            O_PUSHED,
            "Pushes elements onto the tail of an existing list.",
        )
        .history(&[("4.0.0", "Accepts multiple elements.")]),
    take_fast("lpop", -2, lists::lpop)
        .arguments(&[KEY, integer("count").since("6.2.0").optional()])
        .docs(
            "1.0.0",
            O_POPPED,
            "Pops elements from the head of a list.",
        )
        .history(&[("6.2.0", "`count`.")]),
    take_fast("rpop", -2, lists::rpop)
        .arguments(&[KEY, integer("count").since("6.2.0").optional()])
        .docs(
            "1.0.0",
            O_POPPED,
            "Pops elements from the tail of a list.",
        )
        .history(&[("6.2.0", "`count`.")]),
    inspect_fast("llen", 2, lists::llen)
        .arguments(&[KEY])
        .docs("1.0.0", "O(1)", "Counts the elements of a list."),
    point_read("lindex", 3, lists::lindex)
        .arguments(&[KEY, integer("index")])
        .docs(
            "1.0.0",
            O_NODE,
            "Reads an element of a list by its index.",
        ),
    point_read("lrange", 4, lists::lrange)
        .arguments(&[KEY, integer("start"), integer("stop")])
        .docs(
            "1.0.0",
            "O(N), where N is the number of elements read",
            "Reads a range of list elements by index.",
        ),
    Spec::new("lset", 4)
        .run(lists::lset)
        .flags("write denyoom")
        .keys(&[KeySpec::at(1, "RW update")])
        .arguments(&[KEY, integer("index"), string("element")])
        .docs(
            "1.0.0",
            O_NODE,
            "Replaces an element of a list by its index.",
        ),
    Spec::new("linsert", 5)
        .run(lists::linsert)
        .flags("write denyoom")
        .keys(&[KeySpec::at(1, "RW insert")])
        .arguments(&[
            KEY,
            one_of("where", &[token("before", "BEFORE"), token("after", "AFTER")]),
            string("pivot"),
            string("element"),
        ])
        .docs(
            "2.2.0",
            "O(N), where N is the number of elements before the pivot",
            "Inserts an element before or after a pivot element in a list.",
        ),
    remove("ltrim", 4, lists::ltrim)
        .arguments(&[KEY, integer("start"), integer("stop")])
        .docs(
            "1.0.0",
            "O(N), where N is the number of nodes removed",
            "Trims a list to a range of indices.",
        ),
    remove("lrem", 4, lists::lrem)
        .arguments(&[KEY, integer("count"), string("element")])
        .docs(
            "1.0.0",
            "O(N), where N is the length of the list",
            "Removes occurrences of an element from a list.",
        ),
    read_key("lpos", -3, lists::lpos)
        .arguments(&[
            KEY,
            string("element"),
            integer("rank").token("RANK").optional(),
            integer("num-matches").token("COUNT").optional(),
            integer("len").token("MAXLEN").optional(),
        ])
        .docs(
            "6.0.6",
            "O(N), where N is the number of elements examined",
            "Finds the indices of an element in a list.",
        ),
    move_now("lmove", 5, lists::lmove)
        .arguments(&[
            SOURCE,
            TARGET,
            FROM,
            TO,
        ])
        .docs("6.2.0", "O(1)", "Pops an element from one list and pushes it onto another."),
    move_now("lmovem", -5, lists::lmovem)
        .arguments(&[
            SOURCE,
            TARGET,
            FROM,
            TO,
            HOW_MANY,
        ])
        .docs(
            "8.10.0",
            O_MOVED,
            "Moves several elements from one list to another.",
        ),
    move_now("rpoplpush", 3, lists::rpoplpush)
        .arguments(&[SOURCE, TARGET])
        .docs("1.2.0", "O(1)", "Moves the tail element of one list to the head of another.")
        .deprecated("6.2.0", "`LMOVE` with the `RIGHT` and `LEFT` arguments"),
    Spec::new("lmpop", -4)
        .run(lists::lmpop)
        .flags("write movablekeys")
        .keys(&[KeySpec::counted(1, POPPED)])
        .arguments(&[
            NUMKEYS,
            KEY.multiple(),
            WHERE,
            COUNT,
        ])
        .docs(
            "7.0.0",
            "O(N+M) for N keys and M elements popped",
            "Pops elements from the first non-empty list.",
        ),
    Spec::new("blpop", -3)
        .run(lists::blpop)
        .flags("write blocking")
        .waits_for(WaitsFor::List)
        .keys(&[KeySpec::range(1, -2, POPPED)])
        .arguments(&[KEY.multiple(), TIMEOUT])
        .docs(
            "2.0.0",
            O_KEYS,
            "Pops the head of the first non-empty list, or blocks until there is one.",
        )
        .history(&[("6.0.0", "`timeout` can be fractional.")]),
    Spec::new("brpop", -3)
        .run(lists::brpop)
        .flags("write blocking")
        .waits_for(WaitsFor::List)
        .keys(&[KeySpec::range(1, -2, POPPED)])
        .arguments(&[KEY.multiple(), TIMEOUT])
        .docs(
            "2.0.0",
            O_KEYS,
            "Pops the tail of the first non-empty list, or blocks until there is one.",
        )
        .history(&[("6.0.0", "`timeout` can be fractional.")]),
    Spec::new("blmpop", -5)
        .run(lists::blmpop)
        .flags("write blocking movablekeys")
        .waits_for(WaitsFor::List)
        .keys(&[KeySpec::counted(2, POPPED)])
        .arguments(&[
            TIMEOUT,
            NUMKEYS,
            KEY.multiple(),
            WHERE,
            COUNT,
        ])
        .docs(
            "7.0.0",
            "O(N+M) for N keys and M elements popped",
            "Pops elements from the first non-empty list, or blocks until there is one.",
        ),
    move_or_block("blmove", 6, lists::blmove)
        .arguments(&[
            SOURCE,
            TARGET,
            FROM,
            TO,
            TIMEOUT,
        ])
        .docs(
            "6.2.0",
            "O(1)",
            "Moves an element from one list to another, blocking while the source is empty.",
        ),
    move_or_block("blmovem", -6, lists::blmovem)
        .arguments(&[
            SOURCE,
            TARGET,
            FROM,
            TO,
            TIMEOUT,
            HOW_MANY,
        ])
        .docs(
            "8.10.0",
            O_MOVED,
            "Moves several elements to another list, blocking while the source has too few.",
        ),
    move_or_block("brpoplpush", 4, lists::brpoplpush)
        .arguments(&[SOURCE, TARGET, TIMEOUT])
        .docs(
            "2.2.0",
            "O(1)",
            "Moves the tail of one list to the head of another, blocking while the source is empty.",
        )
        .history(&[("6.0.0", "`timeout` can be fractional.")])
        .deprecated("6.2.0", "`BLMOVE` with the `RIGHT` and `LEFT` arguments"),
];
