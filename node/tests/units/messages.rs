//! The messages of a transaction or script leave at its commit, together and in order.

use std::collections::HashMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;

use crate::common::append_only::run_all;
use crate::common::client::words;
use crate::common::cluster::{OURS, cluster};
use crate::common::long_running::HeldScript;
use crate::common::replication::{Server, config_set, number, replica_of, wait_until_caught_up};
use crate::common::{Client, Node, Random, Reply, Start, eventually, scaled};

/// Increments a counter, and publishes the unit's name twice. Returns the counter and the sum of the
/// receivers. `extra` chooses what else it does in between.
const UNIT: &str = "local function unit(counter, name, extra)
        local count = redis.call('INCR', counter)
        local receivers = redis.call('PUBLISH', 'first', name)
        if extra == 'slow' then for _ = 1, 3e5 do end end
        if extra == 'restart' then redis.call('DBSIZE') end
        return {count, receivers + redis.call('PUBLISH', 'second', name)}
    end";

/// The function `counted` writes to a table, and also returns its number of calls.
fn libraries() -> [String; 2] {
    let reading = format!(
        "#!lua name=reading\n{UNIT} local helpers = {{unit = unit}}
        redis.register_function('helped', function(keys, args)
            return helpers.unit(keys[1], unpack(args)) end)"
    );
    let writing = format!(
        "#!lua name=writing\n{UNIT} local state = {{calls = 0}}
        redis.register_function('counted', function(keys, args)
            state.calls = state.calls + 1
            local result = unit(keys[1], unpack(args))
            return {{result[1], result[2], state.calls}} end)"
    );
    [reading, writing]
}

/// What one unit has replied.
struct Outcome {
    counter: String,
    count: i64,
    receivers: i64,
    calls: Option<i64>,
}

fn run_random_unit(client: &mut Client, random: &mut Random, name: &str) -> Outcome {
    let counter = format!("counter{}", random.below(3));
    let extra = *random.pick(&["none", "none", "none", "none", "slow", "restart"]);
    let script = |key| format!("EVAL \"{UNIT} return unit({key}, ARGV[1], ARGV[2])\"");
    let line = match random.below(5) {
        0 => format!("{} 1 {counter} {name} {extra}", script("KEYS[1]")),
        1 => format!("{} 0 {name} {extra} {counter}", script("ARGV[3]")),
        2 => format!("FCALL helped 1 {counter} {name} {extra}"),
        3 => format!("FCALL counted 1 {counter} {name} {extra}"),
        _ => {
            let lines = [
                "MULTI".to_owned(),
                format!("INCR {counter}"),
                format!("PUBLISH first {name}"),
                format!("PUBLISH second {name}"),
                "EXEC".to_owned(),
            ];
            let reply = client.pipeline(&lines.map(|line| words(&line))).pop().unwrap();
            let [count, first, second] = reply.members() else { panic!("{reply}") };
            let receivers = first.integer() + second.integer();
            return Outcome { counter, count: count.integer(), receivers, calls: None };
        }
    };
    let reply = match random.one_in(4) {
        true => client.pipeline(&["MULTI", &line, "EXEC"].map(words))[2].members()[0].clone(),
        false => client.run(&line),
    };
    let numbers: Vec<i64> = reply.members().iter().map(Reply::integer).collect();
    Outcome { counter, count: numbers[0], receivers: numbers[1], calls: numbers.get(2).copied() }
}

fn subscribe(node: &Node) -> Client {
    let mut subscriber = node.connect();
    subscriber.run("PSUBSCRIBE *");
    subscriber
}

/// Reads the channels and texts of `count` messages.
fn read_messages(subscriber: &mut Client, count: usize) -> Vec<[String; 2]> {
    let read = |_| subscriber.read().texts()[2..].to_vec().try_into().unwrap();
    (0..count).map(read).collect()
}

/// Keeps subscribing and unsubscribing until `is_done`. Returns the number of messages received.
fn churn(node: &Node, commands: [&str; 2], is_done: &AtomicBool) -> i64 {
    let mut client = node.connect();
    let mut received = 0;
    while !is_done.load(Relaxed) {
        assert!(client.run(commands[0]).members()[0].text().ends_with("subscribe"));
        client.send_command(&words(commands[1]));
        while client.read().members()[0].text().ends_with("message") {
            received += 1;
        }
        assert_eq!(client.run("PING").text(), "PONG", "a message follows the confirmation");
    }
    received
}

