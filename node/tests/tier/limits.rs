//! What stays in memory, and what happens when the memory and the tier are full.

use super::*;
use crate::common::append_only::{run_all, wait_for_info};
use crate::common::check::CheckDirectory;
use crate::common::replication::{Stopped, config_set};

#[test]
fn a_node_holds_several_times_its_memory() {
    for workers in [1, 4] {
        let node = limited(workers).option("--maxmemory-policy", "allkeys-lru").node();
        fill(&node, 15_000, 4000);
        assert_filled(&node, 15_000, 4000);
        assert_eq!(number(&node, "evicted_keys"), 0);
        assert!(node.status_bytes("RssAnon") <= MAXMEMORY * 11 / 10 + 16 * MB);
    }
}

#[test]
fn overwrites_reuse_the_file() {
    let start = with_tier(Start::ringfort(4), "40mb");
    let node = start.option("--maxmemory", &MAXMEMORY.to_string()).node();
    fill(&node, 8000, 4000);
    let mut client = node.connect();
    let mut random = Random::new(1);
    for _ in 0..400 {
        let numbers = [(); 50].map(|()| random.below(8000) as u64);
        let set =
            |number| vec![b"SET".to_vec(), format!("key:{number}").into(), value(number, 4000)];
        assert_eq!(client.pipeline(&numbers.map(set)), vec![Reply::ok(); 50]);
    }
    assert_filled(&node, 8000, 4000);
    assert!(number(&node, "tier_collected_segments") > 0);
}

#[test]
fn a_full_tier_refuses_writes_until_keys_are_deleted() {
    let start = with_tier(Start::ringfort(4), "8mb");
    let node = start.option("--maxmemory", &MAXMEMORY.to_string()).node();
    let mut client = node.connect();
    let replies = set_all(&mut client, 0..6000, 4000);
    let stored = replies.iter().take_while(|reply| **reply == Reply::ok()).count() as u64;
    assert!(replies[stored as usize].error().starts_with("OOM"));
    assert!(stored * 4000 > 14 * MB, "only {stored} values");
    assert_eq!(node.info("tier_status"), "full");
    assert_filled(&node, stored, 4000);
    for_each_key(&mut client, 0..3000, |_, key| vec![b"DEL".to_vec(), key]);
    fill(&node, 2000, 4000);
}

#[test]
fn a_full_tier_evicts_only_what_new_values_need() {
    let start = with_tier(Start::ringfort(4), "16mb").option("--maxmemory-policy", "allkeys-lru");
    let node = start.option("--maxmemory", &MAXMEMORY.to_string()).node();
    fill(&node, 15_000, 4000);
    let kept_bytes = node.connect().run("DBSIZE").integer() as u64 * 4000;
    assert!((19 * MB..28 * MB).contains(&kept_bytes), "{kept_bytes} bytes");
}

#[test]
fn keys_that_fill_the_memory_are_refused() {
    let node = with_tier(Start::ringfort(4), "256mb").option("--maxmemory", "4mb").node();
    let replies = set_all(&mut node.connect(), 0..60_000, 60);
    assert!(replies.last().unwrap().error().starts_with("OOM"));
    assert_eq!(number(&node, "tier_keys"), 0);
}

/// Regression: a limit that is lowered during a pause applies after it, without a further write.
#[test]
fn eviction_continues_after_a_pause() {
    for workers in [1, 4] {
        let mut node = limited(workers).option("--maxmemory-policy", "allkeys-lru").node();
        fill(&node, 60_000, 60);
        let mut client = node.connect();
        assert_eq!(client.run("CLIENT PAUSE 600000 WRITE"), Reply::ok());
        config_set(&node, "maxmemory", "4mb");
        assert!(node.wait_for_log("Most of the memory cannot move"));
        assert_eq!(number(&node, "evicted_keys"), 0);
        assert_eq!(client.run("CLIENT UNPAUSE"), Reply::ok());
        // Reading INFO takes some memory too, for which no key is evicted.
        eventually("the node is near its limit", || {
            (number(&node, "mem_counted_for_evict") as u64 <= 4 * MB + MB / 2).then_some(())
        });
    }
}

