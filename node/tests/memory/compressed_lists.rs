//! `list-compress-depth`.

use crate::common::append_only::run_all;
use crate::common::replication::{Server, assert_same_data, replica_of};
use crate::common::{Node, Random, Reply};

fn job(number: usize) -> String {
    format!("{{class:SendMail,queue:default,retry:true,args:[{number}],padding:{:.>80}}}", "")
}

#[test]
fn a_list_is_compressed_when_written_and_loaded() {
    let node = Server::Ours(4).start().option("--list-compress-depth", "1").node();
    let mut client = node.connect();
    let push = |number| vec!["LPUSH".to_owned(), "jobs".to_owned(), job(number)];
    client.pipeline(&Vec::from_iter((0..10_000).map(push)));
    let bytes_of = |node: &Node| node.connect().run("MEMORY USAGE jobs SAMPLES 0").integer();
    let replica = replica_of(&node, Server::Ours(1));
    assert_same_data(&[&node, &replica]);
    assert!(bytes_of(&node) < bytes_of(&replica) / 4);
    assert_eq!(client.run("DEBUG RELOAD"), Reply::ok());
    assert!(bytes_of(&node) < bytes_of(&replica) / 4);
    assert_same_data(&[&node, &replica]);
}

#[test]
fn a_compressed_list_replies_as_in_redis() {
    let nodes = [Node::ringfort(1), Server::Redis.node()];
    let mut clients = nodes.each_ref().map(Node::connect);
    for client in &mut clients {
        run_all(client, &["CONFIG SET list-compress-depth 1 list-max-ziplist-size 4"]);
    }
    let mut random = Random::new(11);
    for step in 0..6000 {
        let element = job(random.below(30));
        let other = job(random.below(30));
        let index = random.below(80) as i64 - 40;
        let line = match random.below(19) {
            0..=2 => format!("LPUSH list {element}"),
            3..=5 => format!("RPUSH list {element} {other}"),
            6 => format!("LINSERT list BEFORE {element} {other}"),
            7 => format!("LSET list {index} {element}"),
            8 => format!("LREM list {} {element}", index % 3),
            9 => format!("LINDEX list {index}"),
            10 => format!("LRANGE list {index} -3"),
            11 => format!("LPOS list {element} RANK -2 COUNT 3 MAXLEN 50"),
            12 => "LPOP list 2".to_owned(),
            13 => "RPOP list".to_owned(),
            14 => "LMOVE list list LEFT RIGHT".to_owned(),
            15 => "LTRIM list 1 60".to_owned(),
            16 => "SORT list ALPHA".to_owned(),
            17 => format!("SORT list BY nosort DESC LIMIT {} 9", index.abs()),
            _ => format!("LPOS list {element}"),
        };
        let [ours, theirs] = clients.each_mut().map(|client| client.run(&line));
        assert!(ours == theirs, "step {step}: {line}");
    }
}