#[test]
fn concurrent_units_are_published_whole_and_in_one_order() {
    const PUBLISHERS: u64 = 6;
    let units = scaled(400);
    for workers in [1, 4] {
        let node = Start::ringfort(workers).option("--notify-keyspace-events", "K$").node();
        let replica = replica_of(&node, Server::Ours(workers));
        for library in libraries() {
            node.connect().call(&["FUNCTION", "LOAD", &library]).text();
        }
        wait_until_caught_up(&node, &replica);
        let mut subscribers = [(); 3].map(|()| subscribe(&node));
        let mut remote = subscribe(&replica);
        let is_done = AtomicBool::new(false);
        let (outcomes, churned) = thread::scope(|scope| {
            let node = &node;
            let is_done = &is_done;
            let churners = [["SUBSCRIBE first", "UNSUBSCRIBE"], ["PSUBSCRIBE s*", "PUNSUBSCRIBE"]]
                .map(|commands| scope.spawn(move || churn(node, commands, is_done)));
            let publish = move |seed| {
                let mut client = node.connect();
                let mut random = Random::new(seed);
                let names = (0..units).map(|unit| format!("{seed}-{unit}"));
                let run =
                    |name: String| (name.clone(), run_random_unit(&mut client, &mut random, &name));
                names.map(run).collect::<Vec<_>>()
            };
            let publishers: Vec<_> =
                (0..PUBLISHERS).map(|seed| scope.spawn(move || publish(seed))).collect();
            let results: Vec<_> = publishers.into_iter().map(|it| it.join()).collect();
            is_done.store(true, Relaxed);
            let outcomes: HashMap<_, _> = results.into_iter().flat_map(Result::unwrap).collect();
            (outcomes, churners.map(|it| it.join().unwrap()).iter().sum::<i64>())
        });

        let counted: i64 = outcomes.values().map(|outcome| outcome.receivers).sum();
        assert_eq!(counted, (2 * subscribers.len() * outcomes.len()) as i64 + churned);
        let [order, others @ ..] =
            subscribers.each_mut().map(|it| read_messages(it, 3 * outcomes.len()));
        assert!(others.iter().all(|other| *other == order), "subscribers see different orders");
        let mut counts: HashMap<&str, i64> = HashMap::new();
        let mut calls = 0;
        for unit in order.chunks(3) {
            let name = &unit[1][1];
            let outcome = &outcomes[name];
            let event = format!("__keyspace@0__:{}", outcome.counter);
            assert_eq!(unit, [[&event, "incrby"], ["first", name], ["second", name]]);
            let count = counts.entry(&outcome.counter).or_default();
            *count += 1;
            assert_eq!(outcome.count, *count, "{name} has committed out of order");
            calls += i64::from(outcome.calls.is_some());
            assert!(outcome.calls.is_none_or(|own| own == calls), "{name} was not call {calls}");
        }
        let published = order.iter().filter(|[channel, _]| !channel.starts_with("__"));
        assert!(published.eq(&read_messages(&mut remote, 2 * outcomes.len())));
    }
}

#[test]
fn a_subscription_change_waits_for_a_unit_that_has_published_on_its_channel() {
    for workers in [1, 4] {
        let node = Node::ringfort(workers);
        let [mut leaving, mut joining, mut other] = [(); 3].map(|()| node.connect());
        run_all(&mut other, &["SET {b}from 1"]);
        leaving.run("SUBSCRIBE news");
        let publish = "result = redis.call('PUBLISH', 'news', 'held')";
        let script = HeldScript::start_around(&node, publish, "");
        leaving.send_command(&["UNSUBSCRIBE"]);
        joining.send_command(&["PSUBSCRIBE", "n*"]);
        eventually("both changes are counted", || {
            (number(&node, "pubsub_channels") == 0 && number(&node, "pubsub_patterns") == 1)
                .then_some(())
        });
        assert_eq!(other.run("PUBLISH news later"), Reply::Integer(1));
        assert_eq!(other.run("SUBSCRIBE unrelated").members()[2], Reply::Integer(1));

        assert_eq!(script.release().read(), Reply::Integer(1));
        assert_eq!(leaving.read().texts(), ["message", "news", "held"]);
        assert_eq!(leaving.read().members()[0].text(), "unsubscribe");
        assert_eq!(joining.read().members()[0].text(), "psubscribe");
        assert_eq!(joining.read().texts(), ["pmessage", "n*", "news", "later"]);
        assert_eq!(joining.run("PING").texts(), ["pong", ""]);
    }
}