/// Regression: their values counted as movable, so no limit applied.
#[test]
fn keys_that_are_too_long_for_the_tier_are_refused_or_evicted() {
    for policy in ["noeviction", "allkeys-lru"] {
        let node = limited(4).option("--maxmemory-policy", policy).node();
        let mut client = node.connect();
        let padding = "k".repeat(70_000);
        let set = |number| client.call(&["SET", &format!("{number}{padding}"), &padding[..100]]);
        let replies: Vec<Reply> = (0..600).map(set).collect();
        let kept_bytes = client.run("DBSIZE").integer() as u64 * 70_000;
        assert!(kept_bytes <= MAXMEMORY * 11 / 10, "{policy}: {kept_bytes} bytes");
        match policy {
            "noeviction" => assert!(replies[599].error().starts_with("OOM")),
            _ => assert_eq!(replies, vec![Reply::ok(); 600]),
        }
    }
}

#[test]
fn a_tier_that_cannot_work_stops_the_startup() {
    let cases = [
        (Start::ringfort(1).option("--tier-dir", "."), "needs a tier-size"),
        (Start::ringfort(1).option("--tier-size", "1gb"), "needs a tier-dir"),
        (eager(1).option("--tier-dir", "missing"), "Cannot create the tier in missing"),
    ];
    for (start, message) in cases {
        let (_, log) = start.refused();
        assert!(log.contains(message), "{log}");
    }
}

#[test]
fn check_reports_what_startup_would() {
    let directory = CheckDirectory::new();
    let check = |text: &str| directory.check("node.conf", format!("port 0\nunixsocket s\n{text}"));
    check("tier-dir .\ntier-size 1gb\n").is(0, &["1073741824 bytes in .", "stays empty"]);
    check("tier-dir missing\ntier-size 1gb\n").is(1, &["missing is not a directory"]);
    check("tier-dir .\n").is(1, &["needs a tier-size"]);
}

/// Regression: its zeros were written out, only to find that they do not fit in a record.
#[test]
fn a_sparse_filter_counts_with_its_full_size() {
    let node = eager(1).node();
    let mut client = node.connect();
    assert_eq!(client.run("BF.RESERVE filter 0.001 200000000"), Reply::ok());
    client.run("SET other 1");
    wait_until_cold(&node, 1);
    assert!(node.status_bytes("VmHWM") < 200 * MB);
}

#[test]
fn a_command_whose_values_exceed_the_memory_is_refused() {
    let node = limited(1).node();
    fill(&node, 600, 60_000);
    let keys = (0..600).map(|number| format!("key:{number}"));
    let mget: Vec<_> = std::iter::once("MGET".to_owned()).chain(keys.clone()).collect();
    let mut client = node.connect();
    assert!(client.call(&mget).error().starts_with("OOM"));
    client.run("MULTI");
    keys.for_each(|key| _ = client.call(&["STRLEN", &key]));
    assert!(client.run("EXEC").members().iter().all(|len| len.integer() == 60_000));
    assert_within_memory(&node);
}

/// Fills a node with eight times its memory, and checks its peak after `change`. That must leave each
/// value with `x` as its first byte, at a key that begins with `prefix`.
fn check_change_of_all_values(workers: usize, prefix: &str, change: impl Fn(&mut Client, u64)) {
    const KEYS: u64 = 2500;
    const VALUE_BYTES: usize = 40_000;
    let node = limited(workers).node();
    fill(&node, KEYS, VALUE_BYTES);
    let mut client = node.connect();
    change(&mut client, KEYS);
    let peak_bytes = number(&node, "used_memory_peak") as u64;
    assert!(peak_bytes <= MAXMEMORY + 48 * MB, "a peak of {peak_bytes} bytes");
    let replies = for_each_key(&mut client, 0..KEYS, |number, _| {
        vec![b"GET".to_vec(), format!("{prefix}{number}").into_bytes()]
    });
    for (number, reply) in (0..).zip(replies) {
        let mut expected = value(number, VALUE_BYTES);
        expected[0] = b'x';
        assert!(reply == Reply::bulk(expected), "{prefix}{number} is {reply:.60}");
    }
}

