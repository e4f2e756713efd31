//! No client can starve another, whether through stripe locks or through its worker's time.

use std::net::TcpListener;
use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::thread;

use crate::common::long_running::{kill_script, start_endless_script};
use crate::common::replication::{
    Server, Stopped, assert_same_data, config_set, number, replica_of,
};
use crate::common::{Node, Reply, Start, eventually};

const LOAD_CLIENTS: usize = 8;

/// Increments its key after more than a time slice.
const SLOW_SCRIPT: &str = "local function now() local t = redis.call('TIME') return t[1] * 1e6 + t[2] end \
    local stop = now() + 15000 while now() < stop do end return redis.call('INCR', KEYS[1])";

/// Runs `probe` while several `clients` each keep sending the pipeline `load(client number)`.
fn under_load(
    node: &Node,
    clients: usize,
    load: impl Fn(usize) -> Vec<Vec<String>>,
    probe: impl FnOnce() + Send,
) {
    let (started, is_done) = (AtomicUsize::new(0), AtomicBool::new(false));
    thread::scope(|scope| {
        for number in 0..clients {
            let (mut client, pipeline) = (node.connect(), load(number));
            let (started, is_done) = (&started, &is_done);
            scope.spawn(move || {
                client.pipeline(&pipeline);
                started.fetch_add(1, Relaxed);
                while !is_done.load(Relaxed) {
                    assert!(!client.pipeline(&pipeline).iter().any(Reply::is_error));
                }
            });
        }
        let prober = scope.spawn(|| {
            eventually("all clients run", || (started.load(Relaxed) == clients).then_some(()));
            probe();
        });
        let outcome = prober.join();
        is_done.store(true, Relaxed);
        outcome.expect("every probe was answered");
    });
}

fn line(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| word.to_string()).collect()
}

/// Regression: commands that need all stripes, and a full sync, complete while scripts that outlast
/// a time slice keep overlapping.
#[test]
fn overlapping_scripts_do_not_starve_requests_for_all_stripes() {
    for workers in [1, 4] {
        let node = Start::ringfort(workers).option("--repl-diskless-sync-delay", "0").node();
        let load = |number| vec![line(&["EVAL", SLOW_SCRIPT, "1", &format!("key:{number}")]); 2];
        let mut replica = None;
        under_load(&node, LOAD_CLIENTS, load, || {
            let mut client = node.connect();
            for probe in ["SAVE", "DBSIZE", "FLUSHALL", "EVAL \"return redis.call('INCR', 'u')\" 0"]
            {
                let reply = client.run(probe);
                assert!(!reply.is_error(), "{probe}: {reply}");
            }
            replica = Some(replica_of(&node, Server::Ours(2)));
        });
        assert_same_data(&[&node, &replica.unwrap()]);
    }
}

/// Regression: scripts kept starting on the stripes that the request had not reserved yet.
#[test]
fn a_request_for_all_stripes_is_passed_by_few_later_scripts() {
    /// A worker has this many interpreters. Further scripts would wait for all stripes themselves,
    /// ahead of the request, and each of those may be passed too.
    const CLIENTS: usize = 4;
    const KEYS_PER_CLIENT: usize = 40;
    const LOG_START: &str =
        "local function now() local t = redis.call('TIME') return t[1] * 1e6 + t[2] end
        local start = now() while now() < start + 15000 do end
        return redis.call('RPUSH', KEYS[1], string.format('%d', start))";
    let microseconds =
        |time: &Reply| time.members()[0].number() * 1_000_000 + time.members()[1].number();
    for workers in [1, 4] {
        let node = Node::ringfort(workers);
        let keys = |client| (0..KEYS_PER_CLIENT).map(move |number| format!("{client}:{number}"));
        let load = |client| keys(client).map(|key| line(&["EVAL", LOG_START, "1", &key])).collect();
        let mut client = node.connect();
        let mut waits = Vec::new();
        under_load(&node, CLIENTS, load, || {
            for _ in 0..5 {
                let replies =
                    client.pipeline(&[vec!["TIME"], vec!["FUNCTION", "FLUSH"], vec!["TIME"]]);
                waits.push(microseconds(&replies[0])..microseconds(&replies[2]));
            }
        });
        let mut starts = Vec::new();
        for key in (0..CLIENTS).flat_map(keys) {
            starts.extend(
                client.run(&format!("LRANGE {key} 0 -1")).members().iter().map(Reply::number),
            );
        }
        let count = |wait: &Range<i64>| starts.iter().filter(|start| wait.contains(start)).count();
        let mut started: Vec<_> = waits.iter().map(count).collect();
        started.sort_unstable();
        // Each client may have had a script waiting, and may start one before the reply. A descheduled
        // worker can let more pass, so the median counts.
        assert!(started[2] <= 2 * CLIENTS, "{started:?} scripts started during the wait");
    }
}

