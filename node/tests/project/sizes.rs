//! Checks the table "Sizes" of `docs/limits.md` against running nodes.
//!
//! Each row has one probe, which is found by the row's first cell. The numbers, the directives and
//! the errors come from the table, so the test fails if either the table or the code changes alone.

use std::fs;
use std::path::Path;

use crate::common::client::frame;
use crate::common::{Client, Node, Reply, Start, eventually};

const MIB: usize = 1 << 20;

/// The last cell of a row whose limit closes the connection without an error.
const DISCONNECTED: &str = "Disconnected";

#[derive(Clone, Copy)]
enum Probe {
    /// A directive's default. The function exceeds the limit on a node that has the given lower
    /// value, and returns the error.
    Directive(&'static str, fn(&Node) -> String),
    /// A fixed bound. The function tries a size, which must work at the bound and fail beyond it.
    Fixed(fn(&mut Client, usize) -> Reply),
    /// A fixed bound that is expensive to reach, so its error must name the number. The function
    /// tries a size beyond the bound, and returns the error.
    NamedInError(fn(usize) -> String),
}

const PROBES: &[(&str, Probe)] = &[
    ("Clients", Probe::Directive("1", second_client)),
    ("Databases", Probe::Directive("1", second_database)),
    ("A string", Probe::Directive("1mb", large_string)),
    ("A JSON document", Probe::Directive("1mb", large_document)),
    ("A new filter or sketch", Probe::Directive("1mb", large_filter)),
    ("A client's input, with its queued transaction", Probe::Directive("1mb", large_transaction)),
    ("A subscriber's unsent output", Probe::Directive("64kb 0 0", large_message)),
    ("A replica's unsent output", Probe::Directive("64kb 0 0", large_replicated_write)),
    ("The time of a search query", Probe::Directive("1", slow_query)),
    ("The setting of `workers`", Probe::NamedInError(workers)),
    ("The setting of `tier-max-value-size`", Probe::NamedInError(cold_value_size)),
    ("The setting of `min-sync-replicas`", Probe::Fixed(synchronous_replicas)),
    ("Scripts that EVAL caches for EVALSHA", Probe::Fixed(cached_scripts)),
    ("Nesting of a JSON document", Probe::Fixed(json_nesting)),
    ("A JSON path", Probe::Fixed(json_path_length)),
    ("A Bloom filter's capacity", Probe::Fixed(bloom_capacity)),
    ("Fields of an index", Probe::Fixed(index_fields)),
    ("Dimensions of a vector", Probe::Fixed(vector_dimensions)),
    ("Cursors of an index", Probe::Fixed(cursors)),
    ("The text of a search query", Probe::Fixed(query_length)),
    ("Results of FT.SEARCH", Probe::Fixed(search_results)),
    ("Steps of FT.AGGREGATE", Probe::Fixed(aggregation_steps)),
    ("Filters of a query by labels", Probe::Fixed(label_filters)),
    ("Timestamps in FILTER_BY_TS", Probe::Fixed(filtered_timestamps)),
    ("Empty buckets of a range", Probe::NamedInError(empty_buckets)),
];

struct Row {
    what: String,
    /// The limit as the table writes it, such as `512 MiB`.
    limit: String,
    /// The directive's name, and then its client class if it has classes. Empty for a fixed bound.
    directive: Vec<String>,
    /// A part of the error, or [`DISCONNECTED`].
    error: String,
}

#[test]
fn each_row_has_a_probe_and_each_probe_has_a_row() {
    let rows = rows();
    let documented: Vec<&str> = rows.iter().map(|row| row.what.as_str()).collect();
    let probed: Vec<&str> = PROBES.iter().map(|(what, _)| *what).collect();
    assert_eq!(documented, probed);
}

#[test]
fn each_limit_has_the_documented_number_and_error() {
    for row in rows() {
        // This names the row if a helper panics.
        println!("checking: {}", row.what);
        let found = PROBES.iter().find(|(what, _)| *what == row.what);
        let (_, probe) = found.expect("a probe for the row");
        let error = match *probe {
            Probe::Directive(lowered, exceed) => check_directive(&row, lowered, exceed),
            Probe::Fixed(attempt) => check_fixed(&row, attempt),
            Probe::NamedInError(attempt) => check_named_in_error(&row, attempt),
        };
        assert!(error.contains(&row.error), "{}: {error}", row.what);
    }
}

fn rows() -> Vec<Row> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/limits.md");
    let page = fs::read_to_string(path).unwrap();
    let (_, rest) = page.split_once("\n## Sizes\n").unwrap();
    let (section, _) = rest.split_once("\n## ").unwrap();
    let table = section.lines().filter(|line| line.starts_with('|'));
    // The first two lines are the table's head.
    table.skip(2).map(parse_row).collect()
}

