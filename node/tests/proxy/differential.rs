//! Random commands through a proxy for several backends, and to one Redis. Each reply is equal, or
//! is a refusal that the manual documents.

use std::mem::discriminant;
use std::sync::LazyLock;

use crate::common::cluster::{OURS, begin_move, cluster, fail_over_to, outcome};
use crate::common::differential::{CONNECTIONS, Generator, SequenceStep, execute, same};
use crate::common::newer_commands::sequence;
use crate::common::proxy::{Groups, proxy_for_cluster, proxy_for_servers};
use crate::common::replication::{Server, wait_until_caught_up};
use crate::common::words::{Word, command};
use crate::common::{
    Client, Node, Random, Reply, Start, bit_commands, geo_commands, hash_commands, key_commands,
    list_commands, scaled, set_commands, sorted_set_commands, stream_commands, string_commands,
};

static MANUAL: LazyLock<String> = LazyLock::new(|| {
    std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/proxy.md")).unwrap()
});

const GENERATORS: [Generator; 10] = [
    string_commands::strings,
    bit_commands::bits,
    list_commands::lists,
    hash_commands::hashes,
    set_commands::sets,
    sorted_set_commands::sorted_sets,
    stream_commands::streams,
    geo_commands::places,
    key_commands::keys,
    key_commands::transactions,
];

/// Commands on several keys, whose replies do not depend on where the keys are.
const SEVERAL_KEYS: &[&str] = &[
    "MSET a|b|c 1|abc d|e 2|abd",
    "MGET a b|c d|e|l1",
    "DEL|EXISTS|UNLINK a|s1|l1|z1 e|s2|z2|h1",
    "LCS a|b d|e |LEN",
    "SADD s1|s2|s3 1|2|3 x|y|4",
    "SINTER|SUNION|SDIFF s1|s2 s3|s2 |s1|a",
    "SINTERCARD 2 s1|s2 s3 |LIMIT_1",
    "ZADD z1|z2|z3 1|2.5 x|y|w",
    "ZUNION|ZINTER 2 z1|s1 z2|z3 |WEIGHTS_2_3 |AGGREGATE_MAX |WITHSCORES",
    "ZDIFF|ZINTERCARD 2 z1|z2 z3",
    "PFADD h1|h2|h3 x|y|w|v",
    "PFCOUNT h1 h2|h3|a",
    "RPUSH l1|l2|l3 x|y #-*",
    "BLPOP|BRPOP l1|l2 l3|l2|a 0.001|0.001|-1",
    "LMPOP|BLMPOP_0.001 2 l1|l2 l3 LEFT|RIGHT|UP |COUNT_2",
    "BZPOPMIN|BZPOPMAX z1|z2 z3 0.001",
    "ZMPOP|BZMPOP_0.001 2 z1|z2 z3 MIN|MAX |COUNT_2",
    "XADD x1|x2|x3 #-* f v",
    "XREAD |COUNT_2 |||BLOCK_1 STREAMS x1|x2 x3|a #|$ #|$",
    "RENAME|SMOVE_s1|RPOPLPUSH l1|s2 l2|s3",
    "EVAL return(redis.call('INCR',KEYS[1])+#KEYS) 1_n|2_n_m|2_{n}1_{n}2",
];

/// A script's PUBLISH counts the proxy's workers, so its result is not compared.
const MESSAGES: &[&str] = &[
    "PUBLISH c1|c2|other #",
    "EVAL redis.call('PUBLISH',ARGV[1],1) 1 a|b|c|d c1|c2",
    "PUBSUB NUMSUB c2 c1 c2",
];

/// A proxy and the reference server, with corresponding connections.
struct Pair<'n> {
    proxy: &'n Node,
    redis: Node,
    is_cluster: bool,
    clients: Vec<[Client; 2]>,
    compared: usize,
}

