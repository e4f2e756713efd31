//! The time that a command sees: fresh for each command, fixed for a transaction or script.

use crate::common::client::words;
use crate::common::{Client, Node, Reply};

const TTL_MS: i64 = 1_000_000;
const SLOW: &str = "SORT list LIMIT 0 1";

fn with_long_list(node: &Node) -> Client {
    let mut client = node.connect();
    let numbers = (0..100_000u64).map(|number| (number * 7919 % 100_003).to_string());
    let push: Vec<String> =
        ["RPUSH", "list"].map(str::to_owned).into_iter().chain(numbers).collect();
    client.call(&push);
    client
}

fn pipeline(client: &mut Client, lines: &[&str]) -> Vec<Reply> {
    client.pipeline(&lines.iter().map(|line| words(line)).collect::<Vec<_>>())
}

fn milliseconds(time: &Reply) -> i64 {
    let parts: Vec<i64> = time.texts().iter().map(|part| part.parse().unwrap()).collect();
    parts[0] * 1000 + parts[1] / 1000
}

/// Regression: a TTL that is set after a slow command in the same batch must count from the end of
/// the slow command.
#[test]
fn a_ttl_counts_from_its_own_command() {
    let set = format!("SET lock me PX {TTL_MS}");
    let script = format!("EVAL \"redis.call('SET', 'lock', 'me', 'PX', {TTL_MS})\" 0");
    let writes: [&[&str]; 4] =
        [&[&set], &["MULTI", &set, "EXEC"], &[&script], &["MULTI", &script, "EXEC"]];
    for workers in [1, 4] {
        let node = Node::ringfort(workers);
        let mut client = with_long_list(&node);
        for write in writes {
            let replies = pipeline(&mut client, &[&["TIME", SLOW, "TIME"], write].concat());
            let (before, after) = (milliseconds(&replies[0]), milliseconds(&replies[2]));
            assert!(after > before + 2, "the slow command must outlast the clock's resolution");
            let set_at = client.run("PEXPIRETIME lock").integer() - TTL_MS;
            assert!(set_at >= after - 1, "{write:?} saw a time {} ms old", after - set_at);
        }
    }
}

#[test]
fn time_is_frozen_in_a_transaction_or_script() {
    let [first, last] = ["first", "last"].map(|key| format!("SET {key} v PX {TTL_MS}"));
    let calls =
        [&*first, SLOW, &*last].map(|line| format!("redis.call('{}')", line.replace(' ', "','")));
    let script = format!("EVAL \"{}\" 0", calls.join(" "));
    let units: [&[&str]; 3] = [
        &["MULTI", &first, SLOW, &last, "EXEC"],
        &["MULTI", &first, SLOW, "DBSIZE", &last, "EXEC"],
        &[&script],
    ];
    for workers in [1, 4] {
        let node = Node::ringfort(workers);
        let mut client = with_long_list(&node);
        for unit in units {
            client.run("DEL first last");
            pipeline(&mut client, unit);
            let expires_at = client.run("PEXPIRETIME first").integer();
            assert!(expires_at > 0, "{unit:?}");
            assert_eq!(client.run("PEXPIRETIME last").integer(), expires_at, "{unit:?}");
        }
    }
}

/// Regression: as in Redis 8 and Valkey, TIME returns one value in a transaction or script.
#[test]
fn the_time_command_does_not_advance_in_a_transaction_or_script() {
    const SCRIPT: &str =
        "local first = redis.call('TIME') redis.call('SORT', 'list', 'LIMIT', 0, 1)
        return {first, redis.call('TIME')}";
    for workers in [1, 4] {
        let node = Node::ringfort(workers);
        let mut client = with_long_list(&node);
        let in_script = client.call(&["EVAL", SCRIPT, "0"]);
        let in_script = in_script.members();
        assert_eq!(in_script[0], in_script[1]);

        let replies = pipeline(&mut client, &["MULTI", "TIME", SLOW, "TIME", "EXEC"]);
        let in_transaction = replies[4].members();
        assert_eq!(in_transaction[0], in_transaction[2]);
        assert!(milliseconds(&in_transaction[0]) > milliseconds(&in_script[0]));
    }
}

#[test]
fn a_script_that_waits_for_the_time_command_to_advance_ends() {
    const SCRIPT: &str = "local first, calls = redis.call('TIME')[2], 1
        repeat calls = calls + 1 until redis.call('TIME')[2] ~= first
        return calls";
    let node = Node::ringfort(1);
    assert!(node.connect().call(&["EVAL", SCRIPT, "0"]).integer() > 100);
}

/// Regression: rate limiters need TIME not to go back between scripts that use the same key.
#[test]
fn the_time_command_follows_the_order_of_scripts_on_a_key() {
    const SCRIPT: &str = "local time = redis.call('TIME')
        return redis.call('RPUSH', KEYS[1], string.format('%d%06d', time[1], time[2]))";
    let node = Node::ringfort(4);
    std::thread::scope(|scope| {
        for _ in 0..8 {
            let mut client = node.connect();
            scope.spawn(move || client.pipeline(&vec![vec!["EVAL", SCRIPT, "1", "times"]; 1000]));
        }
    });
    let times = node.connect().run("LRANGE times 0 -1").texts();
    assert_eq!(times.len(), 8000);
    assert!(times.is_sorted());
}
