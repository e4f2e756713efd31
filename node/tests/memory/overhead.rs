//! The memory that a node uses for itself: when empty, under load, and after load.

use crate::common::append_only::{appending, run_all};
use crate::common::client::frame;
use crate::common::disk::{InjectedDiskFault, on_faulty_disk};
use crate::common::node::info_field;
use crate::common::replication::{Server, Stopped, config_set, number, replica_of, write_bytes};
use crate::common::{Client, Node, Reply, Start, eventually};

const KB: usize = 1 << 10;

fn allocated_bytes(client: &mut Client) -> usize {
    info_field(client, "allocator_allocated").parse().unwrap()
}

/// Starts a node with one database, so that [`overhead_bytes_max`] covers only the workers. The
/// slow log is off because its size depends on how busy the machine is.
fn start(workers: usize) -> Node {
    let start = Start::ringfort(workers).option("--databases", "1");
    start.option("--slowlog-log-slower-than", "-1").node()
}

fn overhead_bytes_max(workers: usize) -> usize {
    600 * KB + workers * 100 * KB
}

/// Sends `command` `depth` times on every connection before reading any reply, so that all
/// connections are busy at once.
fn run_on_all(clients: &mut [Client], command: &[&str], depth: usize) {
    send_on_all(clients, command, depth);
    read_on_all(clients, depth);
}

fn send_on_all(clients: &mut [Client], command: &[&str], depth: usize) {
    let pipeline = frame(command).repeat(depth);
    for client in clients {
        client.send(&pipeline);
    }
}

fn read_on_all(clients: &mut [Client], depth: usize) {
    for client in clients {
        for _ in 0..depth {
            let reply = client.read();
            assert!(!reply.is_error(), "{reply}");
        }
    }
}

fn run_load(node: &Node) {
    let mut clients: Vec<_> = (0..50).map(|_| node.connect()).collect();
    let value = "v".repeat(10 * KB);
    run_on_all(&mut clients, &["SET", "key", &value], 16);
    run_on_all(&mut clients, &["GET", "key"], 4);
    run_on_all(&mut clients, &["PUBLISH", "channel", "message"], 16);
}

/// Regression: an empty node must use little memory with any number of workers. In particular,
/// receive buffers and the queues between workers must stay small.
#[test]
fn an_empty_node_uses_little_memory() {
    for workers in [1, 4, 24, 64] {
        let used = allocated_bytes(&mut start(workers).connect());
        assert!(used <= overhead_bytes_max(workers), "{used} bytes with {workers} workers");
        let used = allocated_bytes(&mut Node::ringfort(workers).connect());
        assert!(used <= 2048 * KB + workers * 256 * KB, "{used} bytes with {workers} workers");
    }
}

#[test]
fn buffers_are_freed_after_load() {
    let nodes = [1, 4, 24].map(|workers| {
        let node = start(workers);
        run_load(&node);
        let many_arguments = [vec!["DEL"], vec!["key"; 200_000]].concat();
        assert_eq!(node.connect().call(&many_arguments), Reply::Integer(1));
        (workers, node)
    });
    for (workers, node) in nodes {
        let mut client = node.connect();
        eventually(&format!("{workers} workers free their buffers"), || {
            (allocated_bytes(&mut client) <= overhead_bytes_max(workers)).then_some(())
        });
    }
}

/// Regression: buffers that connections share count as client memory, and MEMORY PURGE frees them.
#[test]
fn shared_buffers_are_client_memory_and_a_purge_frees_them() {
    for workers in [1, 4] {
        // With epoll, the receive buffer never grows.
        let node = Start::ringfort(workers).option("--io-backend", "io_uring").node();
        let mut client = node.connect();
        assert_eq!(client.run("DEBUG PAUSE-CRON 1"), Reply::ok());
        let clients_memory = |client: &mut Client| -> usize {
            info_field(client, "mem_clients_normal").parse().unwrap()
        };
        let idle_bytes = clients_memory(&mut client);
        // Short commands, because a long one bypasses the receive buffers.
        let key = "x".repeat(4 * KB);
        let replies = client.pipeline(&vec![vec!["EXISTS", &key]; 2048]);
        assert!(replies.iter().all(|reply| *reply == Reply::Integer(0)));
        assert!(clients_memory(&mut client) > idle_bytes + 100 * KB);
        assert_eq!(client.run("MEMORY PURGE"), Reply::ok());
        assert!(clients_memory(&mut client) < idle_bytes + 50 * KB);
    }
}

