//! A proxy for independent servers: key distribution, unresponsive backends, and a thousand
//! concurrent clients.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use crate::common::proxy::proxy_for_servers;
use crate::common::relay::PausableRelay;
use crate::common::replication::Server;
use crate::common::{Client, Node, Reply, Start, eventually};

const NOTHING: Reply = Reply::NullBulk;

fn redis_nodes(count: usize) -> Vec<Node> {
    (0..count).map(|_| Server::Redis.node()).collect()
}

/// Sets `keys` keys, named `key:0` and up, through the proxy, each to its own number.
fn fill(client: &mut Client, keys: usize) {
    for key in 0..keys {
        let (key, value) = (format!("key:{key}"), key.to_string());
        assert_eq!(client.call(&["SET", &key, &value]), Reply::ok());
    }
}

#[test]
fn keys_are_distributed_and_keyspace_commands_reach_all_servers() {
    let nodes = redis_nodes(3);
    let proxy = proxy_for_servers(&nodes.iter().collect::<Vec<_>>(), &["ring ketama md5 {}"]);
    let mut client = proxy.connect();
    fill(&mut client, 300);
    for node in &nodes {
        let keys = node.connect().run("DBSIZE").integer();
        assert!((30..200).contains(&keys), "{keys} of 300 keys");
    }
    assert_eq!(client.run("DBSIZE"), Reply::Integer(300));
    assert_eq!(client.run("KEYS key:1*").members().len(), 111);
    assert_eq!(client.run("EXISTS key:1 key:2 key:3 none key:1"), Reply::Integer(4));
    assert_eq!(client.run("MGET key:5 key:6 none key:7").to_string(), r#"["5", "6", $-1, "7"]"#);
    let (mut cursor, mut found) = ("0".to_owned(), Vec::new());
    loop {
        let part = client.call(&["SCAN", &cursor, "COUNT", "20"]);
        found.extend(part.members()[1].texts());
        cursor = part.members()[0].text();
        if cursor == "0" {
            break;
        }
    }
    found.sort();
    found.dedup();
    assert_eq!(found.len(), 300);
    assert!(client.run("RANDOMKEY").text().starts_with("key:"));
    assert_eq!(client.run("DEL key:1 key:2 key:3"), Reply::Integer(3));
    assert_eq!(client.run("FLUSHALL"), Reply::ok());
    assert!(nodes.iter().all(|node| node.connect().run("DBSIZE") == Reply::Integer(0)));
}

#[test]
fn cross_server_errors_name_the_keys() {
    let nodes = redis_nodes(3);
    let proxy = proxy_for_servers(&nodes.iter().collect::<Vec<_>>(), &["ring {}"]);
    let mut client = proxy.connect();
    // Among this many keys, some are on a different server than `a`.
    let apart = (1..20).map(|key| client.call(&["RENAME", "a", &format!("b{key}")]).to_string());
    let refusals: Vec<String> = apart.filter(|reply| reply.contains("CROSSSLOT")).collect();
    assert!(!refusals.is_empty() && refusals[0].contains("'a' and 'b"), "{refusals:?}");
    assert_eq!(client.run("SET {x}a 1"), Reply::ok());
    assert_eq!(client.run("RENAME {x}a {x}b"), Reply::ok());
    client.run("MULTI");
    client.run("INCR {x}b");
    client.run("INCR {x}c");
    assert_eq!(client.run("EXEC"), Reply::Array(vec![Reply::Integer(2), Reply::Integer(1)]));
    let refused = client.run("WAITAOF 0 0 0").to_string();
    assert!(refused.contains("'waitaof' is not available through a proxy"), "{refused}");
    // SORT can only read pattern keys on the server that has the list.
    client.run("RPUSH {x}list 1 2 3");
    client.run("MSET {x}w1 3 {x}w2 2 {x}w3 1");
    let sorted = client.run("SORT {x}list BY {x}w* GET # GET {x}w*").to_string();
    assert_eq!(sorted, r#"["3", "1", "2", "2", "1", "3"]"#);
    for line in ["SORT {x}list BY w*", "SORT_RO {x}list BY nosort GET w*"] {
        let refused = client.run(line).to_string();
        assert!(refused.contains("same slot: '{x}list' and 'w*'"), "{refused}");
    }
    let untagged = proxy_for_servers(&nodes.iter().collect::<Vec<_>>(), &["ring"]);
    let refused = untagged.connect().run("SORT {x}list BY {x}w*").to_string();
    assert!(refused.contains("'backend ring {}'"), "{refused}");
    assert_eq!(client.run("SHUTDOWN nonsense").error(), "ERR syntax error");
    assert_eq!(client.run("SHUTDOWN ABORT").error(), "ERR No shutdown in progress.");
}

/// Writes keys through the proxy's `client`, and returns the name of one key that is stored on each
/// of the two backend `nodes`.
fn keys_of_each(client: &mut Client, nodes: &[Node]) -> [String; 2] {
    fill(client, 50);
    let of = |node: &Node| {
        let mut keys = node.connect().run("KEYS *").texts();
        keys.sort();
        keys.remove(0)
    };
    [of(&nodes[0]), of(&nodes[1])]
}

/// Regression: the proxy fetches no values beyond its limit, and frees the limit after a command.
#[test]
fn a_computed_command_is_refused_before_it_exceeds_the_fetch_limit() {
    let nodes = redis_nodes(2);
    let proxy = proxy_for_servers(&nodes.iter().collect::<Vec<_>>(), &["fetch-limit 100kb"]);
    let mut client = proxy.connect();
    let [one, other] = keys_of_each(&mut client, &nodes);
    client.call(&["DEL", &one, &other]);
    let member = "x".repeat(60_000);
    client.call(&["SADD", &one, &member]);
    for _ in 0..3 {
        assert_eq!(client.call(&["SUNION", &one, &other]).members().len(), 1);
    }
    client.call(&["SADD", &other, &member]);
    assert_eq!(nodes[0].connect().run("CONFIG RESETSTAT"), Reply::ok());
    let refusal = client.call(&["SUNION", &one, &other]);
    assert!(refusal.error().contains("'backend fetch-limit' is 102400"), "{refusal}");
    assert!(!nodes[0].connect().run("INFO commandstats").text().contains("cmdstat_dump"));
}

/// Regression: a computed command works without MEMORY USAGE, and its limit still applies.
#[test]
fn a_computed_command_needs_no_memory_usage() {
    let nodes = redis_nodes(2);
    for node in &nodes {
        assert_eq!(node.connect().run("ACL SETUSER default -memory"), Reply::ok());
        assert_eq!(node.connect().run("CONFIG SET rdbcompression no"), Reply::ok());
    }
    let proxy = proxy_for_servers(&nodes.iter().collect::<Vec<_>>(), &["fetch-limit 100kb"]);
    let mut client = proxy.connect();
    let [one, other] = keys_of_each(&mut client, &nodes);
    client.call(&["DEL", &one, &other]);
    let member = "x".repeat(60_000);
    client.call(&["SADD", &one, &member]);
    client.call(&["SADD", &other, "short"]);
    assert_eq!(client.call(&["SUNION", &one, &other]).members().len(), 2);
    client.call(&["SADD", &other, &member]);
    let refusal = client.call(&["SUNION", &one, &other]);
    assert!(refusal.error().contains("'backend fetch-limit' is 102400"), "{refusal}");
}

#[test]
fn server_failure_affects_only_its_own_keys() {
    let mut nodes = redis_nodes(2);
    let proxy = proxy_for_servers(&nodes.iter().collect::<Vec<_>>(), &["timeout 1000"]);
    let mut client = proxy.connect();
    let [lost, kept] = keys_of_each(&mut client, &nodes);
    let address = nodes[0].address().to_string();

    nodes[0].signal(19);
    let mut other = proxy.connect();
    client.send_command(&["INCR", &lost]);
    for _ in 0..100 {
        assert!(!other.call(&["GET", &kept]).is_error());
    }
    let refused = client.read().to_string();
    assert!(
        refused.contains(&address) && refused.contains("did not answer within 1000 ms"),
        "{refused}"
    );
    nodes[0].signal(18);
    eventually("the proxy uses the server again", || {
        (!client.call(&["GET", &lost]).is_error()).then_some(())
    });

    nodes[0].signal(9);
    nodes[0].wait();
    eventually("the proxy notices that the server is down", || {
        client.call(&["GET", &lost]).is_error().then_some(())
    });
    let refused = client.call(&["GET", &lost]).to_string();
    assert!(refused.contains(&address), "{refused}");
    assert!(!client.call(&["GET", &kept]).is_error());
    nodes[0].start_again();
    eventually("the proxy uses the server again", || {
        (!client.call(&["GET", &lost]).is_error()).then_some(())
    });
}

#[test]
fn keys_of_a_dead_server_go_to_the_others_until_it_returns() {
    let mut nodes = redis_nodes(2);
    let proxy =
        proxy_for_servers(&nodes.iter().collect::<Vec<_>>(), &["eject yes", "timeout 60000"]);
    let mut client = proxy.connect();
    let [lost, _] = keys_of_each(&mut client, &nodes);
    let mut watching = proxy.connect();
    assert_eq!(watching.call(&["WATCH", &lost]), Reply::ok());
    nodes[0].signal(9);
    nodes[0].wait();
    // The command is only delayed; it does not fail.
    assert_eq!(client.call(&["GET", &lost]), NOTHING);
    watching.run("MULTI");
    watching.call(&["SET", &lost, "unwatched"]);
    assert_eq!(watching.run("EXEC"), Reply::NullArray);
    assert_eq!(client.call(&["SET", &lost, "elsewhere"]), Reply::ok());
    assert_eq!(nodes[1].connect().call(&["GET", &lost]).text(), "elsewhere");
    nodes[0].start_again();
    eventually("the server owns its keys again", || {
        (client.call(&["GET", &lost]) == NOTHING).then_some(())
    });
}

#[test]
fn a_thousand_clients_get_their_own_answers() {
    let nodes = redis_nodes(2);
    let servers: Vec<String> =
        nodes.iter().map(|node| format!("server {}", node.address())).collect();
    let proxy = Start::proxy(&servers).option("--shards", "2").node();
    let mut clients: Vec<Client> = (0..1000).map(|_| proxy.connect()).collect();
    for round in 0..5 {
        for (number, client) in clients.iter_mut().enumerate() {
            let (key, value) = (format!("own:{number}"), format!("{number}:{round}"));
            client.send_command(&["SET", &key, &value]);
            client.send_command(&["GET", &key]);
            client.send_command(&["MGET", &key, "none", &key]);
        }
        for (number, client) in clients.iter_mut().enumerate() {
            let own = Reply::Bulk(format!("{number}:{round}").into_bytes());
            assert_eq!([client.read(), client.read()], [Reply::ok(), own.clone()]);
            assert_eq!(client.read(), Reply::Array(vec![own.clone(), NOTHING, own]));
        }
    }
    let connections: usize =
        nodes.iter().map(|node| node.info("connected_clients").parse::<usize>().unwrap()).sum();
    assert!(connections < 20, "{connections} connections for a thousand clients");
}

#[test]
fn pubsub_works_through_the_proxy() {
    let nodes = redis_nodes(2);
    let proxy = proxy_for_servers(&nodes.iter().collect::<Vec<_>>(), &[]);
    let (mut listener, mut other) = (proxy.connect(), proxy.connect());
    let mut speaker = proxy.connect();
    for channel in ["one", "two", "three"] {
        assert_eq!(listener.call(&["SUBSCRIBE", channel]).members()[1].text(), channel);
        assert_eq!(speaker.call(&["PUBLISH", channel, "hello"]), Reply::Integer(1));
        assert_eq!(listener.read().texts(), ["message", channel, "hello"]);
    }
    assert_eq!(other.run("PSUBSCRIBE t*").members()[1].text(), "t*");
    speaker.run("PUBLISH two again");
    assert_eq!(listener.read().texts(), ["message", "two", "again"]);
    assert_eq!(other.read().texts(), ["pmessage", "t*", "two", "again"]);
    assert_eq!(listener.run("UNSUBSCRIBE two").members()[2], Reply::Integer(2));
    speaker.run("PUBLISH two unheard");
    speaker.run("PUBLISH three heard");
    assert_eq!(listener.read().texts(), ["message", "three", "heard"]);
}

#[test]
fn client_libraries_and_job_queues_work_through_the_proxy() {
    let node = Server::Ours(1).node();
    let proxy = proxy_for_servers(&[&node], &[]);
    let programs = [
        ("/usr/bin/python3", "python/redis_py.py"),
        ("/usr/bin/python3", "python/scripts.py"),
        ("/usr/bin/python3", "python/job_queue.py"),
        ("node", "javascript/ioredis.js"),
        ("node", "javascript/bullmq.js"),
    ];
    for (program, script) in programs {
        let script = format!("{}/{script}", env!("CARGO_MANIFEST_DIR"));
        let output =
            Command::new(program).args([&script, &proxy.port().to_string(), "proxy"]).output();
        let output = output.unwrap_or_else(|error| panic!("{program}, see `make tools`: {error}"));
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{script}: {}\n{errors}", output.status);
    }
    let port = proxy.port().to_string();
    let output = Command::new("redis-cli").args(["-p", &port, "set", "by", "redis-cli"]).output();
    assert_eq!(output.expect("redis-cli runs").stdout, b"OK\n");
}

/// Regression: if a client of a proxy selects a database that the backend lacks, its later commands
/// must fail instead of running in database 0.
#[test]
fn commands_never_run_in_the_wrong_database() {
    let node = Start::redis().option("--databases", "1").node();
    let proxy = proxy_for_servers(&[&node], &[]);
    let mut client = proxy.connect();
    assert_eq!(client.run("SELECT 5"), Reply::ok());
    for command in ["SET a 1", "FLUSHDB", "DBSIZE"] {
        assert!(client.run(command).to_string().contains("out of range"), "{command}");
    }
    assert_eq!(node.connect().run("DBSIZE"), Reply::Integer(0));
}

#[test]
fn watched_keys_stay_watched_whatever_the_client_does_meanwhile() {
    let nodes = redis_nodes(2);
    let proxy = proxy_for_servers(&nodes.iter().collect::<Vec<_>>(), &["ring {}"]);
    let (mut client, mut other) = (proxy.connect(), proxy.connect());
    let [watched, elsewhere] = keys_of_each(&mut client, &nodes).map(|key| format!("{{{key}}}"));
    let list = format!("{elsewhere}:list");
    // `changes` is whether EXEC must abort. A blocking command for another server takes over the
    // upstream connection that holds the WATCH.
    let mut check = |changes: bool, steps: &mut dyn FnMut(&mut Client, &mut Client)| {
        assert_eq!(client.call(&["WATCH", &watched]), Reply::ok());
        steps(&mut client, &mut other);
        client.run("MULTI");
        client.call(&["INCR", &format!("{watched}:count")]);
        assert_eq!(matches!(client.run("EXEC"), Reply::NullArray), changes);
    };
    check(false, &mut |_, _| {});
    check(true, &mut |_, other| assert_eq!(other.call(&["SET", &watched, "1"]), Reply::ok()));
    check(true, &mut |client, other| {
        other.call(&["RPUSH", &list, "x"]);
        client.call(&["BLPOP", &list, "0"]);
        other.call(&["SET", &watched, "2"]);
    });
    check(false, &mut |client, _| assert_eq!(client.call(&["GET", &watched]).text(), "2"));
}

#[test]
fn client_unblock_works_through_the_proxy() {
    let mut nodes = redis_nodes(1);
    let proxy = proxy_for_servers(&[&nodes[0]], &["eject yes", "timeout 60000"]);
    let (mut waiting, mut other) = (proxy.connect(), proxy.connect());
    let id = waiting.run("CLIENT ID").to_string().replace(':', "");
    let unblock = |other: &mut Client, how: &str| {
        let call = ["CLIENT", "UNBLOCK", &id, how];
        eventually("it waits", || (other.call(&call) == Reply::Integer(1)).then_some(()));
    };
    waiting.send_command(&["BLPOP", "list", "0"]);
    unblock(&mut other, "TIMEOUT");
    assert_eq!(waiting.read(), Reply::NullArray);
    waiting.send_command(&["BLMOVE", "list", "to", "LEFT", "LEFT", "0"]);
    unblock(&mut other, "ERROR");
    assert!(waiting.read().to_string().contains("UNBLOCKED"));
    // The cancelled commands do not consume the next element.
    assert_eq!(other.run("RPUSH list here"), Reply::Integer(1));
    assert_eq!(waiting.run("BLPOP list 0").texts(), ["list", "here"]);
    // CLIENT UNBLOCK also works while the command waits for a dead backend.
    nodes[0].signal(9);
    nodes[0].wait();
    waiting.send_command(&["BLPOP", "list", "0"]);
    unblock(&mut other, "TIMEOUT");
    assert_eq!(waiting.read(), Reply::NullArray);
    nodes[0].start_again();
    assert_eq!(waiting.run("RPUSH list again"), Reply::Integer(1));
    assert_eq!(other.run("LLEN list"), Reply::Integer(1));
}

/// Regression: an element that is pushed after the reply to CLIENT UNBLOCK or KILL stays in its
/// list.
#[test]
fn a_push_after_client_unblock_or_kill_is_not_lost() {
    let node = Node::ringfort(4);
    let proxy = proxy_for_servers(&[&node], &["timeout 60000"]);
    let mut operator = proxy.connect();
    for ending in ["CLIENT UNBLOCK", "CLIENT KILL ID"].repeat(50) {
        let mut consumer = proxy.connect();
        let id = consumer.run("CLIENT ID").integer();
        consumer.send_command(&["BLPOP", "jobs", "0"]);
        eventually("it blocks", || (node.info("blocked_clients") == "1").then_some(()));
        assert_eq!(operator.run(&format!("{ending} {id}")), Reply::Integer(1));
        assert_eq!(operator.run("RPUSH jobs job"), Reply::Integer(1));
        assert_eq!(operator.run("LPOP jobs"), Reply::bulk("job"), "{ending}");
    }
}

/// Regression: a command that ends a client's BLPOP replies only once the backend has dropped that.
#[test]
fn ending_a_blocked_client_waits_for_its_backend() {
    let node = Node::ringfort(1);
    let relay = PausableRelay::to(node.port());
    let lines = [format!("server 127.0.0.1:{}", relay.port()), "timeout 60000".to_owned()];
    let proxy = Start::proxy(&lines).node();
    let mut operator = proxy.connect();
    let endings = [
        "CLIENT UNBLOCK {id}",
        "CLIENT KILL ID {id}",
        "ACL SETUSER consumer -blpop",
        "ACL DELUSER consumer",
    ];
    for ending in endings {
        assert_eq!(operator.run("ACL SETUSER consumer on nopass allkeys allcommands"), Reply::ok());
        let mut consumer = proxy.connect();
        assert_eq!(consumer.run("AUTH consumer any"), Reply::ok());
        let line = ending.replace("{id}", &consumer.run("CLIENT ID").integer().to_string());
        consumer.send_command(&["BLPOP", "jobs", "0"]);
        eventually("it blocks", || (node.info("blocked_clients") == "1").then_some(()));

        relay.set_shut(true);
        operator.send(format!("{line}\r\n").as_bytes());
        assert_eq!(operator.read_within(Duration::from_millis(100)), None, "{line}");
        relay.set_shut(false);
        assert!(!operator.read().is_error(), "{line}");
        eventually("it has left", || (node.info("blocked_clients") == "0").then_some(()));
    }
}

/// Regression: an element that is pushed during CLIENT UNBLOCK reaches the client or stays in its
/// list. Redis lost it if it saw the push and the end of the connection in one iteration.
#[test]
fn a_push_during_client_unblock_is_not_lost() {
    let mut node = Server::Redis.node();
    let proxy = proxy_for_servers(&[&node], &["timeout 60000"]);
    let [mut consumer, mut operator] = [0; 2].map(|_| proxy.connect());
    let mut producer = node.connect();
    let id = consumer.run("CLIENT ID").integer().to_string();
    consumer.send_command(&["BLPOP", "jobs", "0"]);
    eventually("it blocks", || (node.info("blocked_clients") == "1").then_some(()));
    assert_eq!(producer.run("LLEN jobs"), Reply::Integer(0));
    node.signal(libc::SIGSTOP);
    producer.send_command(&["RPUSH", "jobs", "job"]);
    operator.send_command(&["CLIENT", "UNBLOCK", &id]);
    assert_eq!(operator.read_within(Duration::from_millis(100)), None);
    node.signal(libc::SIGCONT);
    assert_eq!(producer.read(), Reply::Integer(1));
    let is_delivered = consumer.read() != Reply::NullArray;
    assert_eq!(producer.run("LLEN jobs"), Reply::Integer(i64::from(!is_delivered)));
    assert_eq!(operator.read(), Reply::Integer(i64::from(!is_delivered)));
}

/// Regression: the log says if a backend's permissions make ending a blocking command unsafe.
#[test]
fn a_backend_that_refuses_to_unblock_is_logged() {
    for denied in ["-client|id", "-client|unblock"] {
        let node = Server::Redis.node();
        assert_eq!(node.connect().call(&["ACL", "SETUSER", "default", denied]), Reply::ok());
        let mut proxy = proxy_for_servers(&[&node], &["timeout 60000"]);
        let mut consumer = proxy.connect();
        let id = consumer.run("CLIENT ID").integer();
        consumer.send_command(&["BLPOP", "jobs", "0"]);
        eventually("it blocks", || (node.info("blocked_clients") == "1").then_some(()));
        assert_eq!(proxy.connect().run(&format!("CLIENT UNBLOCK {id}")), Reply::Integer(1));
        assert_eq!(consumer.read(), Reply::NullArray);
        assert!(proxy.wait_for_log("refuses CLIENT ID or CLIENT UNBLOCK"), "{denied}");
    }
}

/// Starts a backend that answers everything but BLPOP with PONG. Returns its address, and the
/// connections on which a BLPOP has arrived.
fn backend_that_never_pops() -> (String, mpsc::Receiver<TcpStream>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let sender = sender.clone();
            thread::spawn(move || {
                let mut buffer = [0; 1024];
                while let Ok(length @ 1..) = stream.read(&mut buffer) {
                    if String::from_utf8_lossy(&buffer[..length]).contains("BLPOP") {
                        return sender.send(stream).unwrap();
                    }
                    let _ = stream.write_all(b"+PONG\r\n");
                }
            });
        }
    });
    (address, receiver)
}

