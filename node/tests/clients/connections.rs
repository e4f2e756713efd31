//! Stock tools and client libraries work, over TCP (IPv4, IPv6, several addresses) and Unix
//! sockets.

use std::io::Write;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::process::{Command, Output, Stdio};

use crate::common::client::frame;
use crate::common::skip::skip;
use crate::common::{Client, Node, Reply, Start, eventually};

fn printed(output: &Output) -> String {
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}\n{text}\n{errors}", output.status);
    text
}

#[test]
fn redis_cli_works_with_several_workers() {
    let node = Node::ringfort(4);
    let cli = |arguments: &[&str]| printed(&node.redis_cli(arguments));
    assert_eq!(cli(&["PING"]), "PONG\n");
    for number in 0..20 {
        assert_eq!(cli(&["SET", &format!("cli:{number}"), "some value"]), "OK\n");
        assert_eq!(cli(&["GET", &format!("cli:{number}")]), "some value\n");
    }
    assert_eq!(cli(&["--no-raw", "MGET", "cli:1", "none"]), "1) \"some value\"\n2) (nil)\n");
    assert_eq!(cli(&["-3", "--no-raw", "GET", "none"]), "(nil)\n");
    assert_eq!(cli(&["-3", "CONFIG", "GET", "databases"]), "databases 16\n");
    assert_eq!(cli(&["-r", "3", "INCR", "n"]), "1\n2\n3\n");
    assert_eq!(cli(&["-n", "4", "SET", "four", "x"]), "OK\n");
    assert_eq!(cli(&["-n", "4", "--scan", "--pattern", "f*"]), "four\n");
    assert_eq!(cli(&["--scan", "--pattern", "cli:*"]).lines().count(), 20);
    assert_eq!(cli(&["NOSUCH"]), "ERR unknown command 'NOSUCH', with args beginning with: \n\n");
    assert!(cli(&["INFO", "server"]).contains("redis_version:7."));
    let bigkeys = cli(&["--bigkeys"]);
    assert!(bigkeys.contains("Sampled 21 keys in the keyspace!"), "{bigkeys}");
    assert!(bigkeys.contains("21 strings with 201 bytes"), "{bigkeys}");
    let memkeys = cli(&["--memkeys"]);
    assert!(memkeys.contains("Sampled 21 keys in the keyspace!"), "{memkeys}");
}

#[test]
fn redis_cli_pipe_mode_works() {
    let node = Node::ringfort(4);
    let mut cli = Command::new("redis-cli");
    cli.arg("-p").arg(node.port().to_string()).arg("--pipe");
    let mut child =
        cli.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut bytes = Vec::new();
    for number in 0..50_000 {
        bytes.extend(frame(&["SET", &format!("mass:{number}"), "value"]));
    }
    let mut input = child.stdin.take().unwrap();
    let writer = std::thread::spawn(move || input.write_all(&bytes).unwrap());
    let text = printed(&child.wait_with_output().unwrap());
    writer.join().unwrap();
    assert!(text.contains("errors: 0, replies: 50000"), "{text}");
    assert_eq!(node.connect().run("DBSIZE"), Reply::Integer(50_000));
}

#[test]
fn redis_benchmark_runs_its_string_tests() {
    for workers in [1, 4] {
        let node = Node::ringfort(workers);
        for pipeline in ["1", "16"] {
            let mut benchmark = Command::new("redis-benchmark");
            benchmark.args(["-p", &node.port().to_string(), "-t", "ping,set,get,incr,mset"]);
            benchmark.args(["-n", "4000", "-c", "20", "-r", "1000", "-P", pipeline, "--csv"]);
            let text = printed(&benchmark.output().expect("run redis-benchmark"));
            for name in ["PING_INLINE", "PING_MBULK", "SET", "GET", "INCR", "MSET (10 keys)"] {
                assert!(text.contains(&format!("\"{name}\",")), "no result for {name}:\n{text}");
            }
        }
        let mut client = node.connect();
        let sum: i64 = {
            let keys: Vec<String> = client.run("KEYS counter:*").texts();
            keys.iter().map(|key| client.call(&["GET", key]).number()).sum()
        };
        assert_eq!(sum, 8000);
    }
}