fn parse_row(line: &str) -> Row {
    let cells: Vec<&str> = line.split('|').map(str::trim).collect();
    let ["", what, limit, directive, error, ""] = cells[..] else {
        panic!("expected four cells: {line}");
    };
    let directive = directive.trim_matches('`').split_whitespace();
    let error = error.trim_matches('`');
    assert!(!error.is_empty(), "expected an error: {line}");
    Row {
        what: what.to_owned(),
        limit: limit.to_owned(),
        directive: directive.map(str::to_owned).collect(),
        error: error.to_owned(),
    }
}

/// Converts a limit such as `10,000` or `512 MiB` to a count, bytes or milliseconds.
fn parse_limit(limit: &str) -> usize {
    let (digits, unit) = limit.split_once(' ').unwrap_or((limit, ""));
    let number: usize = digits.replace(',', "").parse().expect("a number");
    let factor = match unit {
        "" | "ms" => 1,
        "million" => 1_000_000,
        "MiB" => MIB,
        "GiB" => 1024 * MIB,
        _ => panic!("unknown unit in {limit}"),
    };
    number * factor
}

/// Checks the directive's default, and returns the error beyond the `lowered` value.
fn check_directive(row: &Row, lowered: &str, exceed: fn(&Node) -> String) -> String {
    assert_eq!(default_of(&row.directive), parse_limit(&row.limit), "{}", row.what);
    let line = format!("--{} {lowered}", row.directive.join(" "));
    let options: Vec<&str> = line.split(' ').collect();
    let node = Start::ringfort(1).words(&options).node();
    exceed(&node)
}

/// Returns a directive's default. For a client class, that is the hard limit.
fn default_of(directive: &[String]) -> usize {
    let name = directive.first().expect("a directive");
    let node = Node::ringfort(1);
    let reply = node.connect().run(&format!("CONFIG GET {name}"));
    // CONFIG GET uses the older name for the class of replicas.
    let value = reply.field(name).text().replace("slave", "replica");
    let mut words = value.split(' ');
    if let Some(class) = directive.get(1) {
        words.find(|word| *word == class.as_str()).expect("the client class");
    }
    words.next().unwrap().parse().unwrap()
}

/// Checks that the bound can be reached, and returns the error just beyond it.
fn check_fixed(row: &Row, attempt: fn(&mut Client, usize) -> Reply) -> String {
    assert!(row.directive.is_empty(), "{} has no directive", row.what);
    let attempt_on_new_node = |size: usize| {
        let node = Node::ringfort(1);
        let mut client = node.connect();
        attempt(&mut client, size)
    };
    let limit = parse_limit(&row.limit);
    let at_limit = attempt_on_new_node(limit);
    assert!(!at_limit.is_error(), "{}: {at_limit}", row.what);
    let beyond_limit = attempt_on_new_node(limit + 1);
    beyond_limit.error().to_owned()
}

/// Checks that the error just beyond the bound names it, and returns that error.
fn check_named_in_error(row: &Row, attempt: fn(usize) -> String) -> String {
    assert!(row.directive.is_empty(), "{} has no directive", row.what);
    let limit = parse_limit(&row.limit);
    let error = attempt(limit + 1);
    let has_digits = error.contains(&format!(" {limit} "));
    let has_text = error.contains(&format!(" {} ", row.limit));
    assert!(has_digits || has_text, "{}: {error}", row.what);
    error
}

