//! Generates the table of supported commands in `docs/proxy.md`.

use ringfort_commands::table::{ProcessRole, Spec, rows};
use ringfort_routing::support::{self, Support};

use super::check;
use super::commands::{INTERNAL_PREFIX, shown};

const ROWS: [(Support, &str); 6] = [
    (Support::Split, "Split by backend"),
    (Support::Computed, "Computed by the proxy"),
    (Support::PerKey, "Tried key by key"),
    (Support::AllBackends, "Sent to all backends"),
    (Support::Proxy, "Answered by the proxy"),
    (Support::Refused, "Refused"),
];

/// Returns how the table names the part of the command `spec` that has this `support`, if any.
fn entry(spec: &Spec, support: Support) -> Option<String> {
    let subcommands = || spec.subcommands().iter().filter(|it| it.last_name() != "help");
    let matching: Vec<_> =
        subcommands().filter(|it| support::of(it) == support).map(Spec::last_name).collect();
    match matching.len() {
        0 if spec.is_container() || support::of(spec) != support => None,
        count if count == subcommands().count() => Some(shown(spec.name, &[])),
        _ => Some(shown(spec.name, &matching)),
    }
}

#[test]
fn the_manual_has_the_commands_of_a_proxy() {
    let mut text = String::from("| Handling | Commands |\n| --- | --- |\n");
    for (support, title) in ROWS {
        let commands = rows::commands().iter().filter(|spec| spec.is_for(ProcessRole::OfProxy));
        let commands = commands.filter(|spec| !spec.name.starts_with(INTERNAL_PREFIX));
        let mut entries: Vec<_> = commands.filter_map(|spec| entry(spec, support)).collect();
        entries.sort();
        text += &format!("| {title} | {} |\n", entries.join(", "));
    }
    check("proxy.md", "supported commands", &text);
}
