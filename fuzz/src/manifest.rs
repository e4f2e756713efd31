//! The manifest of a backup. A fuzzer cannot guess its checksum, so the target also writes a new
//! manifest with the input's shards, which must load unchanged or be refused.

use ringfort_resp::slot::slot_of;
use ringfort_tools::{Manifest, Shard};

use crate::fixtures;

pub fn run(input: &[u8]) {
    let _ = Manifest::parse(input);
    let Ok(unchecked) = serde_json::from_slice::<Manifest>(input) else { return };
    let shards = serde_json::to_string(&unchecked.shards).unwrap();
    let sealed = serde_json::to_vec(&Manifest::new(0, unchecked.shards)).unwrap();
    let Ok(manifest) = Manifest::parse(&sealed) else { return };
    assert_eq!(serde_json::to_string(&manifest.shards).unwrap(), shards);
    for shard in &manifest.shards {
        assert!(!shard.file.contains('/'), "{} is outside the backup", shard.file);
        check_ownership(shard, input);
    }
}

fn check_ownership(shard: &Shard, key: &[u8]) {
    let slot = slot_of(key).number();
    let contains = |(first, last): &(u16, u16)| (*first..=*last).contains(&slot);
    let is_listed = shard.slots.as_ref().is_none_or(|ranges| ranges.iter().any(contains));
    assert_eq!(shard.owns(key), is_listed, "slot {slot} in {:?}", shard.slots);
}

pub fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = fixtures::read("node/tests/released/backup", "manifest.json");
    let shard = |slots| Shard { slots, ..Shard::default() };
    let shards = vec![shard(None), shard(Some(vec![(0, 5000), (6000, 9000), (9999, 16383)]))];
    seeds.push(serde_json::to_vec(&Manifest::new(0, shards)).unwrap());
    seeds
}
