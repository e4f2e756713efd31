//! Runs the shell examples of the README and `docs/` exactly as they are written.
//!
//! All `sh` blocks of a page run back to back in one shell, in an empty directory. No line may
//! fail, and a line that ends with `# → text` must print that text. No example may touch a
//! server on the default port.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use super::namespaces::run_isolated;

/// Commands in the manual's examples that the test skips, because the Makefile has already
/// installed the tools and built the binary.
const NOT_HERE: &[&str] = &["sudo apt-get", "cargo install"];

/// Starts a Redis on the default port, as a reader may have one.
const BEFORE: &str = "redis-server --save '' --pidfile redis.pid --daemonize yes
until redis-cli config resetstat 2> /dev/null; do sleep 0.02; done";

/// Fails if that Redis has stopped, or has had any other client.
const AFTER: &str = "redis-cli info stats | grep -E '^total_connections_received:1\\s'";

fn check(page: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(page);
    let text = fs::read_to_string(path).unwrap();
    let blocks = text.split("```sh\n").skip(1).map(|rest| rest.split_once("```").unwrap().0);
    let lines: Vec<String> = blocks.flat_map(str::lines).map(checked).collect();
    assert!(!lines.is_empty(), "{page} has no commands");
    run_isolated(&[BEFORE, &lines.join("\n"), AFTER].join("\n"));
}

/// Converts a `line` of a shell example in the manual into shell code for the test. A line that
/// ends with `# → text` becomes code that fails unless the command prints that text. A skipped
/// command becomes an empty string, and any other line is unchanged.
fn checked(line: &str) -> String {
    if NOT_HERE.iter().any(|command| line.starts_with(command)) {
        return String::new();
    }
    let Some((command, wanted)) = line.split_once("# → ") else { return line.to_owned() };
    format!(
        "out=$({}); echo \"$out\"; case $out in *'{wanted}'*) ;; *) echo \"wanted: {wanted}\"; exit 1 ;; esac",
        command.trim_end()
    )
}

/// Regression: the introduction lists exactly the directives that the generated tables mark as
/// Ringfort's own.
#[test]
fn the_list_of_own_directives_is_complete() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/configuration.md");
    let page = fs::read_to_string(path).unwrap();
    let (_, rest) = page.split_once("These directives exist only in").unwrap();
    let (list, tables) = rest.split_once("\n\n").unwrap();
    let listed: BTreeSet<&str> = list.split('`').skip(1).step_by(2).collect();
    let rows = tables.lines().filter(|row| row.contains("Ringfort only"));
    let marked: BTreeSet<&str> = rows.filter_map(|row| row.split('`').nth(1)).collect();
    assert!(marked.contains("workers"));
    assert_eq!(listed, marked);
}

#[test]
fn readme_examples_work() {
    check("README.md");
}

#[test]
fn migration_examples_work() {
    check("docs/migrating.md");
}

#[test]
fn persistence_examples_work() {
    check("docs/persistence.md");
}

#[test]
fn replication_examples_work() {
    check("docs/replication.md");
}

#[test]
fn durability_examples_work() {
    check("docs/durability.md");
}

#[test]
fn cluster_examples_work() {
    check("docs/cluster.md");
}

#[test]
fn sentinel_examples_work() {
    check("docs/sentinel.md");
}

#[test]
fn search_examples_work() {
    check("docs/search.md");
}

#[test]
fn time_series_examples_work() {
    check("docs/time-series.md");
}

#[test]
fn proxy_examples_work() {
    check("docs/proxy.md");
}

#[test]
fn troubleshooting_examples_work() {
    check("docs/troubleshooting.md");
}

#[test]
fn memory_examples_work() {
    check("docs/memory.md");
}

#[test]
fn long_command_examples_work() {
    check("docs/long-commands.md");
}

#[test]
fn operations_examples_work() {
    check("docs/operations.md");
}

#[test]
fn tier_examples_work() {
    check("docs/tier.md");
}

#[test]
fn monitoring_examples_work() {
    check("docs/monitoring.md");
}

#[test]
fn scripting_examples_work() {
    check("docs/scripts.md");
}

#[test]
fn access_control_examples_work() {
    check("docs/access.md");
}

#[test]
fn tls_examples_work() {
    check("docs/tls.md");
}

#[test]
fn client_side_caching_examples_work() {
    check("docs/client-side-caching.md");
}

#[test]
fn checking_files_examples_work() {
    check("docs/checking-files.md");
}

#[test]
fn cluster_tool_examples_work() {
    check("docs/cluster-tool.md");
}

#[test]
fn backup_examples_work() {
    check("docs/backups.md");
}

#[test]
fn json_examples_work() {
    check("docs/json.md");
}

#[test]
fn filter_examples_work() {
    check("docs/filters.md");
}

#[test]
fn import_examples_work() {
    check("docs/importing.md");
}