/// Regression: a worker does not keep a copy of the largest write that it has propagated.
#[test]
fn a_large_propagated_command_leaves_no_buffer_behind() {
    for workers in [1, 4] {
        let node = Start::ringfort(workers).option("--appendonly", "yes").node();
        let mut client = node.connect();
        let before = allocated_bytes(&mut client);
        assert_eq!(client.call(&["SET", "key", &"v".repeat(8192 * KB)]), Reply::ok());
        assert_eq!(client.run("DEL key"), Reply::Integer(1));
        eventually("the buffer is freed", || {
            let log: usize =
                info_field(&mut client, "mem_total_replication_buffers").parse().unwrap();
            (allocated_bytes(&mut client) < before + log + 1024 * KB).then_some(())
        });
    }
}

/// Regression: a small cache accepts writes, and a burst of traffic does not evict its keys.
#[test]
fn a_small_cache_keeps_its_keys_under_load() {
    for (workers, maxmemory) in [(1, "5mb"), (4, "5mb"), (24, "10mb")] {
        let start = Start::ringfort(workers).option("--maxmemory", maxmemory);
        let node = start.option("--maxmemory-policy", "allkeys-lru").node();
        let mut client = node.connect();
        let value = "v".repeat(10 * KB);
        for key in 0..100 {
            assert_eq!(client.call(&["SET", &key.to_string(), &value]), Reply::ok());
        }
        let mut clients: Vec<_> = (0..50).map(|_| node.connect()).collect();
        run_on_all(&mut clients, &["SET", "key", &value], 16);
        // The worst burst: the input of all clients is there before the node reads any of it.
        let stopped = Stopped::stop(&node);
        send_on_all(&mut clients, &["SET", "key", &value], 16);
        drop(stopped);
        read_on_all(&mut clients, 16);
        assert_eq!(node.info("evicted_keys"), "0", "{workers} workers");
        assert!(!node.log().contains("maxmemory"), "{}", node.log());
    }
}

/// Regression: commands that wait for a lock must not push keys out of a cache.
#[test]
fn input_that_waits_for_a_lock_evicts_no_keys() {
    let start = Start::ringfort(4).option("--maxmemory", "4mb");
    let start = start.option("--busy-reply-threshold", "0");
    let node = start.option("--maxmemory-policy", "allkeys-lru").node();
    let (mut client, mut script) = (node.connect(), node.connect());
    let value = "v".repeat(10 * KB);
    for key in 0..100 {
        assert_eq!(client.call(&["SET", &key.to_string(), &value]), Reply::ok());
    }
    let mut clients: Vec<_> = (0..80).map(|_| node.connect()).collect();
    let endless = "redis.log(redis.LOG_WARNING, 'locked') while true do end";
    send_on_all(std::slice::from_mut(&mut script), &["EVAL", endless, "1", "key"], 1);
    eventually("the script runs", || node.log().contains("locked").then_some(()));
    send_on_all(&mut clients, &["SET", "key", &value], 6);
    eventually("the input is buffered", || (allocated_bytes(&mut client) > 5 << 20).then_some(()));
    assert_eq!(client.run("SCRIPT KILL"), Reply::ok());
    read_on_all(&mut clients, 6);
    assert_eq!(node.info("evicted_keys"), "0");
}

