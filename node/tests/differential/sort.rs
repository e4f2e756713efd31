//! Random SORT commands get the same replies as from Redis, including patterns that refer to keys
//! of any worker.

use crate::common::differential::{CONNECTIONS, Script, SequenceStep, compare};
use crate::common::random::Random;
use crate::common::words::{Word, cased, spoil, words};

#[test]
fn sort_matches_redis_with_one_worker() {
    compare("sort", 1, 6, 3000, sorts);
}

#[test]
fn sort_matches_redis_with_four_workers() {
    compare("sort", 4, 6, 3000, sorts);
}

/// Number of distinct elements in the collections that the SORT test sorts. Each occurs at most
/// once per collection and has a unique weight, because Redis leaves the order of ties unspecified.
const ELEMENTS: u64 = 12;

const COLLECTIONS: [&str; 5] = ["list", "set", "zset", "hash", "none"];

fn sorts(random: &mut Random, steps: usize) -> Vec<SequenceStep> {
    let mut script = Script::new();
    for element in 0..ELEMENTS as i64 {
        // Unique weights, in a different order than the elements.
        let weight = (element * 7 % 13).to_string();
        script.push(0, words![b"SET".as_slice(), format!("weight:{element}"), weight]);
        let name = format!("hash:{element}");
        script.push(0, words!["HSET", name, "weight", weight, "name", "x"]);
    }
    while script.len() < steps {
        let connection = random.below(CONNECTIONS);
        let element = element(random);
        let words = match random.below(12) {
            // Remove the element first, so that the list has no duplicates.
            0 | 1 => {
                script.push(connection, words!["LREM", "list", "0", element]);
                words!["LPUSH", "list", element]
            }
            2 => words!["SADD", "set", element],
            3 => words!["ZADD", "zset", random.below(1000).to_string(), element],
            4 => words!["SREM", "set", element],
            5 => words!["HSET", "hash", element, element],
            _ => {
                let words = sort(random);
                spoil(random, words)
            }
        };
        script.push(connection, words);
    }
    script.finish()
}

fn element(random: &mut Random) -> Word {
    random.below(ELEMENTS as usize).to_string().into_bytes()
}

fn sort(random: &mut Random) -> Vec<Word> {
    let stores = random.one_in(4);
    let name = if stores || random.one_in(2) { "SORT" } else { "SORT_RO" };
    let mut words = words![cased(random, name), *random.pick(&COLLECTIONS)];
    let patterns: &[&str] = &["weight:*", "hash:*->weight", "nosort"];
    let mut sorts = true;
    if random.one_in(2) {
        let pattern = *random.pick(patterns);
        sorts = pattern != "nosort";
        words.extend(words![cased(random, "BY"), pattern]);
    }
    if !sorts {
        // The order of an unsorted set is implementation-specific.
        words[1] = random.pick(&["list", "zset"]).as_bytes().to_vec();
    }
    for _ in 0..random.below(3) {
        let gets: &[&str] = &["#", "weight:*", "hash:*->name", "hash:*->none", "none", "h*", "*->"];
        words.extend(words![cased(random, "GET"), *random.pick(gets)]);
    }
    if random.one_in(3) {
        let (offset, count) = (random.between(-2, 8), random.between(-2, 8));
        words.extend(words![cased(random, "LIMIT"), offset.to_string(), count.to_string()]);
    }
    match random.below(4) {
        0 => words.push(cased(random, "DESC")),
        1 => words.push(cased(random, "ASC")),
        _ => {}
    }
    if random.one_in(3) {
        words.push(cased(random, "ALPHA"));
    }
    if stores {
        words.extend(words![cased(random, "STORE"), *random.pick(&["stored", "stored:2"])]);
    }
    words
}
