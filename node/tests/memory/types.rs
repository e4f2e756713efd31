//! The list of all value types, from which the tests of loading and defragmentation take theirs.

use crate::common::{Client, Node, Random, Reply};

/// In the commands, `KEY` is the key, `NUMBER` that of an element, and `ELEMENT` a text of the size that
/// the test chooses. `QUOTED` is such a text in JSON.
pub struct ValueType {
    /// The ACL category of its commands.
    pub category: &'static str,
    /// Creates an empty value, which has room for `SIZE` elements.
    pub create: Option<&'static str>,
    /// The memory for each unit of `SIZE`.
    pub bytes_per_size: f64,
    pub add: &'static str,
    /// A command whose reply depends on the number of elements.
    pub length: &'static str,
}

const fn growing(category: &'static str, add: &'static str, length: &'static str) -> ValueType {
    ValueType { category, create: None, bytes_per_size: 1.0, add, length }
}

impl ValueType {
    const fn created_by(self, create: &'static str, bytes_per_size: f64) -> ValueType {
        ValueType { create: Some(create), bytes_per_size, ..self }
    }
}

pub const STRING: ValueType = growing("string", "APPEND KEY ELEMENT", "STRLEN KEY");
pub const HASH: ValueType = growing("hash", "HSET KEY NUMBER ELEMENT", "HLEN KEY");
pub const JSON: ValueType = growing("json", "JSON.ARRAPPEND KEY $ QUOTED", "JSON.ARRLEN KEY $")
    .created_by("JSON.SET KEY $ []", 1.0);

pub const TYPES: [ValueType; 15] = [
    STRING,
    HASH,
    JSON,
    growing("hash", "HSETEX KEY EX 9999 FIELDS 1 NUMBER ELEMENT", "HLEN KEY"),
    growing("list", "RPUSH KEY ELEMENT", "LLEN KEY"),
    growing("set", "SADD KEY ELEMENT", "SCARD KEY"),
    growing("sortedset", "ZADD KEY NUMBER ELEMENT", "ZCARD KEY"),
    growing("stream", "XADD KEY * field ELEMENT", "XLEN KEY"),
    growing("search", "FT.SUGADD KEY NUMBER 1 PAYLOAD ELEMENT", "FT.SUGLEN KEY"),
    growing("bloom", "BF.ADD KEY NUMBER", "BF.CARD KEY")
        .created_by("BF.RESERVE KEY 0.001 SIZE", 1.97),
    growing("cuckoo", "CF.ADD KEY NUMBER", "CF.INFO KEY").created_by("CF.RESERVE KEY SIZE", 1.0),
    growing("cms", "CMS.INCRBY KEY NUMBER 1", "CMS.INFO KEY")
        .created_by("CMS.INITBYDIM KEY SIZE 4", 16.0),
    growing("topk", "TOPK.ADD KEY NUMBER", "TOPK.LIST KEY")
        .created_by("TOPK.RESERVE KEY 3 SIZE 2 0.9", 16.0),
    growing("tdigest", "TDIGEST.ADD KEY NUMBER", "TDIGEST.MAX KEY")
        .created_by("TDIGEST.CREATE KEY COMPRESSION 1000", 1.0),
    growing("timeseries", "TS.ADD KEY NUMBER 1 LABELS name QUOTED", "TS.GET KEY"),
];

impl ValueType {
    /// Writes `len` elements of `element_bytes` to each of `keys`.
    pub fn fill(&self, client: &mut Client, keys: &[String], len: usize, element_bytes: usize) {
        // A prime number of random bytes, so that compression saves little.
        let noise = Random::new(43).bytes(100_003);
        let size = ((len * element_bytes) as f64 / self.bytes_per_size) as usize;
        let command = |line: &str, key: &str, number: usize| {
            let word = |word: &str| match word {
                "KEY" => key.into(),
                "SIZE" => size.to_string().into_bytes(),
                "NUMBER" => number.to_string().into_bytes(),
                "ELEMENT" => {
                    let start = number * element_bytes % (noise.len() - element_bytes);
                    let unique = format!("{number:010}");
                    [unique.as_bytes(), &noise[start..start + element_bytes - unique.len()]]
                        .concat()
                }
                "QUOTED" => format!("\"{number:0element_bytes$}\"").into(),
                word => word.into(),
            };
            line.split(' ').map(word).collect::<Vec<_>>()
        };
        let mut commands = keys.iter().flat_map(|key| {
            let created = self.create.map(|line| command(line, key, 0));
            created.into_iter().chain((0..len).map(move |number| command(self.add, key, number)))
        });
        loop {
            let batch: Vec<_> = commands.by_ref().take(500).collect();
            if batch.is_empty() {
                return;
            }
            assert_eq!(client.pipeline(&batch).iter().find(|reply| reply.is_error()), None);
        }
    }

    pub fn length_of(&self, node: &Node, key: &str) -> Reply {
        node.connect().run(&self.length.replace("KEY", key))
    }
}

/// Each type has an ACL category, so a new type fails this test until it is in the list.
#[test]
fn the_list_has_every_type() {
    const OTHERS: &str = "keyspace read write pubsub admin fast slow blocking dangerous connection \
        transaction scripting bitmap hyperloglog geo";
    let mut categories = Node::ringfort(1).connect().run("ACL CAT").texts();
    categories.retain(|category| !OTHERS.split(' ').any(|other| other == category));
    categories.retain(|category| !TYPES.iter().any(|known| known.category == category));
    assert_eq!(categories, [""; 0]);
}