/// Regression: a transaction moves the values that it has changed back to the tier as it proceeds.
#[test]
fn a_transaction_may_change_more_values_than_fit_in_memory() {
    for workers in [1, 4] {
        check_change_of_all_values(workers, "key:", |client, keys| {
            assert_eq!(client.run("MULTI"), Reply::ok());
            for_each_key(client, 0..keys, |_, key| {
                vec!["SETRANGE".into(), key, "0".into(), "x".into()]
            });
            assert_eq!(client.run("EXEC").members().len() as u64, keys);
        });
    }
}

/// Regression: so does a script, even if it does not declare its keys, and renames them.
#[test]
fn a_script_may_change_more_values_than_fit_in_memory() {
    let script = "for number = 0, ARGV[1] - 1 do
        redis.call('RENAME', 'key:' .. number, 'new:' .. number)
        redis.call('SETRANGE', 'new:' .. number, 0, 'x')
    end
    return 1";
    for workers in [1, 4] {
        check_change_of_all_values(workers, "new:", |client, keys| {
            assert_eq!(client.call(&["EVAL", script, "0", &keys.to_string()]), Reply::Integer(1));
        });
    }
}

/// Regression: the bound also covers the values that a unit makes from cold ones, under other names.
#[test]
fn a_script_may_derive_more_values_than_fit_in_memory() {
    for steps in [
        "redis.call('SETRANGE', old, 0, 'x') redis.call('RENAME', old, new)",
        "redis.call('SETRANGE', old, 0, 'x') redis.call('COPY', old, new) redis.call('DEL', old)",
        "redis.call('SET', new, 'x' .. redis.call('GETDEL', old):sub(2))",
    ] {
        let script = format!(
            "for number = 0, ARGV[1] - 1 do
                local old, new = 'key:' .. number, 'new:' .. number
                {steps}
            end
            return 1"
        );
        for workers in [1, 4] {
            check_change_of_all_values(workers, "new:", |client, keys| {
                let reply = client.call(&["EVAL", &script, "0", &keys.to_string()]);
                assert_eq!(reply, Reply::Integer(1), "{steps}");
            });
        }
    }
}

/// Regression: scripts that lock all keys one after the other must not keep demotion from running.
#[test]
fn scripts_that_change_undeclared_keys_wait_for_demotion() {
    for workers in [1, 4] {
        let node = limited(workers).node();
        fill_with_sets(&node, 1000);
        let script = "return redis.call('SREM', ARGV[1], 'missing')";
        for _ in 0..3 {
            let replies = for_each_key(&mut node.connect(), 0..1000, |_, key| {
                vec!["EVAL".into(), script.into(), "0".into(), key]
            });
            assert_eq!(replies.iter().find(|reply| reply.is_error()), None);
        }
        assert_within_memory(&node);
    }
}

/// Regression: such scripts must not keep the collector out either, or garbage fills the tier and
/// writes fail.
#[test]
fn scripts_that_change_undeclared_keys_leave_room_in_the_tier() {
    const CLIENTS: u64 = 16;
    const VALUES: u64 = 800;
    let node = limited(2).option("--tier-size", "64mb").node();
    fill(&node, VALUES, 50_000);
    let change = |mut client: Client, first: u64| {
        for step in 0..300 {
            let key = format!("key:{}", (first + step * CLIENTS) * 331 % VALUES);
            let script = "return redis.call('SETRANGE', ARGV[1], 0, 'x')";
            assert_eq!(client.call(&["EVAL", script, "0", &key]), Reply::Integer(50_000));
        }
    };
    std::thread::scope(|scope| {
        for first in 0..CLIENTS {
            let client = node.connect();
            scope.spawn(move || change(client, first));
        }
    });
}