/// Regression: CLIENT UNBLOCK replies 0 if the backend serves the client before the withdrawal.
#[test]
fn client_unblock_does_not_count_a_client_that_gets_its_element() {
    let (address, blocked) = backend_that_never_pops();
    let proxy = Start::proxy(&[format!("server {address}"), "timeout 60000".to_owned()]).node();
    let [mut consumer, mut operator] = [0; 2].map(|_| proxy.connect());
    let id = consumer.run("CLIENT ID").integer().to_string();
    consumer.send_command(&["BLPOP", "jobs", "0"]);
    let mut backend = blocked.recv().unwrap();
    operator.send_command(&["CLIENT", "UNBLOCK", &id]);
    backend.read_to_end(&mut Vec::new()).unwrap();
    backend.write_all(b"*2\r\n$4\r\njobs\r\n$3\r\njob\r\n").unwrap();
    drop(backend);
    assert_eq!(consumer.read().texts(), ["jobs", "job"]);
    assert_eq!(operator.read(), Reply::Integer(0));
}

/// Regression: an unblocked client is not told that nothing was popped while a hung backend still
/// has its command.
#[test]
fn a_client_that_is_unblocked_at_a_hung_backend_gets_an_error() {
    let (address, blocked) = backend_that_never_pops();
    let proxy = Start::proxy(&[format!("server {address}"), "timeout 1000".to_owned()]).node();
    let mut consumer = proxy.connect();
    let id = consumer.run("CLIENT ID").integer();
    consumer.send_command(&["BLPOP", "jobs", "0"]);
    let _hung = blocked.recv().unwrap();
    assert_eq!(proxy.connect().run(&format!("CLIENT UNBLOCK {id}")), Reply::Integer(1));
    let reply = consumer.read();
    assert!(reply.error().ends_with("may or may not have run"), "{reply}");
}

