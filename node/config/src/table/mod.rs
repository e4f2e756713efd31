//! The table of all directives: one file per topic, one row per directive.

pub mod access;
pub mod clients;
pub mod cluster;
pub mod encoding;
pub mod memory;
pub mod monitoring;
pub mod network;
pub mod persistence;
pub mod process;
pub mod redis;
pub mod replication;
pub mod search;
pub mod series;
pub mod threading;
pub mod tier;
pub mod tls;
pub mod valkey;

use std::collections::HashMap;
use std::sync::LazyLock;

use super::directive::Directive;

/// Returns each topic's heading in the manual and its directives.
pub fn topics() -> [(&'static str, &'static [Directive]); 17] {
    [
        ("Network", network::DIRECTIVES),
        ("Access", access::DIRECTIVES),
        ("Process", process::DIRECTIVES),
        ("Workers", threading::DIRECTIVES),
        ("Clients", clients::DIRECTIVES),
        ("Memory", memory::DIRECTIVES),
        ("Tier", tier::DIRECTIVES),
        ("Encodings", encoding::DIRECTIVES),
        ("Search", search::DIRECTIVES),
        ("Time series", series::DIRECTIVES),
        ("Monitoring", monitoring::DIRECTIVES),
        ("Persistence", persistence::DIRECTIVES),
        ("Replication", replication::DIRECTIVES),
        ("Cluster", cluster::DIRECTIVES),
        ("TLS", tls::DIRECTIVES),
        ("Redis 8 directives", redis::DIRECTIVES),
        ("Valkey directives", valkey::DIRECTIVES),
    ]
}

/// Iterates over the definitions of all configuration directives, topic by topic.
pub fn directives() -> impl Iterator<Item = &'static Directive> {
    topics().into_iter().flat_map(|(_, rows)| rows)
}

/// Finds a directive by its name or alias, ignoring case.
pub fn find(name: &[u8]) -> Option<&'static Directive> {
    static BY_NAME: LazyLock<HashMap<&[u8], &Directive>> = LazyLock::new(|| {
        let named = |row: &'static Directive| row.names().map(move |name| (name.as_bytes(), row));
        directives().flat_map(named).collect()
    });
    BY_NAME.get(&name.to_ascii_lowercase()[..]).copied()
}

/// Returns whether `name` is a directive that has no effect on a proxy, but on the nodes behind it.
pub fn is_for_data_nodes(name: &[u8]) -> bool {
    const TOPICS: [&[Directive]; 8] = [
        memory::DIRECTIVES,
        tier::DIRECTIVES,
        encoding::DIRECTIVES,
        series::DIRECTIVES,
        persistence::DIRECTIVES,
        replication::DIRECTIVES,
        cluster::DIRECTIVES,
        redis::DIRECTIVES,
    ];
    const OWN: [&str; 2] = ["dir", "slowlog-"];
    const OTHERS: [&str; 11] = [
        "notify-keyspace-events",
        "busy-reply-threshold",
        "pipeline-order",
        "import-mode",
        "active-defrag-",
        "cluster-",
        "dual-channel-",
        "lua-",
        "rdb-",
        "repl-",
        "slot-migration-",
    ];
    let Some(directive) = find(name) else { return false };
    let has_prefix = |prefixes: &[&str]| prefixes.iter().any(|it| directive.name.starts_with(it));
    let is_in_topic = TOPICS.into_iter().flatten().any(|it| it.name == directive.name);
    is_in_topic && !has_prefix(&OWN) || has_prefix(&OTHERS)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn names_are_unique_and_lower_case() {
        let mut seen = HashSet::new();
        for name in directives().flat_map(Directive::names) {
            assert!(seen.insert(name), "{name} is declared twice");
            assert_eq!(name, name.to_ascii_lowercase());
        }
        assert!(seen.len() > 200);
    }

    #[test]
    fn every_name_and_alias_is_found_in_any_case() {
        for directive in directives() {
            for name in directive.names() {
                let found = find(name.to_ascii_uppercase().as_bytes());
                assert_eq!(found.map(|found| found.name), Some(directive.name));
            }
        }
        for unknown in ["", "maxmemorx", &"x".repeat(1000)] {
            assert!(find(unknown.as_bytes()).is_none(), "{unknown}");
        }
    }
}