impl<'n> Pair<'n> {
    fn new(proxy: &'n Node, is_cluster: bool) -> Pair<'n> {
        Pair { proxy, redis: Start::redis().node(), is_cluster, clients: Vec::new(), compared: 0 }
    }

    fn connect(&self, protocol: &str) -> [Client; 2] {
        let mut clients = [self.proxy, &self.redis].map(Node::connect);
        clients.iter_mut().for_each(|it| assert!(!it.call(&["HELLO", protocol]).is_error()));
        clients
    }

    fn reset(&mut self, protocol: &str) {
        self.clients = (0..CONNECTIONS).map(|_| self.connect(protocol)).collect();
        self.clients[0].iter_mut().for_each(|it| assert_eq!(it.run("FLUSHALL"), Reply::ok()));
    }

    fn check(&mut self, SequenceStep { connection, words }: &SequenceStep, label: &str) {
        let is = |at: usize, word: &str| words[at].eq_ignore_ascii_case(word.as_bytes());
        let names_database =
            is(0, "move") || is(0, "swapdb") || (0..words.len()).any(|at| is(at, "db"));
        // Encodings cannot be configured through a proxy, and a cluster has one database.
        if is(0, "config") || is(0, "debug") || self.is_cluster && names_database {
            return;
        }
        let [proxy, redis] = &mut self.clients[*connection];
        let got = execute(proxy, words).unwrap();
        if is_refusal(&got) {
            // An unknown command fails an open transaction, as the refusal has.
            redis.run(if is(0, "exec") { "DISCARD" } else { "REFUSED" });
            return;
        }
        assert_same(words, &execute(redis, words).unwrap(), &got, label);
        self.compared += 1;
    }

    fn check_data(&mut self, backends: &[Node]) {
        let [mut proxy, mut redis] = self.connect("2");
        let (keys, words) = (redis.run("KEYS *"), command(&["KEYS"]));
        assert_same(&words, &keys, &proxy.run("KEYS *"), "at the end");
        let mut backends: Vec<_> = backends.iter().map(Node::connect).collect();
        for key in keys.members() {
            let Reply::Bulk(name) = key else { panic!("{key}") };
            let words = [&b"DEBUG"[..], b"DIGEST-VALUE", name];
            let digest = redis.call(&words);
            assert!(backends.iter_mut().any(|it| it.call(&words) == digest), "{key} differs");
        }
    }

    fn check_generators(&mut self, backends: &[Node]) {
        for (seed, protocol) in
            (1..=scaled(2) as u64).flat_map(|it| [(2 * it, "2"), (2 * it + 1, "3")])
        {
            for (number, generator) in GENERATORS.into_iter().enumerate() {
                self.reset(protocol);
                let (steps, before) = (generator(&mut Random::new(seed), 500), self.compared);
                steps
                    .iter()
                    .for_each(|it| self.check(it, &format!("generator {number}, seed {seed}")));
                assert!(self.compared > before + 150, "most of generator {number} was refused");
                self.check_data(backends);
            }
            self.check_with_subscribers(seed, protocol);
        }
    }

    fn check_with_subscribers(&mut self, seed: u64, protocol: &str) {
        self.reset(protocol);
        let mut subscribers = self.connect(protocol);
        // The last pattern leaves out DEL's events, and the sentinel's hello messages.
        for client in &mut subscribers {
            assert_eq!(client.run("CONFIG SET notify-keyspace-events Eg$lszt"), Reply::ok());
            for line in [
                "SUBSCRIBE c1",
                "SUBSCRIBE __keyevent@0__:del",
                "PSUBSCRIBE c*",
                "PSUBSCRIBE *[^lo]",
            ] {
                assert!(!client.run(line).is_error());
            }
        }
        let [ours, theirs] = &mut subscribers;
        for step in
            sequence(&mut Random::new(seed), 500, &[], &[SEVERAL_KEYS, MESSAGES, MESSAGES].concat())
        {
            self.check(&step, &format!("with subscribers, seed {seed}"));
            theirs.send_command(&["PING", "end"]);
            let messages = std::iter::repeat_with(|| theirs.read());
            let mut expected: Vec<_> =
                messages.take_while(|it| !it.to_string().contains("\"end\"")).collect();
            let mut got: Vec<_> = expected.iter().map(|_| ours.read()).collect();
            [&mut expected, &mut got].into_iter().for_each(|messages| messages.sort());
            assert_eq!(got, expected, "after {}", step.words[0].escape_ascii());
        }
        assert_eq!(ours.run("PING"), theirs.run("PING"));
        for client in &mut subscribers {
            assert!(!client.run("RESET").is_error());
        }
    }

    /// Compares commands until `is_over`, and then some more.
    fn check_until(&mut self, seed: u64, mut is_over: impl FnMut() -> bool) {
        self.reset(if seed.is_multiple_of(2) { "2" } else { "3" });
        let mut has_ended = false;
        for steps in sequence(&mut Random::new(seed), 100_000, &[], SEVERAL_KEYS).chunks(100) {
            steps.iter().for_each(|it| self.check(it, &format!("during changes, seed {seed}")));
            if std::mem::replace(&mut has_ended, is_over()) {
                return;
            }
        }
        panic!("the change has not ended");
    }

    /// Sends each command of the table with the fewest arguments. A Ringfort node is the reference
    /// for those without keys, and those that this Redis lacks.
    fn check_table(&mut self) {
        const SKIPPED: &[&str] = &[
            "shutdown",
            "quit",
            "monitor",
            "multi",
            "watch",
            "select",
            "move",
            "swapdb",
            "copy",
            "hello",
            "subscribe",
            "psubscribe",
            "ssubscribe",
            "client|reply",
            "client|tracking",
            "wait",
            "pfselftest",
        ];
        let (newer, mut differences) = (Node::ringfort(1), Vec::new());
        self.reset("2");
        for name in newer.connect().run("COMMAND LIST").texts() {
            let info = newer.connect().call(&["COMMAND", "INFO", &name]).members()[0].clone();
            let [_, arity, flags, _, _, _, _, _, keys, _] = info.members() else {
                panic!("{info}")
            };
            if SKIPPED.contains(&&*name) || flags.to_string().contains("blocking") {
                continue;
            }
            let mut words: Vec<&str> = name.split('|').collect();
            words.resize(arity.integer().unsigned_abs() as usize, "1");
            // They would reply with each server's own time.
            if ["ts.incrby", "ts.decrby"].contains(&&*name) {
                words.extend(["TIMESTAMP", "1"]);
            }
            let got = self.clients[0][0].call(&words);
            let is_refused =
                got.is_error() && got.error().contains("not available through a proxy");
            let is_whole = arity.integer() != -2
                || name.contains('|')
                || !got.to_string().contains("subcommand");
            assert_eq!(is_refused, is_listed_as_refused(&name) && is_whole, "{name}: {got}");
            // The second is the reply of Redis outside a cluster.
            if is_refused || got.to_string().ends_with("has cluster support disabled") {
                continue;
            }
            // Indexes need Ringfort on all backends.
            if !self.is_cluster && got.to_string().contains("unknown command '_FT.CATALOG'") {
                continue;
            }
            let is_known =
                !self.clients[0][1].call(&["COMMAND", "INFO", &name]).members()[0].is_nothing();
            // Only the cluster's backends are Ringfort nodes.
            let asks_redis = !keys.members().is_empty() && (is_known || !self.is_cluster);
            let mut reference = if asks_redis { &self.redis } else { &newer }.connect();
            let expected = reference.call(&words);
            // A reply without keys describes the server.
            let is_same = discriminant(&got) == discriminant(&expected)
                && (keys.members().is_empty() || same(&command(&words), &expected, &got));
            differences.extend((!is_same).then(|| format!("{name}: {got} instead of {expected}")));
            [&mut self.clients[0][0], &mut reference]
                .into_iter()
                .for_each(|it| drop(it.run("DEL 1")));
        }
        assert!(differences.is_empty(), "{differences:#?}");
    }
}

fn is_listed_as_refused(name: &str) -> bool {
    // The manual leaves out the internal commands. Only this one names keys to route by.
    if name.starts_with('_') {
        return name != "_ts.links";
    }
    let row = MANUAL.lines().find(|line| line.starts_with("| Refused |")).unwrap().to_lowercase();
    let (container, subcommand) = name.split_once('|').unwrap_or((name, ""));
    let mut words =
        row.split([' ', ',']).filter(|word| !word.is_empty()).skip_while(|word| *word != container);
    match (words.next(), words.next()) {
        (Some(_), Some(next)) if next.starts_with('(') => {
            let list =
                row.split_once(&format!("{container} (")).unwrap().1.split_once(')').unwrap().0;
            list.split(", ").any(|it| it == subcommand)
        }
        (found, _) => found.is_some() && subcommand != "help",
    }
}

/// Returns whether `reply` contains the text of an error from the manual's table of refusals.
fn is_refusal(reply: &Reply) -> bool {
    let rest = MANUAL.split_once("| Error | Cause |").unwrap().1;
    let table = rest.split_once("\n\n").map_or(rest, |(table, _)| table);
    let mut texts = table.lines().filter_map(|row| row.strip_prefix("| `")?.split_once('`'));
    reply.is_error() && texts.any(|(text, _)| reply.error().contains(text))
}

/// Replaces sets and maps with arrays, whose order and times `same` knows how to compare.
fn flat(reply: &Reply) -> Reply {
    match reply {
        Reply::Array(members) | Reply::Set(members) => {
            Reply::Array(members.iter().map(flat).collect())
        }
        Reply::Map(pairs) => {
            Reply::Array(pairs.iter().flat_map(|(name, value)| [flat(name), flat(value)]).collect())
        }
        other => other.clone(),
    }
}

#[track_caller]
fn assert_same(words: &[Word], expected: &Reply, got: &Reply, label: &str) {
    assert!(
        discriminant(expected) == discriminant(got) && same(words, &flat(expected), &flat(got)),
        "{label}: {}\nexpected {expected}\n     got {got}",
        crate::common::client::show(words)
    );
}

#[test]
fn a_ring_matches_one_redis() {
    let nodes = [0; 3].map(|_| Start::redis().node());
    let proxy = proxy_for_servers(&nodes.each_ref(), &["ring {}", "timeout 60000"]);
    let mut pair = Pair::new(&proxy, false);
    pair.check_generators(&nodes);
    pair.check_table();
}

#[test]
fn groups_match_one_redis_during_moves_and_after_a_failover() {
    let groups = Groups::start(Server::Redis);
    let proxy = groups.proxy();
    let mut pair = Pair::new(&proxy, false);
    pair.check_generators(&groups.nodes);
    pair.check_table();
    for (seed, (slots, group)) in (1..).zip([("0 1023", 1), ("300 800", 0)]) {
        let mut order = Some(format!("PROXY MOVE {slots} {group}"));
        let goal = format!("slots {}: at group {group}\n", slots.replace(' ', "-"));
        pair.check_until(seed, || {
            order
                .take()
                .into_iter()
                .for_each(|it| assert_eq!(proxy.connect().run(&it), Reply::ok()));
            proxy.connect().run("PROXY SLOTS").text().contains(&goal)
        });
        pair.check_data(&groups.nodes);
    }
    let mut is_pending = true;
    pair.check_until(3, || {
        if std::mem::take(&mut is_pending) {
            groups.fail_over(&proxy);
        }
        true
    });
    pair.check_with_subscribers(1, "2");
}

#[test]
fn a_cluster_matches_one_redis_during_migrations_and_failovers() {
    let nodes = cluster(&[OURS; 3], &[(OURS, 0)]);
    let proxy = proxy_for_cluster(&nodes, &["timeout 60000"]);
    let mut pair = Pair::new(&proxy, true);
    pair.check_generators(&nodes[..3]);
    pair.check_table();
    for (seed, (from, to, first, last)) in (3..).zip([(1, 2, 6000, 10000), (2, 0, 11000, 16000)]) {
        let mut has_begun = false;
        pair.check_until(seed, || match std::mem::replace(&mut has_begun, true) {
            false => {
                begin_move(&nodes[from], &nodes[to], first, last);
                false
            }
            true => outcome(&nodes[from]).0 == "success",
        });
        pair.check_data(&nodes[..3]);
    }
    wait_until_caught_up(&nodes[0], &nodes[3]);
    let mut order = Some("CLUSTER FAILOVER");
    pair.check_until(2, || {
        order.take().into_iter().for_each(|it| assert_eq!(nodes[3].connect().run(it), Reply::ok()));
        true
    });
    fail_over_to(&nodes[3]);
    pair.check_until(5, || true);
}
