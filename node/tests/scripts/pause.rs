//! Which scripts CLIENT PAUSE WRITE delays.

use crate::common::append_only::wait_for_info;
use crate::common::client::words;
use crate::common::{Node, Reply};

const LIBRARY: &str = "#!lua name=library
redis.register_function{function_name='read', flags={'no-writes'},
    callback=function() return redis.call('GET', 'key') end}
redis.register_function('write', function() return redis.call('GET', 'key') end)";

/// Regression: a script or function flagged `no-writes` runs while writes are paused, also inside a
/// transaction and when it reads keys that it did not declare.
#[test]
fn only_scripts_that_may_write_wait_for_a_pause_of_writes() {
    const READ: &str = "#!lua flags=no-writes\nreturn redis.call('GET', 'key')";
    for workers in [1, 4] {
        let node = Node::ringfort(workers);
        let mut client = node.connect();
        client.run("SET key value");
        assert!(!client.call(&["FUNCTION", "LOAD", LIBRARY]).is_error());
        let digest = client.call(&["SCRIPT", "LOAD", READ]).text();
        client.run("CLIENT PAUSE 1000000 WRITE");
        for read in [["EVAL", READ, "0"], ["EVALSHA", &digest, "0"], ["FCALL", "read", "0"]] {
            assert_eq!(client.call(&read), Reply::bulk("value"));
            client.run("MULTI");
            client.call(&read);
            assert_eq!(client.run("EXEC").texts(), ["value"]);
        }
        let writes = [
            "FCALL write 0",
            "EVAL \"return redis.call('GET', 'key')\" 0",
            "EVAL \"#!lua\\nreturn redis.call('GET', 'key')\" 0",
        ];
        let mut waiting = writes.map(|line| {
            let mut client = node.connect();
            client.send_command(&words(line));
            client
        });
        wait_for_info(&node, "blocked_clients", "3");
        client.run("CLIENT UNPAUSE");
        waiting.iter_mut().for_each(|client| assert_eq!(client.read(), Reply::bulk("value")));
    }
}