/// Regression: the large reads of transactions take turns, so their memory does not add up.
#[test]
fn transactions_take_turns_to_read_their_values() {
    const CLIENTS: u64 = 12;
    const KEYS_EACH: u64 = 200;
    let node = limited(1).option("--tier-eager", "yes").node();
    fill(&node, CLIENTS * KEYS_EACH, 60_000);
    wait_until_cold(&node, (CLIENTS * KEYS_EACH) as i64);
    let mut clients: Vec<_> = (0..CLIENTS).map(|_| node.connect()).collect();
    for (client, first) in clients.iter_mut().zip((0..).step_by(KEYS_EACH as usize)) {
        let numbers = first..first + KEYS_EACH;
        // This changes nothing, but keeps the values from being read before the transaction begins.
        let pairs: String = numbers.clone().map(|number| format!(" key:{number} x")).collect();
        // It needs all the values, but its reply is short.
        let union = format!("SUNION{}", key_names(numbers));
        run_all(client, &["MULTI", &format!("MSETNX{pairs}"), &union]);
    }
    clients.iter_mut().for_each(|client| client.send_command(&["EXEC"]));
    for client in &mut clients {
        assert!(client.read().members()[1].error().starts_with("WRONGTYPE"));
    }
    let peak_bytes = number(&node, "used_memory_peak") as u64;
    assert!(peak_bytes <= MAXMEMORY + 64 * MB, "a peak of {peak_bytes} bytes");
}

/// Regression: the buffers of concurrent reads had no bound.
#[test]
fn commands_take_turns_to_read_their_values() {
    const KEYS: u64 = 1360;
    // With values in memory or several workers, the peak would depend on timing.
    let node = limited(1).option("--tier-eager", "yes").node();
    fill(&node, KEYS, 60_000);
    wait_until_cold(&node, KEYS as i64);
    // Commands of 1.2 MB share a budget, and those of 10 MB run one at a time.
    for keys_each in [20, 170] {
        let mut clients: Vec<_> = (0..KEYS / keys_each).map(|_| node.connect()).collect();
        for (client, first) in clients.iter_mut().zip((0..).step_by(keys_each as usize)) {
            // It needs all the values, but its reply is short.
            let line = format!("SUNION{}", key_names(first..first + keys_each));
            client.send_command(&line.split(' ').collect::<Vec<_>>());
        }
        for client in &mut clients {
            assert!(client.read().error().starts_with("WRONGTYPE"));
        }
        assert_within_memory(&node);
    }
}

/// Regression: a command that waited for its turn kept the values that others read meanwhile.
#[test]
fn commands_that_share_keys_take_turns_too() {
    const KEYS: usize = 1360;
    let node = limited(1).option("--tier-eager", "yes").node();
    fill(&node, KEYS as u64, 60_000);
    wait_until_cold(&node, KEYS as i64);
    let mut random = Random::new(1);
    let mut clients: Vec<_> = (0..300).map(|_| node.connect()).collect();
    for client in &mut clients {
        let line = format!("SUNION{}", key_names((0..20).map(|_| random.below(KEYS) as u64)));
        client.send_command(&line.split(' ').collect::<Vec<_>>());
    }
    for client in &mut clients {
        assert!(client.read().error().starts_with("WRONGTYPE"));
    }
    assert_within_memory(&node);
}

