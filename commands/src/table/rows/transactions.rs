//! The transaction commands: MULTI, EXEC, DISCARD, WATCH and UNWATCH.

use crate::table::build::*;
use crate::table::spec::{KeySpec, SessionCommand, Spec};

pub const COMMANDS: &[Spec] = &[
    Spec::new("multi", 1)
        .session(SessionCommand::Multi)
        .flags("noscript loading stale fast allow_busy")
        .docs("1.2.0", "O(1)", "Opens a transaction."),
    Spec::new("exec", 1)
        .session(SessionCommand::Exec)
        .flags("noscript loading stale skip_slowlog")
        .docs("1.2.0", "Depends on the commands", "Runs the queued commands of a transaction."),
    Spec::new("discard", 1)
        .session(SessionCommand::Discard)
        .flags("noscript loading stale fast allow_busy")
        .docs(
            "2.0.0",
            "O(N), where N is the number of queued commands",
            "Cancels a transaction and its queued commands.",
        ),
    Spec::new("watch", -2)
        .session(SessionCommand::Watch)
        .flags("noscript loading stale fast allow_busy")
        .keys(&[KeySpec::all_from(1, "RO")])
        .arguments(&[KEY.multiple()])
        .docs(
            "2.2.0",
            "O(1) for each key",
            "Makes the next EXEC fail if any of the keys changes before it.",
        ),
    Spec::new("unwatch", 1)
        .session(SessionCommand::Unwatch)
        .flags("noscript loading stale fast allow_busy")
        .docs("2.2.0", "O(1)", "Stops watching all keys."),
];
