//! COMMANDLOG's logs of large requests and large replies.

use crate::common::client::frame;
use crate::common::replication::config_set;
use crate::common::{Client, Node, Reply, transcript};

/// Returns the size and the command name of each entry in a log, newest first.
fn logged(client: &mut Client, kind: &str) -> Vec<(usize, String)> {
    let entries = client.call(&["COMMANDLOG", "GET", "-1", kind]);
    let summary = |entry: &Reply| {
        let fields = entry.members();
        (fields[2].integer() as usize, fields[3].members()[0].text())
    };
    entries.members().iter().map(summary).collect()
}

#[test]
fn large_requests_and_replies_of_all_workers_are_logged_with_their_sizes() {
    let node = Node::ringfort(4);
    let [mut writer, mut reader, mut admin] = [(); 3].map(|()| node.connect());
    let value = "v".repeat(1 << 20);
    let set = ["SET", "key", &value];
    assert_eq!(writer.call(&set), Reply::ok());
    assert_eq!(reader.run("CLIENT SETNAME reader"), Reply::ok());
    for command in ["GET key", "STRLEN key", "MULTI", "MGET key", "EXEC"] {
        assert!(!reader.run(command).is_error(), "{command}");
    }
    assert_eq!(
        reader.call(&["EVAL", "return redis.call('GET', KEYS[1])", "1", "key"]).text(),
        value
    );

    assert_eq!(logged(&mut admin, "large-request"), [(frame(&set).len(), "SET".to_owned())]);
    let bulk = "$1048576\r\n".len() + value.len() + 2;
    let replies = [(bulk, "EVAL"), (bulk + 4, "MGET"), (bulk, "GET")];
    assert_eq!(logged(&mut admin, "large-reply"), replies.map(|(size, it)| (size, it.to_owned())));
    let latest = admin.run("COMMANDLOG GET 1 large-reply").members()[0].clone();
    assert_eq!(latest.members()[4].text(), reader.local_address().to_string());
    assert_eq!(latest.members()[5].text(), "reader");
    transcript(
        &mut admin,
        r#"
        > COMMANDLOG RESET large-reply
        +OK
        > COMMANDLOG LEN large-reply
        :0
        > COMMANDLOG LEN large-request
        :1
        > COMMANDLOG LEN large
        -ERR type should be one of the following: slow, large-request, large-reply
        > COMMANDLOG GET -2 slow
        -ERR count should be greater than or equal to -1
        "#,
    );
}

#[test]
fn threshold_and_argument_limits_are_configurable() {
    let node = Node::ringfort(1);
    let mut client = node.connect();
    let threshold = frame(&["MSET", "a", "1", "b", "22"]).len();
    config_set(&node, "slowlog-entry-max-argc", "2");
    config_set(&node, "slowlog-entry-max-string-len", "1");
    config_set(&node, "commandlog-request-larger-than", &threshold.to_string());
    assert_eq!(client.run("MSET a 1 b 22"), Reply::ok());
    assert_eq!(client.run("MSET a 1 b 2"), Reply::ok());
    let entry = client.run("COMMANDLOG GET 1 large-request").members()[0].clone();
    assert_eq!(entry.members()[2].integer() as usize, threshold);
    assert_eq!(entry.members()[3].texts(), ["M... (3 more bytes)", "... (4 more arguments)"]);
}

#[test]
fn commands_of_a_script_enter_only_the_slow_log() {
    let node = Node::ringfort(2);
    config_set(&node, "slowlog-log-slower-than", "0");
    config_set(&node, "commandlog-request-larger-than", "1000");
    config_set(&node, "commandlog-reply-larger-than", "1000");
    let mut client = node.connect();
    let script = "redis.call('SET', KEYS[1], ARGV[1]) return redis.call('GET', KEYS[1])";
    let value = "v".repeat(2000);
    assert_eq!(client.call(&["EVAL", script, "1", "key", &value]).text(), value);
    let mut names = |kind| -> Vec<String> {
        logged(&mut client, kind).into_iter().map(|(_, name)| name).collect()
    };
    assert_eq!(names("large-request"), ["EVAL"]);
    assert_eq!(names("large-reply"), ["EVAL"]);
    let slow = names("slow");
    assert!(slow.contains(&"SET".to_owned()) && slow.contains(&"GET".to_owned()), "{slow:?}");
}