/// Regression: they brought their values into memory faster than others were demoted.
#[test]
fn concurrent_long_reads_stay_within_the_memory() {
    const CLIENTS: u64 = 40;
    for workers in [1, 4] {
        let node = limited(workers).node();
        fill_with_sets(&node, CLIENTS * 50);
        let mut clients: Vec<_> = (0..CLIENTS).map(|_| node.connect()).collect();
        for (client, first) in clients.iter_mut().zip((0..).step_by(50)) {
            let line = format!("SINTERCARD 50{}", key_names(first..first + 50));
            client.send_command(&line.split(' ').collect::<Vec<_>>());
        }
        for client in &mut clients {
            assert_eq!(client.read(), Reply::Integer(0));
        }
        assert_eq!(number(&node, "long_commands"), CLIENTS as i64);
        // The manual's bound: 32 times `tier-max-value-size`, and 32 MB.
        let peak_bytes = number(&node, "used_memory_peak") as u64;
        assert!(peak_bytes <= MAXMEMORY + 34 * MB, "a peak of {peak_bytes} bytes");
    }
}

/// Regression: each kept its share of the read budget for a second, so this timed out.
#[test]
fn clients_that_wait_after_a_cold_read_do_not_delay_other_reads() {
    const CLIENTS: usize = 100;
    const STREAMS: u64 = 100;
    for workers in [1, 4] {
        let node = limited(workers).node();
        for_each_key(&mut node.connect(), 0..STREAMS, |number, key| {
            vec!["XADD".into(), key, "1-1".into(), "field".into(), value(number, 50_000)]
        });
        let read = format!(
            "XREAD BLOCK 0 STREAMS{}{}",
            key_names(0..STREAMS),
            " $".repeat(STREAMS as usize)
        );
        config_set(&node, "maxmemory", "1");
        wait_until_cold(&node, STREAMS as i64);
        config_set(&node, "maxmemory", "0");
        let mut clients: Vec<_> = (0..CLIENTS).map(|_| node.connect()).collect();
        // All commands must arrive while the values are cold.
        let stopped = Stopped::stop(&node);
        clients.iter_mut().for_each(|it| it.send_command(&read.split(' ').collect::<Vec<_>>()));
        drop(stopped);
        wait_for_info(&node, "blocked_clients", &CLIENTS.to_string());
    }
}

#[test]
fn only_the_values_that_a_command_uses_count_against_the_memory() {
    let node = limited(1).node();
    fill(&node, 600, 60_000);
    let mut client = node.connect();
    (0..600).for_each(|number| _ = client.run(&format!("RPUSH ids {number}")));
    let reads_before = number(&node, "tier_reads");
    for order in ["BY nosort", "BY missing:*", "ASC"] {
        let reply = client.run(&format!("SORT ids {order} LIMIT 0 1 GET key:*"));
        assert!(reply.members() == [Reply::bulk(value(0, 60_000))], "{order}: {reply:.60}");
    }
    assert!(number(&node, "tier_reads") - reads_before <= 6);
    let reply = client.run(&format!("MGET{}", " key:1".repeat(300)));
    assert_eq!(reply.members().len(), 300);
}

/// Regression: all keys were evicted for the buffers of concurrent reads.
#[test]
fn a_burst_of_commands_on_cold_values_evicts_nothing() {
    const CLIENTS: usize = 50;
    const KEYS_EACH: usize = 20;
    for workers in [1, 4] {
        let node = limited(workers).option("--maxmemory-policy", "allkeys-lru").node();
        fill(&node, (CLIENTS * KEYS_EACH) as u64, 60_000);
        let mut clients: Vec<_> = (0..CLIENTS).map(|_| node.connect()).collect();
        let mut burst = |verb: &str, last: &str| {
            for (client, first) in clients.iter_mut().zip((0..).step_by(KEYS_EACH)) {
                client.send_command(&["MULTI"]);
                for key in (first..first + KEYS_EACH).map(|number| format!("key:{number}")) {
                    client.send_command(&[verb, &key, "0", last]);
                }
                client.send_command(&["EXEC"]);
            }
            for client in &mut clients {
                (0..=KEYS_EACH).for_each(|_| assert!(!client.read().is_error()));
                assert!(client.read().members().iter().all(|reply| !reply.is_error()));
            }
        };
        burst("GETRANGE", "0");
        burst("SETRANGE", "x");
        assert_eq!(number(&node, "evicted_keys"), 0);
    }
}

