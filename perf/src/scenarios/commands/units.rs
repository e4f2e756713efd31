//! The workloads of two groups, each with its commands in every kind of script and transaction.
//!
//! - `units` has commands that have no keys, need the whole node or end early on a large value.
//! - `every-command` has a call of each everyday command. A test generates those from the command
//!   table, and fails if `every_command.txt` lacks one. A `#` marks a call that a peer refuses.
//!
//! All clients first write one counter. A unit that leaves its fast path therefore delays the others,
//! which multiplies its cost.

use super::workload::{Workload, row};

const CLIENTS: usize = 64;

const SCRIPT: &str =
    "SCRIPT LOAD `redis.call('INCR', 'counter') redis.call(unpack(ARGV)) return 1`";
const LARGE_VALUES: &str =
    "SADD few 1 2; SADD set [100000: m<i>]; SETBIT bits <10000000> 1; SETBIT bits 9 1";

/// Each command with the keys that a script declares for it, after their number.
const CHOSEN: [(&str, &str); 10] = [
    ("PING", "1 counter"),
    ("PUBSUB NUMSUB channel", "1 counter"),
    ("INFO server", "1 counter"),
    ("INFO memory", "1 counter"),
    ("DBSIZE", "1 counter"),
    ("RANDOMKEY", "1 counter"),
    ("SCAN 0", "1 counter"),
    ("KEYS few*", "1 counter"),
    ("BITPOS bits 1", "2 counter bits"),
    ("SDIFF few set", "3 counter few set"),
];

pub fn chosen() -> Vec<Workload> {
    let setup = format!("{LARGE_VALUES}; {SCRIPT}").leak();
    CHOSEN.iter().flat_map(|(command, keys)| in_each_unit(setup, command, keys)).collect()
}

pub fn every_command() -> Vec<Workload> {
    let in_each_form = |command| {
        let alone = unit(format!("{command} alone"), SCRIPT, String::from(command));
        std::iter::once(alone).chain(in_each_unit(SCRIPT, command, "3 counter a b"))
    };
    let lines = include_str!("every_command.txt").lines();
    lines.filter(|line| !line.starts_with('#')).flat_map(in_each_form).collect()
}

fn in_each_unit(setup: &'static str, command: &str, keys: &str) -> [Workload; 4] {
    [
        ("in a script", format!("EVALSHA <reply> {keys} {command}")),
        ("in a script without keys", format!("EVALSHA <reply> 0 {command}")),
        ("in MULTI", format!("MULTI; INCR counter; {command}; EXEC")),
        ("in a script in MULTI", format!("MULTI; EVALSHA <reply> 1 counter {command}; EXEC")),
    ]
    .map(|(place, request)| unit(format!("{command} {place}"), setup, request))
}

fn unit(name: String, setup: &'static str, request: String) -> Workload {
    row(name.leak(), setup, request.leak()).senders(CLIENTS).nulls()
}