/// Regression: snapshots and active expiry reach a stripe that slow scripts pass on to each other,
/// also in a full cache.
#[test]
fn background_work_reaches_a_stripe_that_is_never_free() {
    for workers in [1, 4] {
        let start = Start::ringfort(workers).option("--repl-diskless-sync-delay", "0");
        let node = start.option("--maxmemory-policy", "volatile-lru").node();
        let mut client = node.connect();
        client.run("DEBUG POPULATE 1000 {hot}kept 100");
        let fill = "for n = 1, 400 do redis.call('SET', n, string.rep('v', 10000), 'EX', 1000) end";
        client.call(&["EVAL", fill, "0"]);
        client.run(&format!(
            "CONFIG SET maxmemory {}",
            number(&node, "mem_counted_for_evict") - 1_000_000
        ));
        let load = |_| vec![line(&["EVAL", SLOW_SCRIPT, "1", "{hot}counter"]); 2];
        let mut replica = None;
        under_load(&node, LOAD_CLIENTS, load, || {
            // A key with a TTL can be evicted before it expires, so each eviction calls for another.
            let mut evicted_before = None;
            eventually("a key expires", || {
                let evicted = number(&node, "evicted_keys");
                if evicted_before.replace(evicted) != Some(evicted) {
                    let set = format!("SET {{hot}}expiring:{evicted} value PX 1");
                    assert_eq!(client.run(&set), Reply::ok());
                }
                (number(&node, "expired_keys") > 0).then_some(())
            });
            assert_eq!(client.run("SAVE"), Reply::ok());
            replica = Some(replica_of(&node, Server::Ours(2)));
        });
        assert!(number(&node, "evicted_keys") > 0);
        assert_same_data(&[&node, &replica.unwrap()]);
    }
}

/// Regression: single-key commands complete while requests for all stripes keep overlapping.
#[test]
fn requests_for_all_stripes_do_not_starve_single_key_commands() {
    let node = Node::ringfort(4);
    let load = |_| vec![line(&["KEYS", "none"]); 64];
    under_load(&node, LOAD_CLIENTS, load, || {
        let mut clients = [(); 4].map(|()| node.connect());
        for expected in 1..=40 {
            assert_eq!(clients[expected % 4].run("INCR counter").integer(), expected as i64);
        }
    });
}

/// Regression: a pipeline of slow commands runs in parts, between which the worker serves its other
/// clients.
#[test]
fn a_deep_pipeline_does_not_hold_its_worker() {
    const PAIRS: usize = 100;
    // KEYS runs as a task.
    for slow in ["SORT_RO list LIMIT 0 1", "KEYS list"] {
        let node = Node::ringfort(1);
        let (mut deep, mut other) = (node.connect(), node.connect());
        let fill = "for n = 1, 2000 do redis.call('RPUSH', 'list', n * 7919 % 2003) redis.call('SET', n, n) end";
        assert_eq!(deep.call(&["EVAL", fill, "0"]), Reply::NullBulk);
        other.run("SET done 0");
        // The node finds both clients' input at once, the pipeline first. BLPOP times out in a
        // later iteration, in which the pipeline must still be running.
        let stopped = Stopped::stop(&node);
        deep.send(format!("{slow}\r\nINCR done\r\n").repeat(PAIRS).as_bytes());
        other.send(b"BLPOP nothing 0.001\r\nINCRBY done 0\r\n");
        drop(stopped);
        other.read();
        assert!(other.read().integer() < PAIRS as i64, "{slow}");
        for done in 1..=PAIRS {
            assert_eq!((deep.read().members().len(), deep.read().integer()), (1, done as i64));
        }
    }
}

