//! Long strings are received straight into the input buffer and sent by reference. Neither may show
//! in a reply or in the data.

use std::collections::HashMap;

use crate::common::client::frame;
use crate::common::replication::{
    Server, assert_same_data, config_set, digest, number, replica_of, wait_until_caught_up,
};
use crate::common::{Client, Node, Random, Reply, Start, eventually};

/// Lengths on both sides of each threshold, and one that takes several receives.
const LENGTHS: [usize; 9] = [9, 3000, 16_383, 16_384, 33_000, 65_535, 65_536, 140_000, 1_200_000];

type Command = Vec<Vec<u8>>;

struct Model {
    random: Random,
    noise: Vec<u8>,
    strings: HashMap<Vec<u8>, Vec<u8>>,
}

impl Model {
    fn new(seed: u64) -> Model {
        let mut random = Random::new(seed);
        let noise = random.bytes(LENGTHS[8] + 1000);
        Model { random, noise, strings: HashMap::new() }
    }

    fn key(&mut self) -> Vec<u8> {
        format!("key:{}", self.random.below(5)).into_bytes()
    }

    fn value(&mut self) -> Vec<u8> {
        self.noise[self.random.below(1000)..][..*self.random.pick(&LENGTHS)].to_vec()
    }

    fn get(&self, key: &[u8]) -> Reply {
        self.strings.get(key).map_or(Reply::NullBulk, Reply::bulk)
    }

    /// Draws one or more commands, applies them, and returns them with their replies.
    fn step(&mut self) -> (Vec<Command>, Vec<Reply>) {
        let (key, other, value) = (self.key(), self.key(), self.value());
        let command = |words: &[&[u8]]| words.iter().map(|word| word.to_vec()).collect::<Command>();
        let (get, old) = (command(&[b"GET", &key]), self.get(&key));
        let (command, reply) = match self.random.below(12) {
            0..=3 => {
                let options: &[&[u8]] =
                    self.random.pick::<&[&[u8]]>(&[&[], &[b"EX", b"9999"], &[b"GET"]]);
                self.strings.insert(key.clone(), value.clone());
                let reply = if options.len() == 1 { old } else { Reply::ok() };
                (command(&[&[b"SET", &key[..], &value], options].concat()), reply)
            }
            4 => {
                self.strings.extend([&key, &other].map(|key| (key.clone(), value.clone())));
                (command(&[b"MSET", &key, &value, &other, &value]), Reply::ok())
            }
            5 => {
                let string = self.strings.entry(key.clone()).or_default();
                string.resize(string.len().max(5), 0);
                string[2..5].copy_from_slice(b"new");
                (command(&[b"SETRANGE", &key, b"2", b"new"]), Reply::Integer(string.len() as i64))
            }
            6 => {
                let string = self.strings.entry(key.clone()).or_default();
                string.extend(b"end");
                (command(&[b"APPEND", &key, b"end"]), Reply::Integer(string.len() as i64))
            }
            7 => {
                self.strings.remove(&key);
                (command(&[b"GETDEL", &key]), old)
            }
            8 => {
                let values = vec![old, Reply::NullBulk, self.get(&other)];
                (command(&[b"MGET", &key, b"none", &other]), Reply::Array(values))
            }
            9 => {
                let skip = command(&[b"CLIENT", b"REPLY", b"SKIP"]);
                return (vec![skip, command(&[b"GET", &other]), get], vec![old]);
            }
            10 => {
                let replies =
                    vec![Reply::ok(), Reply::Simple("QUEUED".into()), Reply::Array(vec![old])];
                return (vec![command(&[b"MULTI"]), get, command(&[b"EXEC"])], replies);
            }
            _ => (get, old),
        };
        (vec![command], vec![reply])
    }

    /// Sends pipelines of random commands, and compares each reply with the model's.
    fn check(&mut self, client: &mut Client, pipelines: usize) {
        for pipeline in 0..pipelines {
            let steps: Vec<_> = (0..=self.random.below(4)).map(|_| self.step()).collect();
            let commands = steps.iter().flat_map(|(commands, _)| commands);
            client.send(&commands.map(|command| frame(command)).collect::<Vec<_>>().concat());
            for (at, expected) in steps.iter().flat_map(|(_, replies)| replies).enumerate() {
                assert!(client.read() == *expected, "reply {at} of pipeline {pipeline}");
            }
        }
    }
}