#[test]
fn redis_benchmark_runs_all_its_tests() {
    for workers in [1, 4] {
        let node = Node::ringfort(workers);
        let mut benchmark = Command::new("redis-benchmark");
        benchmark.args(["-p", &node.port().to_string(), "-n", "2000", "-c", "10"]);
        benchmark.args(["-P", "4", "--csv"]);
        let text = printed(&benchmark.output().expect("run redis-benchmark"));
        for name in [
            "LPUSH",
            "RPUSH",
            "LPOP",
            "RPOP",
            "SADD",
            "HSET",
            "SPOP",
            "ZADD",
            "ZPOPMIN",
            "LRANGE_100 (first 100 elements)",
            "LRANGE_600 (first 600 elements)",
            "MSET (10 keys)",
        ] {
            assert!(text.contains(&format!("\"{name}\",")), "no result for {name}:\n{text}");
        }
        // These elements were pushed but not popped by the benchmark.
        let mut client = node.connect();
        assert_eq!(client.run("LLEN mylist"), Reply::Integer(2000));
        assert_eq!(client.run("TYPE myset").to_string(), "+none");
        assert_eq!(client.run("HLEN myhash"), Reply::Integer(1));
    }
}

#[test]
fn redis_py_works() {
    for workers in [1, 4] {
        let node = Node::ringfort(workers);
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/python/redis_py.py");
        let mut python = Command::new("/usr/bin/python3");
        let output = python.arg(script).arg(node.port().to_string()).output().expect("run python3");
        assert_eq!(printed(&output), "all held\n");
    }
}

#[test]
fn perls_redis_module_works() {
    for workers in [1, 4] {
        let node = Node::ringfort(workers);
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/perl/redis_pm.pl");
        let mut perl = Command::new("/usr/bin/perl");
        let output = perl.arg(script).arg(node.port().to_string()).output().expect("run perl");
        assert_eq!(printed(&output), "all held\n");
    }
}

#[test]
fn unix_socket_works_like_tcp() {
    let directory = crate::common::node::TemporaryDirectory::new();
    let path = directory.path().join("node.sock");
    let name = path.to_str().unwrap();
    let node =
        Start::ringfort(2).option("--unixsocket", name).option("--unixsocketperm", "700").node();
    let mut clients: Vec<Client> = (0..6).map(|_| Client::connect_unix(&path)).collect();
    for (number, client) in clients.iter_mut().enumerate() {
        let key = format!("unix:{number}");
        assert_eq!(client.call(&["SET", &key, "value"]), Reply::ok());
        assert_eq!(node.connect().call(&["GET", &key]), Reply::bulk("value"));
    }
    let info = clients[0].run("CLIENT INFO").text();
    assert!(info.contains(&format!(" addr={name}:0 laddr={name}:0 ")), "{info}");
    assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o700);
    assert_eq!(clients[0].run("CONFIG GET unixsocket").field("unixsocket").text(), name);
    let cli = Command::new("redis-cli").args(["-s", name, "PING"]).output().unwrap();
    assert_eq!(printed(&cli), "PONG\n");
}

#[test]
fn every_bound_address_is_served() {
    let node = Start::ringfort(2).words(&["--bind", "127.0.0.1", "127.0.0.2", "127.1.2.3"]).node();
    let at = |last: [u8; 4]| SocketAddr::from((Ipv4Addr::from(last), node.port()));
    for address in [[127, 0, 0, 1], [127, 0, 0, 2], [127, 1, 2, 3]] {
        let mut client = Client::connect(at(address));
        let info = client.run("CLIENT INFO").text();
        assert!(info.contains(&format!(" laddr={} ", at(address))), "{info}");
    }
    assert!(Client::try_connect(at([127, 0, 0, 4])).is_err());
    assert_eq!(
        node.connect().run("CONFIG GET bind").field("bind").text(),
        "127.0.0.1 127.0.0.2 127.1.2.3"
    );
}

#[test]
fn ipv6_is_served() {
    if TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_err() {
        skip("this machine has no IPv6 loopback");
        return;
    }
    let node = Start::ringfort(2).words(&["--bind", "127.0.0.1", "-::1"]).node();
    let address = SocketAddr::from((Ipv6Addr::LOCALHOST, node.port()));
    let mut clients: Vec<Client> = (0..6).map(|_| Client::connect(address)).collect();
    for client in &mut clients {
        assert_eq!(client.run("INCR six").to_string().chars().next(), Some(':'));
    }
    let info = clients[0].run("CLIENT INFO").text();
    assert!(info.contains(&format!(" laddr=[::1]:{} ", node.port())), "{info}");
    assert_eq!(node.connect().run("GET six"), Reply::bulk("6"));
}

#[test]
fn an_optional_address_may_be_missing() {
    // 192.0.2.0/24 is reserved for documentation, so no machine has this address.
    let node = Start::ringfort(2).words(&["--bind", "127.0.0.1", "-192.0.2.7"]).node();
    assert_eq!(node.connect().run("PING"), Reply::Simple("PONG".into()));
}