/// Regression: the end of a client's input does not discard commands that wait for their turn.
#[test]
fn a_pipeline_runs_to_its_end_if_the_client_half_closes_meanwhile() {
    const PAIRS: usize = 100;
    let node = Node::ringfort(1);
    let mut client = node.connect();
    let slow = "EVAL \"for _ = 1, 5e5 do end return 0\" 0\r\nINCR done\r\n";
    client.send(slow.repeat(PAIRS).as_bytes());
    for done in 1..=PAIRS {
        assert_eq!([client.read().integer(), client.read().integer()], [0, done as i64]);
        if done == 1 {
            client.shutdown_write();
        }
    }
    assert_eq!(client.read_to_close(), b"");
}

/// Regression: a blocked client gets the element that was pushed for it, even if another of its
/// keys is locked at that moment and a later command pops from the list.
#[test]
fn a_blocked_client_keeps_its_turn_while_its_other_key_is_locked() {
    for workers in [1, 4] {
        for command in ["BLMOVE list {locked}other LEFT LEFT 0", "BRPOP {locked}other list 0"] {
            let node = Node::ringfort(workers);
            let [mut blocked, mut holder, mut pusher] = [(); 3].map(|()| node.connect());
            blocked.send(format!("{command}\r\n").as_bytes());
            eventually("it blocks", || (number(&node, "blocked_clients") == 1).then_some(()));
            // MIGRATE keeps its key's stripe locked until the target answers or disconnects.
            let target = TcpListener::bind("127.0.0.1:0").unwrap();
            let port = target.local_addr().unwrap().port();
            holder.run("SET {locked} value");
            holder.send(format!("MIGRATE 127.0.0.1 {port} {{locked}} 0 600000\r\n").as_bytes());
            let (migration, _) = target.accept().unwrap();

            pusher.send(b"RPUSH list element\r\nLPOP list\r\n");
            assert_eq!(pusher.read(), Reply::Integer(1));
            assert_eq!(node.connect().run("INCR unrelated"), Reply::Integer(1));
            drop((migration, target));
            assert_eq!(pusher.read(), Reply::NullBulk, "{command} on {workers} workers");
            assert!(blocked.read().to_string().contains("element"));
        }
    }
}

/// Regression: a blocked client keeps its element while a busy script holds its destination. Other
/// commands on the list get BUSY meanwhile, even those that were waiting before it became busy.
#[test]
fn a_blocked_client_keeps_its_turn_behind_a_busy_script() {
    for workers in [1, 4] {
        let node = Node::ringfort(workers);
        let [mut blocked, mut pusher] = [(); 2].map(|()| node.connect());
        blocked.send(b"BLMOVE list destination LEFT LEFT 0\r\n");
        eventually("it blocks", || (number(&node, "blocked_clients") == 1).then_some(()));
        config_set(&node, "busy-reply-threshold", "0");
        let mut script = start_endless_script(&node, &["destination"]);
        script.send(b"LPOP list\r\n");
        assert_eq!(pusher.run("RPUSH list element"), Reply::Integer(1));

        let lock_waits = number(&node, "claim_waits");
        pusher.send(b"LLEN list\r\n");
        eventually("LLEN waits", || (number(&node, "claim_waits") > lock_waits).then_some(()));

        config_set(&node, "busy-reply-threshold", "1");
        assert!(pusher.read().error().starts_with("BUSY"));
        assert!(pusher.run("LLEN list").error().starts_with("BUSY"));
        assert_eq!(pusher.run("GET unrelated"), Reply::NullBulk);
        kill_script(&node);
        assert!(script.read().is_error());
        assert_eq!(script.read(), Reply::NullBulk, "{workers} workers");
        assert_eq!(blocked.read(), Reply::bulk("element"));
    }
}