/// Regression: a burst of writes that had to wait for an index emptied a small cache. The AOF
/// delays writes in the same way, and a test can stop it.
#[test]
fn delayed_writes_evict_no_keys() {
    let start = on_faulty_disk(appending("always")).option("--repl-backlog-size", "16kb");
    let start = start.option("--busy-reply-threshold", "0");
    let node = start.option("--maxmemory-policy", "allkeys-lru").node();
    let mut client = node.connect();
    run_all(&mut client, &["DEBUG POPULATE 100 key 10000"]);
    let mut clients: Vec<_> = (0..200).map(|_| node.connect()).collect();
    InjectedDiskFault::SyncHangs.begin(&node);
    let mut first = node.connect();
    first.send_command(&["SET", "key", "first"]);
    eventually("the AOF hangs", || (node.info("aof_pending_bio_fsync") == "1").then_some(()));
    let script = "for i = 1, 700 do redis.call('SET', 'key', string.rep('v', 100000)) end";
    let mut second = node.connect();
    second.send_command(&["EVAL", script, "1", "key"]);
    eventually("it is far behind", || {
        (number(&node, "master_repl_offset") > 64 << 20).then_some(())
    });

    // A worker notices the backpressure only after an iteration in which it has written.
    send_on_all(&mut clients, &["SET", "key", "small"], 1);
    eventually("every worker has had a write", || {
        let writers = client.run("CLIENT LIST").text().matches("cmd=set ").count();
        (writers > clients.len()).then_some(())
    });
    send_on_all(&mut clients, &["SET", "key", &"v".repeat(10 * KB)], 6);
    eventually("the input is buffered", || {
        (number(&node, "mem_clients_normal") > 11 << 20).then_some(())
    });
    assert!(number(&node, "replication_throttled_writes") > 0);
    config_set(&node, "maxmemory", "11mb");
    InjectedDiskFault::SyncHangs.end(&node);
    read_on_all(&mut clients, 7);
    assert_eq!(node.info("evicted_keys"), "0");
}

/// Regression: startup must warn about every `maxmemory` that would make the node reject writes,
/// counting the overhead of all workers.
#[test]
fn a_maxmemory_without_room_for_keys_is_reported() {
    for workers in [1, 4, 24] {
        let mut maxmemory = allocated_bytes(&mut Node::ringfort(workers).connect()) * 9 / 10;
        let mut warnings = 0;
        // Finds the smallest setting without a warning, to within a quarter.
        let node = loop {
            let start = Start::ringfort(workers).option("--maxmemory", &maxmemory.to_string());
            let node = start.option("--maxmemory-policy", "allkeys-lru").node();
            if !node.log().contains("little or no room for keys") {
                break node;
            }
            warnings += 1;
            maxmemory += maxmemory / 4;
        };
        assert!(warnings > 0, "no warning for {maxmemory} bytes and {workers} workers");
        let value = "v".repeat(KB);
        let writes: Vec<_> =
            (0..1000).map(|key| vec!["SET".to_owned(), key.to_string(), value.clone()]).collect();
        let mut clients: Vec<_> = (0..workers).map(|_| node.connect()).collect();
        for client in &mut clients {
            assert!(client.pipeline(&writes).iter().all(|reply| *reply == Reply::ok()));
        }
        assert!(clients[0].run("DBSIZE").integer() > 0);
    }
}

#[test]
fn the_warning_counts_the_replication_backlog() {
    let start = Start::ringfort(1).option("--maxmemory", "8mb").option("--appendonly", "yes");
    start.option("--repl-backlog-size", "8mb").node_after_log_line("8388608 for repl-backlog-size");
}

#[test]
fn an_idle_node_frees_the_garbage_of_scripts() {
    const SCRIPT: &str = "local all = {} for n = 1, 10000 do all[n] = 'text ' .. n end return #all";
    let node = Start::ringfort(4).option("--hz", "100").node();
    let mut clients: Vec<_> = (0..16).map(|_| node.connect()).collect();
    run_on_all(&mut clients, &["EVAL", SCRIPT, "0"], 2);
    eventually("the garbage is freed", || {
        (number(&node, "used_memory_lua") < 4 * 100 * KB as i64).then_some(())
    });
}

#[test]
fn an_aof_alone_does_not_fill_the_backlog() {
    let start = Server::Ours(4).start().option("--appendonly", "yes");
    let mut node = start.option("--repl-backlog-size", "64mb").node();
    write_bytes(&node, 8000 * KB);
    eventually("the backlog is trimmed", || {
        (number(&node, "repl_backlog_histlen") < 2000 * KB as i64).then_some(())
    });
    // A replica that has left finds the configured backlog.
    let replica = replica_of(&node, Server::Ours(1));
    drop(replica);
    eventually("the replica is gone", || (number(&node, "connected_slaves") == 0).then_some(()));
    write_bytes(&node, 8000 * KB);
    assert!(number(&node, "repl_backlog_histlen") > 7000 * KB as i64);
    // So does one that returns after a restart.
    node.signal(libc::SIGTERM);
    assert!(node.wait().success());
    node.start_again();
    write_bytes(&node, 8000 * KB);
    assert!(number(&node, "repl_backlog_histlen") > 7000 * KB as i64);
}