/// Runs a command that prepares a probe, and so must succeed.
fn prepare(client: &mut Client, line: &str) {
    let reply = client.run(line);
    assert!(!reply.is_error(), "{reply}");
}

fn error_of(client: &mut Client, line: &str) -> String {
    client.run(line).error().to_owned()
}

fn wait_for_disconnect(client: &mut Client) -> String {
    client.read_to_close();
    DISCONNECTED.to_owned()
}

fn second_client(node: &Node) -> String {
    let mut first = node.connect();
    prepare(&mut first, "PING");
    let mut second = node.connect();
    second.read().error().to_owned()
}

fn second_database(node: &Node) -> String {
    error_of(&mut node.connect(), "SELECT 1")
}

fn large_string(node: &Node) -> String {
    error_of(&mut node.connect(), &format!("SETRANGE key {MIB} x"))
}

fn large_document(node: &Node) -> String {
    let mut client = node.connect();
    let element = format!("\"{}\"", "x".repeat(MIB * 2 / 3));
    prepare(&mut client, &format!("JSON.SET key $ [{element}]"));
    let reply = client.call(&["JSON.ARRAPPEND", "key", "$", element.as_str()]);
    reply.error().to_owned()
}

fn large_filter(node: &Node) -> String {
    error_of(&mut node.connect(), "BF.RESERVE key 0.01 10000000")
}

fn large_transaction(node: &Node) -> String {
    let mut client = node.connect();
    let value = "x".repeat(MIB * 2 / 3);
    let write = ["SET", "key", value.as_str()];
    prepare(&mut client, "MULTI");
    assert_eq!(client.call(&write).text(), "QUEUED");
    // The node may close the connection before it has received the whole command.
    let _ = client.try_send(&frame(&write));
    wait_for_disconnect(&mut client)
}

fn large_message(node: &Node) -> String {
    let mut subscriber = node.connect();
    prepare(&mut subscriber, "SUBSCRIBE channel");
    prepare(&mut node.connect(), &format!("PUBLISH channel {}", "x".repeat(MIB)));
    wait_for_disconnect(&mut subscriber)
}

fn large_replicated_write(node: &Node) -> String {
    let mut client = node.connect();
    prepare(&mut client, "CONFIG SET repl-backlog-size 16kb repl-diskless-sync-delay 0");
    // Otherwise the timeout would end the link too, because this replica acknowledges nothing.
    prepare(&mut client, "CONFIG SET repl-timeout 3600");
    let mut replica = node.connect();
    replica.send_command(&["SYNC"]);
    eventually("the replica is online", || {
        let info = client.run("INFO replication").text();
        info.contains("state=online").then_some(())
    });
    // The value must be larger than what the sockets' buffers take.
    let value = "x".repeat(16 * MIB);
    assert_eq!(client.call(&["SET", "key", value.as_str()]), Reply::ok());
    eventually("the primary drops the replica", || {
        let info = client.run("INFO replication").text();
        info.contains("connected_slaves:0").then_some(())
    });
    wait_for_disconnect(&mut replica)
}

fn slow_query(node: &Node) -> String {
    let mut client = node.connect();
    prepare(&mut client, "FT.CREATE index SCHEMA title TEXT");
    let words: Vec<String> = (0..5000).map(|number| format!("word{number}")).collect();
    prepare(&mut client, &format!("HSET key title {}", words.join(",")));
    let fuzzy_words = words.join("%%|%%");
    error_of(&mut client, &format!("FT.SEARCH index %%{fuzzy_words}%%"))
}

fn workers(count: usize) -> String {
    let (_, log) = Start::ringfort(count).refused();
    log
}

fn cold_value_size(bytes: usize) -> String {
    let start = Start::ringfort(1).option("--tier-max-value-size", &bytes.to_string());
    let (_, log) = start.refused();
    log
}

fn synchronous_replicas(client: &mut Client, count: usize) -> Reply {
    client.run(&format!("CONFIG SET min-sync-replicas {count}"))
}

