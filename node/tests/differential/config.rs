//! CONFIG SET with valid and invalid values, followed by CONFIG GET, gives the same replies as
//! Debian's redis-server.
//!
//! Some directives are skipped: those that affect the host (ports, directories), those that
//! Ringfort rejects as unsupported, and those that differ between Redis 7.0 and 7.2.

use crate::common::{Client, Start};

const VALUES: [&str; 40] = [
    "0",
    "1",
    "2",
    "-1",
    "-2",
    "-100",
    "10",
    "100",
    "500",
    "1000",
    "65536",
    "1.5",
    "+1",
    "01",
    "1k",
    "1kb",
    "3MB",
    "1gb",
    "10zz",
    "20%",
    "120%",
    "9223372036854775807",
    "9223372036854775808",
    "18446744073709551615",
    "yes",
    "NO",
    "maybe",
    "",
    " ",
    "local",
    "debug",
    "allkeys-lru",
    "everysec",
    "swapdb",
    "clients",
    "AKE",
    "Kg$x",
    "Q",
    "a b",
    "relative",
];

/// Valid and invalid CONFIG SET values for directives that take several arguments.
const PHRASES: [&str; 22] = [
    "900 1",
    "900 1 60 100",
    "900",
    "900 -1",
    "0 1",
    "x 1",
    "900  1",
    "normal 0 0 0",
    "replica 1mb 2kb 3",
    "slave 1 2 3 pubsub 4 5 6",
    "master 1 2 3",
    "normal 1 2",
    "normal 1 2 x",
    "nosuch 1 2 3",
    "0 200 800",
    "0 200",
    "0 200 9999",
    "50 99.99",
    "50 101",
    "save nosave",
    "now save force",
    "default",
];

const SKIPPED: [&str; 23] = [
    // These affect the host.
    "port",
    "bind",
    "dir",
    "dbfilename",
    "maxclients",
    "tls-port",
    "oom-score-adj",
    "oom-score-adj-values",
    "requirepass",
    "proc-title-template",
    "appendonly",
    "bind-source-addr",
    "activedefrag",
    // These would restrict the test's own connection.
    "client-output-buffer-limit",
    "timeout",
    "maxmemory",
    "maxmemory-clients",
    "min-replicas-to-write",
    "min-slaves-to-write",
    // Redis accepts values that corrupt its nodes.conf; Valkey does not.
    "cluster-announce-ip",
    // Redis 7.2 accepts more values for these.
    "loglevel",
    "locale-collate",
    "set-max-listpack-value",
];

fn names(redis: &mut Client) -> Vec<String> {
    let all = redis.call(&["CONFIG", "GET", "*"]).pairs();
    let mut names: Vec<String> = all.iter().map(|(name, _)| name.text()).collect();
    names.sort();
    names.retain(|name| !SKIPPED.contains(&&**name));
    names
}

#[test]
fn config_set_and_get_match_redis() {
    // These two defaults differ on purpose: see docs/differences.md.
    let ours = Start::ringfort(2)
        .option("--disable-thp", "yes")
        .option("--active-defrag-ignore-bytes", "100mb");
    let (ours, theirs) = (ours.node(), Start::redis().node());
    let (mut our, mut their) = (ours.connect(), theirs.connect());
    let names = names(&mut their);
    assert!(names.len() > 150, "{names:?}");
    let mut differences = Vec::new();
    for name in &names {
        // Since Redis 8, each letter of this word is an event class.
        let is_newer = |value: &str| name == "notify-keyspace-events" && value == "local";
        for value in VALUES.iter().chain(&PHRASES).filter(|value| !is_newer(value)) {
            let mut compare = |command: &[&str]| {
                let (got, expected) = (our.call(command), their.call(command));
                // Ringfort also accepts two `shutdown-on-sigterm` flags from Valkey 9, and two
                // eviction policies from Redis 8.
                let newer = [", safe, failover", ", volatile-lrm", ", allkeys-lrm"];
                let known = newer.iter().fold(got.to_string(), |text, it| text.replace(it, ""));
                if known != expected.to_string() {
                    differences.push(format!("{command:?} ({value:?}): {got}, not {expected}"));
                }
            };
            compare(&["CONFIG", "SET", name, value]);
            compare(&["CONFIG", "GET", name]);
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn config_errors_with_several_pairs_match_redis() {
    let (ours, theirs) = (Start::ringfort(2).node(), Start::redis().node());
    let (mut our, mut their) = (ours.connect(), theirs.connect());
    let commands = [
        "CONFIG SET",
        "CONFIG SET hz",
        "CONFIG SET hz 5 timeout",
        "CONFIG SET nosuch 1",
        "CONFIG SET hz 11 nosuch 1 databases 3",
        "CONFIG SET databases 3 nosuch 1",
        "CONFIG SET hz 11 HZ 12",
        "CONFIG SET hz 11 replica-priority 1 slave-priority 2",
        "CONFIG SET hz 12 lfu-log-factor x",
        "CONFIG SET HZ x",
        "CONFIG SET dir /tmp",
        "CONFIG SET dbfilename x hz 3",
        "CONFIG GET",
        "CONFIG GET nosuch",
        "CONFIG GET hz HZ Hz",
        "CONFIG GET Hz",
        "CONFIG GET slave-priority",
        "CONFIG REWRITE",
        "CONFIG REWRITE x",
        "CONFIG NOSUCH",
        "CONFIG",
    ];
    for command in commands {
        assert_eq!(our.run(command), their.run(command), "{command}");
        let state = "CONFIG GET hz";
        assert_eq!(our.run(state), their.run(state), "{state} after {command}");
    }
}
