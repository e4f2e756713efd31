//! Runs every documented command on a full node, with large values and large arguments.

use std::thread;

use crate::common::append_only::run_all;
use crate::common::client::words;
use crate::common::documented_commands::{Known, SHORT_TEXTS, Values, known_commands};
use crate::common::ledger::account;
use crate::common::replication::{info_number_with, number};
use crate::common::{Client, Node, Random, Reply, Start, eventually};

const MB: u64 = 1 << 20;
const MAXMEMORY: u64 = 16 * MB;
/// The buffers that the manual always allows a snapshot. Its formula does not include them.
const SNAPSHOT_BYTES: u64 = 8 * MB;

/// A key of each type, with the command that adds an element `$` to it.
const LARGE_VALUES: [(&str, &str); 13] = [
    ("string", "APPEND string $"),
    ("list", "RPUSH list $"),
    ("hash", "HSET hash $ 1"),
    ("set", "SADD set $"),
    ("zset", "ZADD zset 1 $"),
    ("stream", "XADD stream * field $"),
    ("json", r#"JSON.ARRAPPEND json . ["$"]"#),
    ("bloom", "BF.ADD bloom $"),
    ("cuckoo", "CF.ADD cuckoo $"),
    ("sketch", "CMS.INCRBY sketch $ 1"),
    ("top", "TOPK.ADD top $"),
    ("series", "TS.ADD series * 1 ON_DUPLICATE sum LABELS name $"),
    ("suggestions", "FT.SUGADD suggestions $ 1"),
];

/// A node that evicts only its filler, so that the large values remain.
struct FullNode {
    node: Node,
    client: Client,
    /// The DUMP payload of each large value.
    payloads: Vec<Vec<u8>>,
    resident_bytes_max: u64,
    /// The most that the clients have received at once since the last check.
    reply_bytes: u64,
    /// The largest value that a write has left since the last check.
    result_bytes: u64,
    /// The number of changes after the last restore.
    changes: i64,
}

impl FullNode {
    fn start(workers: usize, has_tier: bool) -> FullNode {
        let mut start = Start::ringfort(workers)
            .option("--maxmemory", &MAXMEMORY.to_string())
            .option("--maxmemory-policy", "volatile-lru")
            .option("--maxmemory-eviction-tenacity", "100")
            .option("--hz", "100");
        // The manual's formula, with the limits of the accounts `commands` and `tier_buffers`.
        let mut resident_bytes_max =
            MAXMEMORY * 11 / 10 + 16 * MB + workers as u64 * 400 * 1024 + MAXMEMORY / 8;
        if has_tier {
            start = start
                .option("--tier-dir", env!("CARGO_TARGET_TMPDIR"))
                .option("--tier-size", "256mb");
            resident_bytes_max += 32 * MB;
        }
        let node = start.node();
        let mut client = node.connect();
        run_all(
            &mut client,
            &[
                "JSON.SET json . []",
                "CMS.INITBYDIM sketch 20000 4",
                "TOPK.RESERVE top 100 10000 4 0.9",
            ],
        );
        let mut payloads = Vec::new();
        for (key, line) in LARGE_VALUES {
            let add = |number| words(&line.replace('$', &format!("{number:0>180}")));
            let replies = client.pipeline(&(0..1500).map(add).collect::<Vec<_>>());
            assert_eq!(replies.iter().find(|reply| reply.is_error()), None);
            let Reply::Bulk(payload) = client.call(&["DUMP", key]) else {
                panic!("{key} is missing")
            };
            payloads.push(payload);
        }
        FullNode {
            node,
            client,
            payloads,
            resident_bytes_max,
            reply_bytes: 0,
            result_bytes: 0,
            changes: 0,
        }
    }

    /// Writes until keys are evicted. The names are long, so that they also fill a node with a tier.
    fn fill(&mut self) {
        let evicted_before = number(&self.node, "evicted_keys");
        let mut numbers = 0..;
        while number(&self.node, "evicted_keys") == evicted_before {
            let write = |number: u64| words(&format!("SETEX {number:0>4000} 10000 {number:0>500}"));
            let replies =
                self.client.pipeline(&numbers.by_ref().take(20).map(write).collect::<Vec<_>>());
            assert_eq!(replies.iter().find(|reply| reply.is_error()), None);
        }
    }

    fn restore(&mut self, index: usize) {
        let key = LARGE_VALUES[index].0.as_bytes();
        self.client.call(&[b"DEL", key]);
        let reply = self.client.call(&[b"RESTORE", key, b"0", &self.payloads[index]]);
        assert!(!reply.is_error(), "{reply}");
        self.changes = self.count_changes();
    }

    /// Has each of `clients` run `command` on `key` at the same time, and returns the replies.
    fn run(
        &mut self,
        clients: &mut [Client],
        command: &Known,
        key: &str,
        random: &mut Random,
    ) -> Vec<Reply> {
        // JSON.GET repeats its formatting options for each element, up to a reply of `maxmemory`.
        let long_text = "1".repeat(if command.name() == "json.get" { 200 } else { 200_000 });
        let texts = [SHORT_TEXTS, &[&long_text, &long_text]].concat();
        let values =
            Values { keys: &[key], integers: &["0", "-1", "100000", "100000000"], texts: &texts };
        let replies: Vec<Reply> = thread::scope(|scope| {
            let start = |client| {
                let line = command.generate(random, values);
                scope.spawn(move || Client::call(client, &line))
            };
            let calls: Vec<_> = clients.iter_mut().map(start).collect();
            calls.into_iter().map(|call| call.join().unwrap()).collect()
        });
        self.reply_bytes = self.reply_bytes.max(replies.iter().map(text_bytes).sum());
        replies
    }

    /// Runs `command` on each large value by one client, and then by four, unless its type is wrong.
    /// Restores the values that it `may_change`. Returns how many calls have succeeded.
    fn run_on_all(&mut self, command: &Known, may_change: bool, random: &mut Random) -> usize {
        let mut succeeded = 0;
        let is_wrong_type =
            |reply: &Reply| reply.is_error() && reply.error().starts_with("WRONGTYPE");
        // The command may change the sessions.
        let mut clients = [(); 4].map(|()| self.node.connect());
        for (index, (key, _)) in LARGE_VALUES.iter().enumerate() {
            for count in [1, 4] {
                let replies = self.run(&mut clients[..count], command, key, random);
                if replies.iter().all(is_wrong_type) {
                    break;
                }
                let successes = replies.iter().filter(|reply| !reply.is_error()).count();
                succeeded += successes;
                if may_change && successes > 0 && self.has_changed() {
                    // A write's result is in `commands` until keys have been evicted for it.
                    if let Reply::Integer(bytes) = self.client.call(&["MEMORY", "USAGE", key]) {
                        self.result_bytes = self.result_bytes.max(bytes as u64);
                    }
                    self.restore(index);
                }
            }
        }
        self.check_resident_size(command);
        succeeded
    }

    /// Whether any key has changed since the last restore.
    fn has_changed(&mut self) -> bool {
        self.count_changes() != self.changes
    }

    fn count_changes(&mut self) -> i64 {
        info_number_with(&mut self.client, "rdb_changes_since_last_save")
    }

    /// Waits for an AOF rewrite, whose memory would otherwise be attributed to the next commands.
    fn wait_for_rewrite(&mut self) {
        eventually("the rewrite has ended", || {
            let is_scheduled = info_number_with(&mut self.client, "aof_rewrite_scheduled") > 0;
            let is_running = info_number_with(&mut self.client, "aof_rewrite_in_progress") > 0;
            (!is_scheduled && !is_running).then_some(())
        });
    }

    fn check_resident_size(&mut self, command: &Known) {
        let mut snapshot_bytes = 0;
        if command.name() == "bgrewriteaof" {
            self.wait_for_rewrite();
            snapshot_bytes = SNAPSHOT_BYTES;
        }
        // The program's code is large in a debug build.
        let peak_bytes =
            self.node.status_bytes("VmHWM").saturating_sub(self.node.status_bytes("RssFile"));
        let reply_bytes = std::mem::take(&mut self.reply_bytes);
        let result_bytes = std::mem::take(&mut self.result_bytes);
        let extra_bytes = 2 * reply_bytes + result_bytes + snapshot_bytes;
        assert!(
            peak_bytes <= self.resident_bytes_max + extra_bytes,
            "{peak_bytes} bytes after {}",
            command.name()
        );
        if extra_bytes > 2 * MB {
            run_all(&mut self.client, &["MEMORY PURGE"]);
            std::fs::write(format!("/proc/{}/clear_refs", self.node.pid()), "5")
                .expect("the peak is reset");
        }
    }

    fn flags(&mut self, command: &Known) -> Vec<String> {
        self.client.call(&["COMMAND", "INFO", &command.name()]).members()[0].members()[2].texts()
    }

    fn check_reads(&mut self, commands: &[Known], random: &mut Random) {
        self.fill();
        let mut succeeded = 0;
        // With a tier, the evictions for the last writes wait until a pass of demotion has ended.
        let evicted = eventually("the evictions for the writes have ended", || {
            let before = number(&self.node, "evicted_keys");
            self.run_on_all(&commands[0], false, &mut Random::new(1));
            (number(&self.node, "evicted_keys") == before).then_some(before)
        });
        for command in commands {
            succeeded += self.run_on_all(command, false, random);
            assert_eq!(number(&self.node, "evicted_keys"), evicted, "{}", command.name());
        }
        assert!(succeeded > 750, "{succeeded} reads have succeeded");
    }

    fn check_others(&mut self, commands: &[Known], random: &mut Random) {
        let mut succeeded = 0;
        for command in commands {
            succeeded += self.run_on_all(command, true, random);
            // The command has flushed the keys, or evicted the filler.
            if self.client.run("DBSIZE").integer() < 500 {
                (0..LARGE_VALUES.len()).for_each(|index| self.restore(index));
                self.fill();
            }
        }
        assert!(succeeded > 750, "{succeeded} commands have succeeded");
    }
}

fn text_bytes(reply: &Reply) -> u64 {
    match reply {
        Reply::Bulk(bytes) => bytes.len() as u64,
        Reply::Array(members) => members.iter().map(text_bytes).sum(),
        _ => 0,
    }
}

fn check(workers: usize, has_tier: bool) {
    let mut full = FullNode::start(workers, has_tier);
    let random = &mut Random::new(workers as u64);
    let commands = known_commands(&mut full.client).into_iter();
    let (reads, others): (Vec<_>, Vec<_>) =
        commands.partition(|command| full.flags(command).iter().any(|flag| flag == "readonly"));
    full.check_reads(&reads, random);
    full.check_others(&others, random);
    eventually("no memory is reserved", || {
        (account(&mut full.client, "commands") == 0).then_some(())
    });
}

#[test]
fn on_one_worker() {
    check(1, false);
}

#[test]
fn on_four_workers() {
    check(4, false);
}

#[test]
fn on_one_worker_with_a_tier() {
    check(1, true);
}

#[test]
fn on_four_workers_with_a_tier() {
    check(4, true);
}