/// Runs `count` different scripts, and then the first one again by its digest.
fn cached_scripts(client: &mut Client, count: usize) -> Reply {
    let digest = client.run("SCRIPT LOAD \"return 0\"").text();
    // SCRIPT LOAD was needed only for the digest. Its scripts are never evicted.
    prepare(client, "SCRIPT FLUSH");
    for number in 0..count {
        prepare(client, &format!("EVAL \"return {number}\" 0"));
    }
    client.run(&format!("EVALSHA {digest} 0"))
}

fn json_nesting(client: &mut Client, depth: usize) -> Reply {
    client.run(&format!("JSON.SET key $ {}{}", "[".repeat(depth), "]".repeat(depth)))
}

fn json_path_length(client: &mut Client, bytes: usize) -> Reply {
    prepare(client, "JSON.SET key $ {}");
    let name = "x".repeat(bytes - "$.".len());
    client.run(&format!("JSON.GET key $.{name}"))
}

/// The filter is cheap, because it allocates its memory only as it fills.
fn bloom_capacity(client: &mut Client, capacity: usize) -> Reply {
    prepare(client, "CONFIG SET proto-max-bulk-len 2gb");
    client.run(&format!("BF.RESERVE key 0.1 {capacity}"))
}

fn index_fields(client: &mut Client, count: usize) -> Reply {
    let fields: Vec<String> = (0..count).map(|number| format!("field{number} NUMERIC")).collect();
    client.run(&format!("FT.CREATE index SCHEMA {}", fields.join(" ")))
}

fn vector_dimensions(client: &mut Client, count: usize) -> Reply {
    let field = format!("style VECTOR FLAT 6 TYPE FLOAT32 DIM {count} DISTANCE_METRIC L2");
    client.run(&format!("FT.CREATE index SCHEMA {field}"))
}

fn cursors(client: &mut Client, count: usize) -> Reply {
    const OPEN_CURSOR: &str = "FT.AGGREGATE index * LOAD 1 @title WITHCURSOR COUNT 1";
    prepare(client, "FT.CREATE index SCHEMA title TEXT");
    prepare(client, "HSET first title one");
    prepare(client, "HSET second title two");
    for _ in 1..count {
        prepare(client, OPEN_CURSOR);
    }
    client.run(OPEN_CURSOR)
}

fn query_length(client: &mut Client, bytes: usize) -> Reply {
    prepare(client, "FT.CREATE index SCHEMA title TEXT");
    client.run(&format!("FT.SEARCH index {}", "x".repeat(bytes)))
}

fn search_results(client: &mut Client, count: usize) -> Reply {
    prepare(client, "FT.CREATE index SCHEMA title TEXT");
    client.run(&format!("FT.SEARCH index * LIMIT 0 {count}"))
}

fn aggregation_steps(client: &mut Client, count: usize) -> Reply {
    prepare(client, "FT.CREATE index SCHEMA title TEXT");
    client.run(&format!("FT.AGGREGATE index *{}", " FILTER 1".repeat(count)))
}

fn label_filters(client: &mut Client, count: usize) -> Reply {
    client.run(&format!("TS.QUERYINDEX{}", " floor=1".repeat(count)))
}

fn filtered_timestamps(client: &mut Client, count: usize) -> Reply {
    prepare(client, "TS.ADD key 0 1");
    let times: Vec<String> = (0..count).map(|time| time.to_string()).collect();
    client.run(&format!("TS.RANGE key - + FILTER_BY_TS {}", times.join(" ")))
}

fn empty_buckets(count: usize) -> String {
    // The node assumes that each of the two samples, and a possible LATEST one, fills a bucket.
    const FILLED_BUCKETS: usize = 3;
    let node = Node::ringfort(1);
    let mut client = node.connect();
    prepare(&mut client, "TS.ADD key 0 1");
    prepare(&mut client, &format!("TS.ADD key {} 1", count + FILLED_BUCKETS));
    error_of(&mut client, "TS.RANGE key - + AGGREGATION sum 1 EMPTY")
}