#[test]
fn function_replies_use_the_clients_protocol() {
    let node = Node::ringfort(1);
    let proxy = proxy_for_servers(&[&node], &[]);
    let code = "#!lua name=lib\nredis.register_function('f', function() return 1 end)";
    assert_eq!(proxy.connect().call(&["FUNCTION", "LOAD", code]).text(), "lib");
    for protocol in ["HELLO 2", "HELLO 3"] {
        let mut clients = [&node, &proxy].map(Node::connect);
        clients.iter_mut().for_each(|client| drop(client.run(protocol)));
        for line in ["FUNCTION LIST", "FUNCTION STATS"] {
            let [direct, through] = clients.each_mut().map(|client| client.run(line));
            assert_eq!(through, direct, "{protocol} {line}");
        }
    }
}

/// Regression: a blocking command sent through a proxy to a hung backend fails with an error soon
/// after its own timeout.
#[test]
fn blocking_command_times_out_on_a_hung_server() {
    let mut node = Server::Redis.node();
    let proxy = proxy_for_servers(&[&node], &["timeout 500"]);
    node.signal(19);
    let commands = ["BLPOP list 0.1", "BZMPOP 0.1 1 set MIN", "XREAD BLOCK 100 STREAMS stream $"];
    let mut clients = commands.map(|_| proxy.connect());
    for (client, command) in clients.iter_mut().zip(commands) {
        client.send_command(&command.split(' ').collect::<Vec<_>>());
    }
    // The node never answers this connection's HELLO.
    let reply = proxy.connect_resp3().run("BLPOP list 0");
    for reply in clients.iter_mut().map(Client::read).chain([reply]) {
        assert!(reply.error().contains(&node.address().to_string()), "{reply}");
    }
}