#[test]
fn long_values_match_a_model() {
    for workers in [1, 4] {
        let node = Node::ringfort(workers);
        Model::new(workers as u64).check(&mut node.connect(), 300);
    }
}

#[test]
fn long_values_reach_replicas_snapshots_and_the_aof() {
    let start = Server::Ours(4).start().option("--appendonly", "yes");
    let mut node = start.option("--appendfsync", "always").node();
    let replica = replica_of(&node, Server::Ours(1));
    let (mut model, mut client) = (Model::new(7), node.connect());
    for _ in 0..5 {
        eventually("a snapshot starts", || (!client.run("BGSAVE").is_error()).then_some(()));
        model.check(&mut client, 20);
    }
    wait_until_caught_up(&node, &replica);
    assert_same_data(&[&node, &replica]);
    let before = digest(&node);
    node.signal(libc::SIGKILL);
    node.wait();
    node.start_again();
    assert_eq!(digest(&node), before);
}

/// A reply that waits for a slow client refers to the stored value, which another client changes.
#[test]
fn a_waiting_reply_keeps_the_value_that_it_read() {
    let node = Node::ringfort(4);
    let (mut writer, mut reader) = (node.connect(), node.connect());
    let value = Random::new(1).bytes(1 << 20).repeat(32);
    for (round, change) in
        ["SETRANGE key 33000000 new", "APPEND key new", "DEL key", "FLUSHALL"].iter().enumerate()
    {
        assert_eq!(writer.call(&[b"SET", b"key", &value[..]]), Reply::ok());
        let used_before = number(&node, "used_memory");
        reader.send_command(&["GET", "key"]);
        eventually("the GET has run", || {
            (number(&node, "keyspace_hits") > round as i64).then_some(())
        });
        assert!(number(&node, "used_memory") < used_before + (8 << 20), "the value was copied");
        assert!(!writer.run(change).is_error());
        assert!(reader.read() == Reply::bulk(&value), "{change}");
    }
}

#[test]
fn referenced_values_count_against_the_output_limit() {
    let node = Node::ringfort(2);
    let mut client = node.connect();
    client.call(&["SET", "key", &"x".repeat(400_000)]);
    config_set(&node, "client-output-buffer-limit", "normal 1mb 0 0");
    assert_eq!(client.run("MGET key key").members().len(), 2);
    client.send_command(&["MGET", "key", "key", "key", "key"]);
    assert_eq!(client.read_to_close(), b"");
    assert_eq!(node.info("client_output_buffer_limit_disconnections"), "1");
}

#[test]
fn a_cache_of_long_values_stays_at_its_limit() {
    const LIMIT: i64 = 32 << 20;
    let start = Start::ringfort(4).option("--maxmemory", &LIMIT.to_string());
    let node = start.option("--maxmemory-policy", "allkeys-lru").node();
    let (mut client, value) = (node.connect(), Random::new(2).bytes(200_000));
    for number in 0..600 {
        let key = number.to_string();
        assert_eq!(client.call(&[b"SET", key.as_bytes(), &value]), Reply::ok());
    }
    let keys = client.run("DBSIZE").integer();
    assert!((LIMIT * 3 / 4..LIMIT).contains(&(keys * 200_000)), "{keys} keys");
    client.run("FLUSHALL SYNC");
    eventually("the values are freed", || (number(&node, "used_memory") < LIMIT / 4).then_some(()));
}

#[test]
fn a_truncated_long_value_is_not_stored() {
    let node = Node::ringfort(1);
    let mut client = node.connect();
    let command = frame(&["SET", "key", &"x".repeat(500_000)]);
    client.send(&command);
    assert_eq!(client.read(), Reply::ok());
    client.send(&frame(&["SET", "key", &"y".repeat(500_000)])[..command.len() - 1]);
    client.shutdown_write();
    assert_eq!(client.read_to_close(), b"");
    assert_eq!(node.connect().run("GETRANGE key 0 2"), Reply::bulk("xxx"));
}
