//! The arguments of BF.LOADCHUNK and CF.LOADCHUNK. A filter that loads must survive commands, a dump
//! and a snapshot.
//!
//! The first byte of the input selects the command. Each chunk then has its iterator and its length,
//! as one byte each, and its bytes.

use ringfort_resp::Value;

use crate::keyspace::{FuzzKeyspace, parse_reply};
use crate::uses;

const FAMILIES: [&str; 2] = ["BF", "CF"];

/// Commands that create a filter, after the index of its family.
const FILTERS: [(u8, &str); 4] = [
    (0, "BF.INSERT k CAPACITY 2 ERROR 0.1 EXPANSION 2 ITEMS a b c d"),
    (0, "BF.INSERT k CAPACITY 20 ERROR 0.01 NONSCALING ITEMS a"),
    (1, "CF.INSERT k CAPACITY 4 ITEMS a b c d e f g"),
    (1, "CF.RESERVE k 16 BUCKETSIZE 4 MAXITERATIONS 3 EXPANSION 0;CF.ADD k a"),
];

pub fn run(input: &[u8]) {
    let [family, chunks @ ..] = input else { return };
    let name = format!("{}.LOADCHUNK", FAMILIES[usize::from(*family) % FAMILIES.len()]);
    let mut keyspace = FuzzKeyspace::new();
    let mut rest = chunks;
    let mut has_loaded = false;
    while let [iterator, len, bytes @ ..] = rest {
        let chunk;
        (chunk, rest) = bytes.split_at(bytes.len().min(usize::from(*len)));
        let iterator = iterator.to_string();
        has_loaded |= keyspace.run(&[name.as_bytes(), b"k", iterator.as_bytes(), chunk]).is_some();
    }
    if has_loaded {
        uses::check(&mut keyspace);
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    FILTERS.map(|(family, commands)| seed(family, commands)).into()
}

fn seed(family: u8, commands: &str) -> Vec<u8> {
    let mut keyspace = FuzzKeyspace::new();
    for command in commands.split(';') {
        keyspace.run_line(command.as_bytes());
    }
    let name = format!("{}.SCANDUMP", FAMILIES[usize::from(family)]);
    let mut seed = vec![family];
    let mut iterator = 0;
    loop {
        let reply = keyspace.run(&[&name, "k", &iterator.to_string()]).expect(commands);
        let reply = parse_reply(&reply);
        let [Value::Integer(next @ 1..), Value::Bulk(chunk)] = reply.members() else { return seed };
        seed.extend([u8::try_from(*next).unwrap(), u8::try_from(chunk.len()).unwrap()]);
        seed.extend(chunk);
        iterator = *next;
    }
}