/// Regression: a client blocked through a proxy follows its key when a backend server leaves the
/// consistent hash ring and when it returns.
#[test]
fn a_blocked_client_follows_changes_of_the_ring() {
    let mut nodes = redis_nodes(2);
    let proxy =
        proxy_for_servers(&nodes.iter().collect::<Vec<_>>(), &["eject yes", "timeout 60000"]);
    let mut client = proxy.connect();
    let [key, _] = keys_of_each(&mut client, &nodes);
    assert_eq!(client.call(&["DEL", &key]), Reply::Integer(1));
    let wait_until_blocked_at = |node: &Node| {
        eventually("it blocks", || (node.info("blocked_clients") == "1").then_some(()));
    };
    client.send_command(&["BLPOP", &key, "0"]);
    wait_until_blocked_at(&nodes[0]);
    nodes[0].signal(19);
    wait_until_blocked_at(&nodes[1]);
    nodes[0].signal(18);
    eventually("it leaves", || (nodes[1].info("blocked_clients") == "0").then_some(()));
    assert_eq!(proxy.connect().call(&["RPUSH", &key, "job"]), Reply::Integer(1));
    assert_eq!(client.read().texts(), [&key, "job"]);
}

/// Regression: the proxy fetches only a few large replies for a client that does not read, even if
/// the client's earlier replies were small.
#[test]
fn a_slow_reader_makes_the_proxy_buffer_few_replies() {
    const COMMANDS: usize = 300;
    let node = Server::Redis.node();
    let value = vec![b'x'; 1 << 20];
    let mut direct = node.connect();
    assert_eq!(direct.call(&[b"SET", b"big", &value[..]]), Reply::ok());
    for (workers, is_warm) in [("1", false), ("4", true)] {
        let lines = [format!("server {}", node.address()), "timeout 60000".to_owned()];
        let proxy = Start::proxy(&lines).option("--shards", workers).node();
        let mut client = proxy.connect();
        if is_warm {
            assert_eq!(client.run("GET none"), NOTHING);
        }
        assert_eq!(direct.run("CONFIG RESETSTAT"), Reply::ok());
        client.send(&b"GET big\r\n".repeat(COMMANDS));
        // The proxy sends the commands of a window together, before the first reply arrives.
        for read in 0..40 {
            assert_eq!(client.read(), Reply::bulk(&value));
            let fetched: usize = node.info("keyspace_hits").parse().expect("a number");
            // The socket buffers hold some replies too.
            assert!(fetched < read + 100, "{fetched} replies fetched, {read} read");
        }
    }
}