/// Regression: a client whose subscription changed during a unit got only some of its messages.
#[test]
fn a_subscriber_gets_all_of_a_units_messages_on_its_channel_or_none() {
    let node = Node::ringfort(4);
    let [mut leaving, mut joining, mut other] = [(); 3].map(|()| node.connect());
    run_all(&mut other, &["SET {b}from 1"]);
    leaving.run("SUBSCRIBE news");
    let [first, last] =
        ["first", "last"].map(|it| format!("redis.call('PUBLISH', 'news', '{it}')"));
    let script = HeldScript::start_around(&node, &first, &format!("result = {last}"));
    leaving.send_command(&["UNSUBSCRIBE"]);
    joining.send_command(&["PSUBSCRIBE", "n*"]);
    eventually("both changes are counted", || {
        (number(&node, "pubsub_channels") == 0 && number(&node, "pubsub_patterns") == 1)
            .then_some(())
    });
    assert_eq!(script.release().read(), Reply::Integer(1));
    assert_eq!([(); 2].map(|()| leaving.read().texts().remove(2)), ["first", "last"]);
    assert_eq!(joining.read().members()[0].text(), "psubscribe");
    assert_eq!(joining.run("PING").texts(), ["pong", ""]);
}

/// Regression: DBSIZE sent the unit's earlier messages, so a replica's subscribers saw another order.
#[test]
fn a_unit_that_reads_the_whole_node_keeps_its_messages_together() {
    let node = Node::ringfort(4);
    let mut other = node.connect();
    run_all(&mut other, &["SET {b}from 1"]);
    let mut subscriber = subscribe(&node);
    let before = "redis.call('PUBLISH', 'news', 'first') redis.call('DBSIZE')";
    let script = HeldScript::start_around(&node, before, "redis.call('PUBLISH', 'news', 'last')");
    run_all(&mut other, &["PUBLISH news other"]);
    script.release().read();
    let texts = read_messages(&mut subscriber, 3).into_iter().map(|[_, text]| text);
    assert_eq!(Vec::from_iter(texts), ["other", "first", "last"]);
}

/// Regression: the message was lost, or followed the command's reply.
#[test]
fn a_subscriber_gets_a_held_message_before_its_next_reply() {
    let units = [&["RESET"][..], &["QUIT"], &["MULTI", "UNSUBSCRIBE", "EXEC"], &["EXISTS {b}from"]];
    for workers in [1, 4] {
        for unit in units {
            let node = Node::ringfort(workers);
            run_all(&mut node.connect(), &["SET {b}from 1"]);
            let mut subscriber = node.connect_resp3();
            subscriber.run("SUBSCRIBE news");
            let (last, earlier) = unit.split_last().unwrap();
            run_all(&mut subscriber, earlier);
            let publish = "result = redis.call('PUBLISH', 'news', 'held')";
            let script = HeldScript::start_around(&node, publish, "");
            subscriber.send_command(&words(last));
            let name = last.split(' ').next().unwrap();
            let waiting = format!(" cmd={} ", name.to_lowercase());
            eventually("the command waits", || {
                node.connect().run("CLIENT LIST").text().contains(&waiting).then_some(())
            });
            assert_eq!(script.release().read(), Reply::Integer(1));
            assert_eq!(subscriber.read().texts(), ["message", "news", "held"], "{unit:?}");
        }
    }
}

