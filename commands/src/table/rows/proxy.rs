//! The PROXY command, which is available only in a proxy.

use super::common::*;
use crate::table::build::*;
use crate::table::spec::{NodeCommand, Spec};

pub const COMMANDS: &[Spec] =
    &[container("proxy", "7.2.0", "Shows and changes the assignment of slots to node groups.")
        .flags("admin only_proxy")
        .subcommands_of(SUBCOMMANDS)];

const fn proxy(name: &'static str, arity: i16, which: NodeCommand) -> Spec {
    Spec::new(name, arity).node(which).flags("admin only_proxy")
}

const SUBCOMMANDS: &[Spec] = &[
    help("proxy|help", "7.2.0").flags("loading stale only_proxy"),
    proxy("proxy|keep", 4, NodeCommand::ProxyKeep)
        .arguments(&[integer("first-slot"), integer("last-slot")])
        .docs(
            "7.2.0",
            O_SLOTS,
            "Cancels the pending migration of slots, unless their keys are already moving.",
        ),
    proxy("proxy|move", 5, NodeCommand::ProxyMove)
        .arguments(&[integer("first-slot"), integer("last-slot"), integer("group")])
        .docs(
            "7.2.0",
            "O(N), where N is the number of keys in the slots",
            "Starts migrating slots with all their keys to a group.",
        ),
    proxy("proxy|rebalance", -2, NodeCommand::ProxyRebalance)
        .arguments(&[
            block("weight", &[integer("group"), double("weight")])
                .token("WEIGHT")
                .optional()
                .multiple()
                .multiple_token(),
            token("dryrun", "DRYRUN").optional(),
        ])
        .docs(
            "7.2.0",
            "O(N), where N is the number of keys in the slots that move",
            "Starts migrating slots so that each group has a share in proportion to its weight.",
        ),
    proxy("proxy|slots", 2, NodeCommand::ProxySlots).docs(
        "7.2.0",
        O_SLOTS,
        "Lists the slots of each group and the progress of migrations.",
    ),
];