/// Returns a non-loopback address of this machine, if there is one. Sends no packets.
fn non_loopback_address() -> Option<Ipv4Addr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect((Ipv4Addr::new(192, 0, 2, 7), 9)).ok()?;
    match socket.local_addr().ok()?.ip() {
        std::net::IpAddr::V4(address) if !address.is_loopback() => Some(address),
        _ => None,
    }
}

#[test]
fn protected_mode_rejects_non_loopback_clients() {
    let Some(outer) = non_loopback_address() else {
        skip("this machine has no non-loopback address");
        return;
    };
    let bind = ["--bind".to_owned(), "127.0.0.1".to_owned(), outer.to_string()];
    let bind: Vec<&str> = bind.iter().map(String::as_str).collect();
    let node = Start::ringfort(2).words(&bind).node();
    let outside = SocketAddr::from((outer, node.port()));
    for _ in 0..4 {
        let mut stranger = Client::connect(outside);
        let answer = String::from_utf8_lossy(&stranger.read_to_close()).into_owned();
        assert!(answer.starts_with("-DENIED ") && answer.contains("protected mode"), "{answer}");
        assert!(answer.ends_with("\r\n"), "{answer}");
    }
    let mut client = node.connect();
    assert_eq!(client.run("CONFIG SET requirepass secret"), Reply::ok());
    let mut stranger = Client::connect(outside);
    assert_eq!(stranger.run("PING").error(), "NOAUTH Authentication required.");
    assert_eq!(stranger.run("AUTH secret"), Reply::ok());
    assert_eq!(client.run("CONFIG SET requirepass \"\" protected-mode no"), Reply::ok());
    assert_eq!(Client::connect(outside).run("PING"), Reply::Simple("PONG".into()));
}

#[test]
fn unixsocketgroup_sets_the_group_or_stops_the_startup() {
    let start = |group: &str| {
        Start::ringfort(1).option("--unixsocket", "socket").option("--unixsocketgroup", group)
    };
    // Only root may choose a group that it is not a member of.
    let own = std::fs::metadata("/proc/self").unwrap();
    let group = if own.uid() == 0 { 4711 } else { own.gid() };
    let node = start(&group.to_string()).node();
    assert_eq!(std::fs::metadata(node.directory().join("socket")).unwrap().gid(), group);
    let (_, log) = start("no-such-group").refused();
    assert!(log.contains("no such group"), "{log}");
}

#[test]
fn connections_on_all_workers_are_listed_with_unique_ids() {
    let node = Node::ringfort(2);
    let mut clients: Vec<Client> = (0..6).map(|_| node.connect()).collect();
    let ids: std::collections::BTreeSet<i64> =
        clients.iter_mut().map(|client| client.run("CLIENT ID").integer()).collect();
    assert_eq!(ids.len(), 6, "duplicate client ID");
    let list = clients[0].run("CLIENT LIST").text();
    assert_eq!(list.lines().count(), 6, "{list}");
    assert_eq!(node.info("connected_clients"), "7");
}

/// Regression: the soft output limit must be enforced even if no new output is produced.
#[test]
fn stalled_client_is_closed_after_the_soft_limit_period() {
    let node = Node::ringfort(2);
    let mut client = node.connect();
    client.run("CONFIG SET client-output-buffer-limit \"normal 0 100000 1\"");
    // Larger than the kernel buffers of both sockets.
    client.run("SETRANGE long 30000000 x");
    let mut idle = node.connect();
    idle.send_command(&["GET", "long"]);
    eventually("the client is disconnected", || {
        let list = client.run("CLIENT LIST").text();
        (list.lines().count() == 1).then_some(())
    });
    assert_eq!(node.info("client_output_buffer_limit_disconnections"), "1");
}

/// Regression: a client that sends its whole pipeline before reading, as redis-py does, must not
/// deadlock with the server's backpressure.
#[test]
fn a_client_may_send_a_whole_pipeline_before_it_reads() {
    let behind = Node::ringfort(1);
    let proxy = crate::common::proxy::proxy_for_servers(&[&behind], &[]);
    let value = "x".repeat(1000);
    for node in [&Node::ringfort(1), &Node::ringfort(2), &proxy] {
        let mut client = node.connect();
        let keys = (0..30_000).map(|number| format!("key:{}", number % 5));
        let replies = client.pipeline(
            &keys
                .map(|key| ["SET", &key, &value, "GET"].map(str::to_owned).to_vec())
                .collect::<Vec<_>>(),
        );
        let expected = Reply::Bulk(value.clone().into());
        assert!(replies[..5].iter().all(|reply| *reply == Reply::NullBulk));
        assert!(replies[5..].iter().all(|reply| *reply == expected));
    }
}
