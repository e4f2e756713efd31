//! A wait for a suspended unit takes nothing from the commands that wait.

use std::time::{Duration, Instant};

use crate::common::append_only::run_all;
use crate::common::client::frame;
use crate::common::long_running::HeldScript;
use crate::common::replication::{config_set, number};
use crate::common::{Client, Node, Reply, eventually};

/// Closes a connection once a reply has arrived. That is unread, so the kernel sends a reset.
fn reset(client: Client) {
    assert_eq!(client.tcp().peek(&mut [0]).unwrap(), 1);
}

/// Regression: the commands were dropped if the client had not read an earlier reply.
#[test]
fn the_waiting_commands_of_a_client_that_has_left_still_run() {
    let units: [&[&[&str]]; 3] = [
        &[&["INCR", "{b}to"]],
        &[&["MULTI"], &["INCR", "{b}to"], &["DBSIZE"], &["EXEC"]],
        &[&["EVAL", "redis.call('DBSIZE') redis.call('INCR', '{b}to')", "0"]],
    ];
    for workers in [1, 4] {
        let node = Node::ringfort(workers);
        let script = HeldScript::start(&node);
        for unit in units {
            let mut client = node.connect();
            let commands = [&[&["SELECT", "0"][..]], unit, unit].concat();
            client.send(&commands.iter().flat_map(|words| frame(words)).collect::<Vec<_>>());
            reset(client);
        }
        // This makes sure that the node has seen the resets.
        run_all(&mut node.connect(), &["CLIENT LIST"]);
        assert_eq!(script.release().read(), Reply::ok());
        let mut client = node.connect();
        eventually("all increments have run", || {
            (client.run("GET {b}to").number() == 7).then_some(())
        });
        eventually("the connections close", || {
            (number(&node, "connected_clients") == 2).then_some(())
        });
    }
}

/// Regression: the wait for a running script used up the pause.
#[test]
fn a_pause_begins_with_its_reply() {
    const PAUSE: Duration = Duration::from_millis(200);
    let node = Node::ringfort(4);
    let script = HeldScript::start(&node);
    let mut admin = node.connect();
    let mut client = node.connect();
    admin.send_command(&["CLIENT", "PAUSE", &PAUSE.as_millis().to_string(), "WRITE"]);
    assert_eq!(admin.read_within(PAUSE), None);
    let released = Instant::now();
    script.release().read();
    assert_eq!(admin.read(), Reply::ok());
    run_all(&mut client, &["SET other 1"]);
    // A slow machine can only lengthen this.
    assert!(released.elapsed() > PAUSE * 9 / 10);
}

/// Regression: each long command of a script queued behind other clients' long reads.
#[test]
fn the_long_commands_of_a_script_do_not_queue_behind_reads() {
    const READERS: usize = 40;
    let node = Node::ringfort(1);
    let mut client = node.connect();
    run_all(&mut client, &["SETRANGE string 2999 x", "SADD set member"]);
    config_set(&node, "long-command-threshold", "0");
    let mut readers = [(); READERS].map(|()| node.connect());
    let reads = frame(&["LCS", "string", "string", "LEN"]).repeat(1000);
    readers.iter_mut().for_each(|reader| reader.send(&reads));
    readers.iter_mut().for_each(|reader| drop(reader.read()));
    let script = "local function reads()
            return redis.call('INFO', 'commandstats'):match('cmdstat_lcs:calls=(%d+)')
        end
        local before = reads()
        redis.call('SMEMBERS', KEYS[1])
        return {reads() - before, tonumber(before)}";
    // The script's thread may be preempted, but not every time.
    eventually("the script passes the queue", || {
        let reply = client.call(&["EVAL", script, "1", "set"]);
        let [passed, finished] = [0, 1].map(|at| reply.members()[at].integer() as usize);
        assert!(finished < READERS * 900, "the reads have ended");
        (passed < READERS / 4).then_some(())
    });
}