/// Regression: the log tells of a gap in the messages, which the subscribers cannot notice.
#[test]
fn a_lost_pubsub_connection_is_logged_and_subscribers_stay() {
    let node = Server::Redis.node();
    let mut proxy = proxy_for_servers(&[&node], &["timeout 60000"]);
    let mut subscriber = proxy.connect();
    assert_eq!(subscriber.run("SUBSCRIBE news").members()[1].text(), "news");
    let mut publisher = node.connect();
    assert_eq!(publisher.run("CLIENT KILL TYPE pubsub"), Reply::Integer(1));
    assert!(proxy.wait_for_log(&format!("{} has no Pub/Sub connection", node.address())));
    eventually("the proxy subscribes again", || {
        (publisher.run("PUBLISH news later") == Reply::Integer(1)).then_some(())
    });
    assert_eq!(subscriber.read().texts(), ["message", "news", "later"]);
}

/// Regression: a server that is added to a ring raises the same keyspace events as the others.
#[test]
fn a_new_server_gets_the_setting_for_keyspace_events() {
    let nodes = redis_nodes(2);
    assert_eq!(nodes[0].connect().run("CONFIG SET notify-keyspace-events Ex"), Reply::ok());
    let _proxy = proxy_for_servers(&[&nodes[0], &nodes[1]], &[]);
    eventually("the new server has the setting", || {
        let reply = nodes[1].connect().run("CONFIG GET notify-keyspace-events");
        (reply.texts()[1] == "xE").then_some(())
    });
}