/// Regression: a unit that ended just before the read had its locks sent its message too late.
#[test]
fn a_subscriber_reads_no_write_before_the_message_of_its_unit() {
    let units = scaled(20_000) as i64;
    let node = Node::ringfort(4);
    let mut subscriber = node.connect_resp3();
    subscriber.run("SET count 0");
    subscriber.run("SUBSCRIBE news");
    let mut publisher = node.connect();
    let unit = ["MULTI", "INCR count", "PUBLISH news x", "EXEC"].map(words);
    thread::scope(|scope| {
        scope.spawn(|| (0..units).for_each(|_| drop(publisher.pipeline(&unit))));
        let mut messages = 0;
        while messages < units {
            (0..50).for_each(|_| subscriber.send_command(&["GET", "count"]));
            let mut replies = 0;
            while replies < 50 {
                match subscriber.read() {
                    Reply::Push(_) => messages += 1,
                    count => {
                        assert!(count.number() <= messages, "{count} after {messages} messages");
                        replies += 1;
                    }
                }
            }
        }
    });
}

/// Regression: units without a common key or channel were logged in another order than they were sent.
#[test]
fn a_replica_publishes_units_on_different_channels_in_the_same_order() {
    const PUBLISHERS: usize = 6;
    let units = scaled(2000);
    let node = Node::ringfort(4);
    let replica = replica_of(&node, OURS);
    let mut subscribers = [&node, &replica].map(subscribe);
    thread::scope(|scope| {
        for number in 0..PUBLISHERS {
            let mut client = node.connect();
            let lines = [
                "MULTI",
                &format!("INCR key{number}"),
                &format!("PUBLISH channel{number} x"),
                "EXEC",
            ]
            .map(words);
            scope.spawn(move || (0..units).for_each(|_| drop(client.pipeline(&lines))));
        }
    });
    let [local, remote] =
        subscribers.each_mut().map(|client| read_messages(client, PUBLISHERS * units));
    assert!(local == remote, "the orders differ");
}

#[test]
fn a_script_does_not_hold_more_than_a_megabyte_of_messages() {
    const PUBLISH: &str =
        "for n = 1, 3000 do redis.call('PUBLISH', 'news', n .. ('x'):rep(1000)) end";
    for workers in [1, 4] {
        let node = Node::ringfort(workers);
        run_all(&mut node.connect(), &["SET {b}from 1"]);
        let mut subscriber = node.connect();
        subscriber.run("SUBSCRIBE news");
        let script = HeldScript::start_around(&node, PUBLISH, "");
        let mut expect = |n| assert!(subscriber.read().texts()[2].starts_with(&format!("{n}x")));
        (1..=2000).for_each(&mut expect);
        assert_eq!(script.release().read(), Reply::ok());
        (2001..=3000).for_each(expect);
        assert_eq!(subscriber.run("PING").texts(), ["pong", ""]);
    }
}

#[test]
fn a_restarted_script_publishes_once_in_the_whole_cluster() {
    const SCRIPT: &str = "redis.call('PUBLISH', 'news', 'once') return redis.call('DBSIZE')";
    let nodes = cluster(&[Server::Ours(4), OURS], &[]);
    let subscribers = [0, 1].map(|at| subscribe(&nodes[at]));
    let mut client = nodes[0].connect();
    assert_eq!(client.call(&["EVAL", SCRIPT, "0"]), Reply::Integer(0));
    run_all(&mut client, &["MULTI", "PUBLISH news last", "EXEC"]);
    for mut subscriber in subscribers {
        assert_eq!(read_messages(&mut subscriber, 2), [["news", "once"], ["news", "last"]]);
    }
}

#[test]
fn a_subscribed_publisher_gets_its_message_between_two_replies() {
    const SLOW: &str = "EVAL \"redis.call('PUBLISH', 'news', 1) for _ = 1, 3e6 do end return 1\" 0";
    let units = [
        &["PUBLISH news 1"][..],
        &["MULTI", "PUBLISH news 1", "EXEC"],
        &["EVAL \"return redis.call('PUBLISH', 'news', 1)\" 0"],
        &[SLOW],
    ];
    let node = Node::ringfort(4);
    config_set(&node, "connection-balancing", "no");
    let _others = [(); 3].map(|()| subscribe(&node));
    let mut client = node.connect_resp3();
    client.run("SUBSCRIBE news");
    for unit in units {
        let lines: Vec<_> = unit.iter().chain(&["ECHO next"]).map(|line| words(line)).collect();
        let replies = client.pipeline(&lines);
        assert!(matches!(replies.last(), Some(Reply::Push(_))), "{unit:?}: {replies:?}");
        assert_eq!(client.read(), Reply::bulk("next"));
    }
}
