//! PROXY: only proxies have it.

use crate::command_table::build::*;
use crate::command_table::spec::{NodeCommand, SessionCommand, Spec};

pub const COMMANDS: &[Spec] = &[Spec::new("proxy", -2)
    .flags("admin only_proxy")
    .docs(
        "7.2.0",
        "Depends on the subcommand",
        "Shows and changes which group of nodes has which slots.",
    )
    .subcommands_of(SUBCOMMANDS)];

const fn proxy(name: &'static str, arity: i16, which: NodeCommand) -> Spec {
    Spec::new(name, arity).node(which).flags("admin only_proxy")
}

const SUBCOMMANDS: &[Spec] = &[
    Spec::new("proxy|help", 2)
        .session(SessionCommand::Help)
        .flags("loading stale only_proxy")
        .docs("7.2.0", "O(1)", "Lists the subcommands."),
    proxy("proxy|keep", 4, NodeCommand::ProxyKeep)
        .arguments(&[integer("first-slot"), integer("last-slot")])
        .docs(
            "7.2.0",
            "O(N), N the number of slots",
            "Leaves slots where they are, unless their keys are moving already.",
        ),
    proxy("proxy|move", 5, NodeCommand::ProxyMove)
        .arguments(&[integer("first-slot"), integer("last-slot"), integer("group")])
        .docs(
            "7.2.0",
            "O(N), N the number of keys in the slots",
            "Begins to move slots with all their keys to a group.",
        ),
    proxy("proxy|slots", 2, NodeCommand::ProxySlots).docs(
        "7.2.0",
        "O(N), N the number of slots",
        "Tells which group has which slots, and how far moves are.",
    ),
];
