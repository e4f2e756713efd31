//! Clients move between workers without noticing, and operations on all clients miss none of them.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;

use ringfort_tls::testing::CertificateDirectory;

use crate::common::client::{frame, words};
use crate::common::replication::{
    Server, Writer, assert_same_data, config_set, number, replica_of,
};
use crate::common::{Client, Node, Reply, Start, eventually};

/// Starts a node whose workers keep passing their clients on.
fn shuffling(start: Start) -> Node {
    let node = start.option("--hz", "500").option("--enable-debug-command", "yes").node();
    assert_eq!(node.connect().run("DEBUG SHUFFLE-CLIENTS 1"), Reply::ok());
    node
}

fn wait_for_moves(node: &Node, count: i64) {
    let wanted = number(node, "connections_moved") + count;
    eventually("clients have moved", || {
        (number(node, "connections_moved") >= wanted).then_some(())
    });
}

/// Runs each of `clients` on its own thread, again and again until `meanwhile` has returned.
fn while_running<T: Send>(clients: Vec<T>, step: impl Fn(&mut T) + Sync, meanwhile: impl FnOnce()) {
    /// Also ends the threads after a panic, which would otherwise wait for them.
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Relaxed);
        }
    }
    let (is_done, step) = (&AtomicBool::new(false), &step);
    thread::scope(|scope| {
        for mut client in clients {
            scope.spawn(move || {
                while !is_done.load(Relaxed) {
                    step(&mut client);
                }
            });
        }
        let _stop = Stop(is_done);
        meanwhile();
    });
}

#[test]
fn a_moved_client_keeps_its_session_and_a_partial_command() {
    let node = shuffling(Start::ringfort(3));
    let mut client = node.connect_resp3();
    for line in
        ["ACL SETUSER u on >p ~k +@all", "AUTH u p", "CLIENT SETNAME n", "SELECT 5", "MULTI"]
    {
        assert_eq!(client.run(line), Reply::ok(), "{line}");
    }
    let command = frame(&["SET", "k", "some value"]);
    for part in command.chunks(9) {
        client.send(part);
        wait_for_moves(&node, 10);
    }
    assert_eq!(client.read().text(), "QUEUED");
    assert_eq!(client.run("EXEC").members(), [Reply::ok()]);
    assert_eq!(client.run("GET k"), Reply::bulk("some value"));
    assert!(client.run("GET other").error().starts_with("NOPERM"));
    let info = client.run("CLIENT INFO").text();
    for field in [" name=n ", " db=5 ", " user=u ", " resp=3 "] {
        assert!(info.contains(field), "{info}");
    }
}

#[test]
fn pipelines_keep_their_order_with_and_without_tls() {
    let directory = CertificateDirectory::create();
    for start in [Start::ringfort(4), Start::ringfort(4).with_tls(&directory)] {
        let node = shuffling(start.option("--appendonly", "yes").option("--appendfsync", "always"));
        let clients = (0..6).map(|number| (node.connect(), number, 0)).collect();
        let step = |(client, number, count): &mut (Client, i64, i64)| {
            let long = "x".repeat(*number as usize * 9000);
            let mut commands = vec![words(&format!("INCR n{number}")); 1 + *number as usize * 7];
            commands.insert(commands.len() / 2, vec![b"ECHO".to_vec(), long.clone().into()]);
            for (command, reply) in commands.iter().zip(client.pipeline(&commands)) {
                if command[0] == b"ECHO" {
                    assert!(reply == Reply::bulk(&long));
                } else {
                    *count += 1;
                    assert_eq!(reply, Reply::Integer(*count));
                }
            }
        };
        while_running(clients, step, || wait_for_moves(&node, 500));
    }
}

