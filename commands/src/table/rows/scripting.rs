//! The scripting and function commands.

use super::common::*;
use crate::table::build::*;
use crate::table::spec::{Argument, KeySpec, Needs, NodeCommand, ScriptCommand, Spec, Split};

const O_SCRIPTS: &str = "O(N), where N is the number of scripts";
const O_FUNCTIONS: &str = "O(N), where N is the number of functions";

pub const COMMANDS: &[Spec] =
    &[
        script("eval", ScriptCommand::Eval, &[string("script"), NUMKEYS, KEYS, ARGS], false).docs(
            "2.6.0",
            "Depends on the script",
            "Runs a script.",
        ),
        script("eval_ro", ScriptCommand::Eval, &[string("script"), NUMKEYS, KEYS, ARGS], true)
            .docs("7.0.0", "Depends on the script", "Runs a read-only script."),
        script("evalsha", ScriptCommand::Evalsha, &[string("sha1"), NUMKEYS, KEYS, ARGS], false)
            .docs("2.6.0", "Depends on the script", "Runs a cached script by its SHA-1."),
        script("evalsha_ro", ScriptCommand::Evalsha, &[string("sha1"), NUMKEYS, KEYS, ARGS], true)
            .docs("7.0.0", "Depends on the script", "Runs a cached read-only script by its SHA-1."),
        script("fcall", ScriptCommand::Fcall, &[string("function"), NUMKEYS, KEYS, ARGS], false)
            .docs("7.0.0", "Depends on the function", "Runs a function."),
        script("fcall_ro", ScriptCommand::Fcall, &[string("function"), NUMKEYS, KEYS, ARGS], true)
            .docs("7.0.0", "Depends on the function", "Runs a read-only function."),
        container("script", "2.6.0", "Manages the script cache.").subcommands_of(SCRIPT),
        container("function", "7.0.0", "Manages function libraries.").subcommands_of(FUNCTION),
    ];

const KEYS: Argument = KEY.optional().multiple();
const ARGS: Argument = string("arg").optional().multiple();

/// Builds the spec of an EVAL or FCALL variant. `reads` selects the read-only variant.
const fn script(
    name: &'static str,
    which: ScriptCommand,
    arguments: &'static [Argument],
    reads: bool,
) -> Spec {
    let spec = Spec::new(name, -3).script(which).arguments(arguments);
    if reads {
        spec.flags("noscript skip_monitor no_mandatory_keys stale readonly").keys(&[DECLARED_READ])
    } else {
        spec.flags("noscript skip_monitor may_replicate no_mandatory_keys stale").keys(&[DECLARED])
    }
}

const DECLARED: KeySpec = KeySpec::counted(2, "RW access update");

const DECLARED_READ: KeySpec = KeySpec::counted(2, "RO access");

const SCRIPT: &[Spec] = &[
    Spec::new("script|debug", -3)
        .node(NodeCommand::Script)
        .flags("noscript")
        .arguments(&[one_of(
            "mode",
            &[token("yes", "YES"), token("sync", "SYNC"), token("no", "NO")],
        )])
        .docs("3.2.0", "O(1)", "Sets the script debugging mode. Debugging is not supported."),
    Spec::new("script|exists", -3)
        .node(NodeCommand::Script)
        .needs(Needs::Nothing)
        .flags("noscript stale")
        .split(Split::All)
        .arguments(&[string("sha1").multiple()])
        .docs("2.6.0", O_SCRIPTS, "Checks which scripts are in the script cache.")
        .tips(&["request_policy:all_shards", "response_policy:agg_logical_and"]),
    Spec::new("script|flush", -2)
        .node(NodeCommand::Script)
        .flags("noscript stale streamed")
        .arguments(&[FLUSH_MODE])
        .docs("2.6.0", O_SCRIPTS, "Empties the script cache.")
        .history(&[("6.2.0", "`ASYNC` and `SYNC`.")])
        .tips(TO_ALL_NODES),
    help("script|help", "5.0.0"),
    Spec::new("script|kill", 2)
        .node(NodeCommand::Script)
        .flags("noscript allow_busy")
        .split(Split::Any)
        .docs("2.6.0", "O(1)", "Aborts the running script if it has not written any data.")
        .tips(&["request_policy:all_shards", "response_policy:one_succeeded"]),
    Spec::new("script|load", 3)
        .node(NodeCommand::Script)
        .needs(Needs::Nothing)
        .flags("noscript stale streamed")
        .arguments(&[string("script")])
        .docs(
            "2.6.0",
            "O(N), where N is the length of the script",
            "Adds a script to the script cache.",
        )
        .tips(TO_ALL_NODES),
    Spec::new("script|show", 3)
        .node(NodeCommand::Script)
        .needs(Needs::Nothing)
        .flags("noscript stale")
        .arguments(&[string("sha1")])
        .docs("8.0.0", "O(1)", "Returns the source of a cached script."),
];

const FUNCTION: &[Spec] = &[
    Spec::new("function|delete", 3)
        .node(NodeCommand::Function)
        .flags("write noscript")
        .arguments(&[string("library-name")])
        .docs("7.0.0", "O(1)", "Removes a library with its functions.")
        .tips(TO_ALL_SHARDS),
    Spec::new("function|dump", 2)
        .node(NodeCommand::Function)
        .flags("noscript")
        .split(Split::Same)
        .docs("7.0.0", O_FUNCTIONS, "Serializes all libraries for FUNCTION RESTORE."),
    Spec::new("function|flush", -2)
        .node(NodeCommand::Function)
        .flags("write noscript")
        .arguments(&[FLUSH_MODE])
        .docs("7.0.0", O_FUNCTIONS, "Removes all libraries.")
        .tips(TO_ALL_SHARDS),
    help("function|help", "7.0.0"),
    Spec::new("function|kill", 2)
        .node(NodeCommand::Function)
        .flags("noscript allow_busy")
        .split(Split::Any)
        .docs("7.0.0", "O(1)", "Aborts the running function if it has not written any data.")
        .tips(&["request_policy:all_shards", "response_policy:one_succeeded"]),
    Spec::new("function|list", -2)
        .node(NodeCommand::Function)
        .flags("noscript")
        .split(Split::Same)
        .arguments(&[
            string("library-name-pattern").token("LIBRARYNAME").optional(),
            token("withcode", "WITHCODE").optional(),
        ])
        .docs("7.0.0", O_FUNCTIONS, "Lists the libraries.")
        .tips(&["nondeterministic_output_order"]),
    Spec::new("function|load", -3)
        .node(NodeCommand::Function)
        .flags("write denyoom noscript")
        .arguments(&[token("replace", "REPLACE").optional(), string("function-code")])
        .docs("7.0.0", "O(1), not counting compilation", "Loads a function library.")
        .tips(TO_ALL_SHARDS),
    Spec::new("function|restore", -3)
        .node(NodeCommand::Function)
        .flags("write denyoom noscript")
        .arguments(&[
            string("serialized-value"),
            one_of(
                "policy",
                &[token("flush", "FLUSH"), token("append", "APPEND"), token("replace", "REPLACE")],
            )
            .optional(),
        ])
        .docs("7.0.0", O_FUNCTIONS, "Loads libraries from a FUNCTION DUMP payload.")
        .tips(TO_ALL_SHARDS),
    Spec::new("function|stats", 2)
        .node(NodeCommand::Function)
        .flags("noscript allow_busy")
        .split(Split::Same)
        .docs(
            "7.0.0",
            "O(1)",
            "Reports the running function and the number of libraries and functions.",
        )
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"]),
];