/// Regression: a write to an undeclared key may land on the wrong backend, which must be reported.
#[test]
fn a_script_that_may_use_undeclared_keys_is_reported_once() {
    const WARNING: &str = "may use keys that it does not declare";
    let nodes = redis_nodes(2);
    let mut proxy = proxy_for_servers(&[&nodes[0], &nodes[1]], &[]);
    let mut client = proxy.connect();
    for script in ["return redis.call('INCR', KEYS[1])", "return redis.call('INCR', ARGV[1])"] {
        for number in 0..20 {
            let key = format!("key:{number}");
            assert!(!client.call(&["EVAL", script, "1", &key, "other"]).is_error());
        }
    }
    let id = client.call(&["SCRIPT", "LOAD", "return redis.call('INCR', ARGV[1])"]).text();
    assert!(proxy.wait_for_log(&format!("{id} {WARNING}")));
    assert_eq!(proxy.log().matches(WARNING).count(), 1);
}

#[test]
fn config_get_with_a_pattern_omits_directives_that_differ_between_servers() {
    let nodes = ["5", "7"].map(|it| Start::ringfort(1).option("--maxmemory-samples", it).node());
    let proxy = proxy_for_servers(&[&nodes[0], &nodes[1]], &[]);
    let settings = proxy.connect().run("CONFIG GET maxmemory-*");
    assert_eq!(settings.field("maxmemory-policy").text(), "noeviction");
    assert!(!settings.members().contains(&Reply::bulk("maxmemory-samples")), "{settings}");
}