/// Regression: nothing was left to demote, so all keys were evicted.
#[test]
fn memory_outside_the_keys_evicts_nothing() {
    let node = limited(4).option("--maxmemory-policy", "allkeys-lru").node();
    fill(&node, 1000, 4000);
    let mut queuing = node.connect();
    queuing.run("MULTI");
    let text = "x".repeat(MB as usize);
    (0..16).for_each(|_| assert!(!queuing.call(&["ECHO", &text]).is_error()));
    wait_until_cold(&node, 1000);
    fill(&node, 2000, 4000);
    assert_filled(&node, 2000, 4000);
}

/// Regression: the disk space of evicted keys counted as free memory, so the node grew to eight times
/// its limit.
#[test]
fn values_too_large_for_the_tier_stay_within_the_memory() {
    for workers in [1, 4] {
        let node = limited(workers).option("--maxmemory-policy", "allkeys-lru").node();
        fill(&node, 20_000, 1000);
        let mut client = node.connect();
        let large = "x".repeat(MB as usize);
        for number in 0..100 {
            assert_eq!(client.call(&["SET", &format!("large:{number}"), &large]), Reply::ok());
        }
        assert_within_memory(&node);
    }
}

/// Regression: keys were evicted for the segments that waited for the disk.
#[test]
fn the_limit_may_be_smaller_than_the_buffers() {
    let start = limited(1).option("--tier-max-value-size", "4mb").option("--maxmemory", "8mb");
    let node = start.option("--maxmemory-policy", "allkeys-lru").node();
    fill(&node, 1000, 40_000);
    assert_filled(&node, 1000, 40_000);
}

/// Regression: demoting a large value left spare memory, which the next read took.
#[test]
fn a_scan_of_large_values_displaces_next_to_nothing() {
    let node = limited(1).option("--tier-max-value-size", "1mb").node();
    let mut client = node.connect();
    let keys = (0..60).map(|number| format!("key:{number}"));
    keys.clone().for_each(|key| _ = client.run(&format!("SETRANGE {key} 900000 x")));
    // Values that were written later than the last one demoted would be worth keeping.
    keys.take(30).for_each(|key| assert_eq!(client.call(&["STRLEN", &key]).integer(), 900_001));
    assert!(number(&node, "tier_reads") > 10);
    assert!(number(&node, "tier_promotions") <= 2);
}

/// Regression: the scan loaded all cold documents, whatever the limit.
#[test]
fn an_index_of_cold_documents_stops_at_the_limit() {
    let node = limited(4).option("--maxmemory-policy", "allkeys-lru").node();
    let mut client = node.connect();
    for_each_key(&mut client, 0..10_000, |number, key| {
        vec![
            b"HSET".to_vec(),
            key,
            b"n".to_vec(),
            b"1".to_vec(),
            b"rest".to_vec(),
            value(number, 4000),
        ]
    });
    assert_eq!(client.run("FT.CREATE i SCHEMA n NUMERIC"), Reply::ok());
    let error = client.run("FT.SEARCH i * LIMIT 0 0 TIMEOUT 0").error().to_owned();
    assert!(error.starts_with("OOM the index is incomplete"), "{error}");
    assert!(number(&node, "mem_counted_for_evict") < (MAXMEMORY + MB) as i64);
    assert_eq!(client.run("DBSIZE"), Reply::Integer(10_000));
}

/// Regression: DEBUG POPULATE added all its keys before any value could move.
#[test]
fn populating_waits_for_the_tier() {
    let node = limited(4).node();
    assert_eq!(node.connect().run("DEBUG POPULATE 10000 key 10000"), Reply::ok());
    assert_eq!(node.connect().run("DBSIZE"), Reply::Integer(10_000));
    let peak_bytes = node.status_bytes("VmHWM") - node.status_bytes("RssFile");
    assert!(peak_bytes < MAXMEMORY + 48 * MB, "{peak_bytes} bytes");
}