#[test]
fn operations_on_all_clients_meet_each_exactly_once() {
    const CLIENTS: usize = 60;
    let node = shuffling(Start::ringfort(4));
    let mut operator = node.connect();
    for round in 0.. {
        operator.run("ACL SETUSER u on nopass ~* +@all");
        let mut clients: Vec<Client> = (0..CLIENTS).map(|_| node.connect()).collect();
        clients.iter_mut().for_each(|client| assert_eq!(client.run("AUTH u any"), Reply::ok()));
        for _ in 0..10 {
            assert_eq!(operator.run("CLIENT LIST USER u").text().lines().count(), CLIENTS);
        }
        operator.run("ACL SETUSER u -get");
        for client in &mut clients {
            assert!(client.run("GET k").error().starts_with("NOPERM"), "round {round}");
        }
        assert_eq!(operator.run("CLIENT KILL USER u"), Reply::Integer(CLIENTS as i64));
        if round >= 10 && number(&node, "connections_moved") > 5000 {
            break;
        }
        assert!(round < 5000, "clients do not move");
    }
}

#[test]
fn clients_that_a_worker_refers_to_keep_working() {
    let node = shuffling(Start::ringfort(4));
    let [mut subscriber, mut watcher, mut blocked, mut monitor, mut writer] =
        [(); 5].map(|()| node.connect());
    let mut caching = node.connect_resp3();
    wait_for_moves(&node, 20);
    subscriber.run("SUBSCRIBE c");
    watcher.run("WATCH k");
    caching.run("CLIENT TRACKING ON");
    caching.run("GET k");
    blocked.send_command(&["BLPOP", "l", "0"]);
    eventually("the client blocks", || (node.info("blocked_clients") == "1").then_some(()));
    monitor.run("MONITOR");
    wait_for_moves(&node, 50);
    for line in ["PUBLISH c m", "SET k v", "RPUSH l e"] {
        writer.run(line);
    }
    assert_eq!(subscriber.read().texts(), ["message", "c", "m"]);
    assert_eq!(blocked.read().texts(), ["l", "e"]);
    assert_eq!(caching.read().members()[1].texts(), ["k"]);
    watcher.run("MULTI");
    assert_eq!(watcher.run("EXEC"), Reply::NullArray);
    while !monitor.read().text().contains("RPUSH") {}
}

#[test]
fn moves_lose_nothing_in_a_full_cache_with_snapshots_and_a_replica() {
    let primary = shuffling(Server::Ours(4).start().option("--maxmemory-policy", "allkeys-lru"));
    assert_eq!(primary.connect().run("DEBUG POPULATE 8000 key 1000"), Reply::ok());
    config_set(
        &primary,
        "maxmemory",
        &(number(&primary, "mem_counted_for_evict") - (2 << 20)).to_string(),
    );
    let writers = [1, 2, 3].map(|seed| Writer::start(&primary, seed));
    let replica = replica_of(&primary, Server::Ours(2));
    let save = |client: &mut Client| drop(client.run("SAVE"));
    while_running(vec![primary.connect()], save, || wait_for_moves(&primary, 300));
    writers.into_iter().for_each(Writer::stop);
    assert!(number(&primary, "evicted_keys") > 0);
    config_set(&primary, "maxmemory", "0");
    assert_same_data(&[&primary, &replica]);
}

#[test]
fn demanding_clients_on_one_worker_are_separated() {
    let node = Start::ringfort(2).option("--connection-balancing", "no").node();
    // New connections alternate between the workers, so every second one shares a worker.
    let [first, mut operator, second, _other] = [(); 4].map(|()| {
        let mut client = node.connect();
        client.run("SETRANGE k 4000000 x");
        client
    });
    let step = |client: &mut Client| drop(client.pipeline(&vec![words("BITCOUNT k"); 100]));
    let mut field = |name: &str| crate::common::node::info_field(&mut operator, name);
    let commands = |line: String| -> u64 {
        line.split(',').next().unwrap().strip_prefix("commands=").unwrap().parse().unwrap()
    };
    while_running(vec![first, second], step, || {
        let mut both = || ["core0", "core1"].map(|name| commands(field(name)));
        let [busy, idle] = eventually("the clients run", || Some(both()).filter(|it| it[0] > 2000));
        assert!(idle < busy / 2, "the clients share worker 0");
        config_set(&node, "connection-balancing", "yes");
        let mut last = both();
        eventually("each worker serves one of them", || {
            let now = both();
            let grown = [0, 1].map(|worker| now[worker] - last[worker]);
            if grown[0] + grown[1] < 2000 {
                return None;
            }
            last = now;
            grown.iter().all(|commands| *commands > 600).then_some(())
        });
    });
}
