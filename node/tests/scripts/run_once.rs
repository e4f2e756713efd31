//! As far as anyone can observe, a script runs once and a library is loaded once, although scripts
//! may restart and each worker has its own interpreter.

use std::thread;

use crate::common::node::info_field;
use crate::common::replication::number;
use crate::common::{Client, Node, Reply, Start, eventually};

const COUNTER: &str = "#!lua name=counter
    local calls, seen = 0, {}
    redis.log(redis.LOG_WARNING, 'counter is loading')
    redis.register_function('next', function(keys)
        calls = calls + 1
        if keys[1] then redis.call('SET', keys[1], calls) redis.call('PUBLISH', 'channel', calls) end
        return calls
    end)
    redis.register_function('add', function(_, args) seen[#seen + 1] = args[1] return #seen end)";

fn load(client: &mut Client, library: &str) {
    assert!(!client.call(&["FUNCTION", "LOAD", "REPLACE", library]).is_error());
}

/// Returns how often `text` is in the node's log, once the lines written so far have arrived.
fn times_logged(node: &mut Node, text: &str) -> usize {
    node.connect().run("DEBUG LOG end-of-test");
    assert!(node.wait_for_log("end-of-test"));
    node.log().matches(text).count()
}

/// Regression: a library's local variables exist once per node, and a call changes them once.
#[test]
fn a_stateful_library_counts_the_calls_on_all_workers() {
    for workers in [1, 4] {
        let mut node = Node::ringfort(workers);
        let mut client = node.connect();
        load(&mut client, COUNTER);
        let mut numbers: Vec<i64> = thread::scope(|scope| {
            let callers = ["FCALL next 0", "FCALL next 1 a", "FCALL next 1 b", "FCALL next 0"];
            let callers = callers.map(|line| {
                let mut client = node.connect();
                scope.spawn(move || (0..25).map(|_| client.run(line).integer()).collect::<Vec<_>>())
            });
            callers.into_iter().flat_map(|caller| caller.join().unwrap()).collect()
        });
        numbers.sort_unstable();
        assert!(numbers.into_iter().eq(1..=100));
        let replies = client.pipeline(&[vec!["MULTI"], vec!["FCALL", "next", "0"], vec!["EXEC"]]);
        assert_eq!(replies[2].members(), [Reply::Integer(101)]);
        for count in 1..=4 {
            assert_eq!(node.connect().run("FCALL add 0 x").integer(), count);
        }
        assert_eq!(times_logged(&mut node, "counter is loading"), 1);

        load(
            &mut client,
            "#!lua name=other\nredis.register_function('one', function() return 1 end)",
        );
        assert_eq!(client.run("FCALL one 0").integer(), 1);
        assert_eq!(client.run("FCALL next 0").integer(), 102, "another library changes nothing");
        load(&mut client, COUNTER);
        assert_eq!(client.run("FCALL next 0").integer(), 1, "replacing the library resets it");

        let lua_bytes = || number(&node, "used_memory_vm_total");
        let before = lua_bytes();
        client.call(&["FCALL", "add", "0", &"x".repeat(4 << 20)]);
        assert!(lua_bytes() > before + (3 << 20));
        assert_eq!(client.run("FUNCTION DELETE counter"), Reply::ok());
        eventually("its state is freed", || (lua_bytes() < before + (1 << 20)).then_some(()));
    }
}

/// Regression: a script that restarts, here for DBSIZE, leaves no trace of its first attempt, even
/// if that took several time slices.
#[test]
fn a_restarted_script_is_logged_monitored_and_counted_once() {
    const SCRIPT: &str = "redis.log(redis.LOG_WARNING, 'script was here')
        redis.call('GET', KEYS[1]) redis.call('SET', KEYS[1], 'x') redis.call('GET', KEYS[1])
        redis.pcall('INCR', KEYS[1]) redis.pcall('DEL', KEYS[1])
        for _ = 1, ARGV[1] do end
        return redis.call('DBSIZE')";
    for iterations in ["0", "30000000"] {
        let mut node = Start::ringfort(4).option("--slowlog-log-slower-than", "0").node();
        let [mut admin, mut monitor, mut client] = [(); 3].map(|()| node.connect());
        admin.run("ACL SETUSER app on nopass ~* &* +@all -del");
        assert_eq!(client.run("AUTH app any"), Reply::ok());
        assert_eq!(monitor.run("MONITOR"), Reply::ok());
        assert_eq!(client.call(&["EVAL", SCRIPT, "1", "key", iterations]), Reply::Integer(1));

        monitor.read();
        for name in ["GET", "SET", "GET", "INCR", "DBSIZE"] {
            let line = monitor.read().text().to_owned();
            assert!(line.contains(&format!("lua] \"{name}\"")), "{name}: {line}");
        }
        let stats = admin.run("INFO everything").text().to_owned();
        let expected = [
            "cmdstat_get:calls=2,",
            "cmdstat_set:calls=1,",
            "errorstat_ERR:count=2\r",
            "keyspace_hits:1\r",
            "keyspace_misses:1\r",
            "rdb_changes_since_last_save:1\r",
        ];
        for field in expected {
            assert!(stats.contains(field), "{field} is missing: {stats}");
        }
        assert_eq!(info_field(&mut admin, "acl_access_denied_cmd"), "1");
        let slow = admin.run("SLOWLOG GET -1");
        let is_set = |entry: &&Reply| entry.members()[3].members()[0] == Reply::bulk("SET");
        assert_eq!(slow.members().iter().filter(is_set).count(), 1);
        assert_eq!(times_logged(&mut node, "script was here"), 1);
    }
}

#[test]
fn a_restarted_script_notifies_of_a_missing_key_once() {
    let node = Start::ringfort(4).option("--notify-keyspace-events", "Em").node();
    let (mut client, mut subscriber) = (node.connect(), node.connect());
    subscriber.run("SUBSCRIBE __keyevent@0__:keymiss");
    client.run("EVAL \"redis.call('GET', KEYS[1]) return redis.call('DBSIZE')\" 1 first");
    client.run("GET second");
    for key in ["first", "second"] {
        assert_eq!(subscriber.read().members()[2], Reply::bulk(key));
    }
}
