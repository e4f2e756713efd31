//! Compares the union, intersection and difference commands of sets and sorted sets with a model.

use std::collections::BTreeMap;

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use ringfort_collections::Limits;
use ringfort_resp::text::score;

use crate::testing::TestKeyspace;

type Model = BTreeMap<String, f64>;

/// The members of one input: integers only, or mixed with text. Tenths make the order of a sum
/// visible.
fn input() -> impl Strategy<Value = Model> {
    let integer = || (0..25u8).prop_map(|number| number.to_string());
    let mixed = prop_oneof![integer(), "[a-c0][0-4]"];
    let score = || (1..30).prop_map(|tenths| f64::from(tenths) / 10.0);
    prop_oneof![
        btree_map(integer(), score(), 0..20),
        btree_map(mixed.clone(), score(), 0..4),
        btree_map(mixed, score(), 0..36),
    ]
}

fn keyspace(entries_max: usize) -> TestKeyspace {
    let mut test = TestKeyspace::default();
    test.keyspace.settings.limits = Limits {
        set_max_intset_entries: entries_max,
        set_max_listpack_entries: entries_max,
        zset_max_listpack_entries: entries_max,
        ..Limits::default()
    };
    test
}

/// Returns the union, intersection and difference of `inputs`, each with its command's stem.
fn results(inputs: &[&Model]) -> [(&'static str, Model); 3] {
    let mut by_size = inputs.to_vec();
    by_size.sort_by_key(|input| input.len());
    let mut union = Model::new();
    for (member, score) in by_size.into_iter().flatten() {
        *union.entry(member.clone()).or_default() += score;
    }
    let (mut intersection, mut difference) = (union.clone(), inputs[0].clone());
    intersection.retain(|member, _| inputs.iter().all(|input| input.contains_key(member)));
    difference.retain(|member, _| !inputs[1..].iter().any(|input| input.contains_key(member)));
    [("UNION", union), ("INTER", intersection), ("DIFF", difference)]
}

fn reply_with_scores(model: &Model) -> String {
    let mut pairs: Vec<_> = model.iter().collect();
    pairs.sort_by(|one, other| one.1.total_cmp(other.1));
    let text = |(member, score): (&String, &f64)| {
        format!("{member:?} \"{}\"", score::format(*score).escape_ascii())
    };
    format!("[{}]", pairs.into_iter().map(text).collect::<Vec<_>>().join(" "))
}

fn sorted_members(reply: &str) -> Vec<&str> {
    let mut members: Vec<_> = reply.split('"').skip(1).step_by(2).collect();
    members.sort();
    members
}

/// Returns the key names and the inputs that `picks` selects, which may repeat.
fn pick<'m>(inputs: &'m [Model], picks: &[usize]) -> (String, Vec<&'m Model>) {
    let picks = picks.iter().map(|pick| pick % inputs.len());
    picks.map(|pick| (format!(" k{pick}"), &inputs[pick])).unzip()
}

proptest! {
    #[test]
    fn sorted_set_operations_match_the_model(
        mut inputs in vec(input(), 1..9),
        picks in prop_oneof![vec(0..9usize, 1..4), vec(0..9usize, 4..10)],
        plain_sets: u8,
        entries_max in prop_oneof![Just(12usize), Just(128)],
    ) {
        let mut test = keyspace(entries_max);
        for (number, input) in inputs.iter_mut().enumerate() {
            for (member, score) in input {
                if plain_sets >> number & 1 == 1 {
                    *score = 1.0;
                    test.run(&format!("SADD k{number} {member}"));
                } else {
                    test.run(&format!("ZADD k{number} {score} {member}"));
                }
            }
        }
        let (names, picked) = pick(&inputs, &picks);
        let keys = format!("{}{names}", picks.len());
        let results = results(&picked);
        test.check(&[(&format!("ZINTERCARD {keys}"), &results[1].1.len().to_string())]);
        for (stem, result) in results {
            test.check(&[
                (&format!("Z{stem} {keys} WITHSCORES"), &reply_with_scores(&result)),
                (&format!("Z{stem}STORE out {keys}"), &result.len().to_string()),
                ("ZRANGE out 0 -1 WITHSCORES", &reply_with_scores(&result)),
            ]);
            test.run("DEL added");
            for (member, score) in result {
                test.run(&format!("ZADD added {score} {member}"));
            }
            prop_assert_eq!(test.run("DUMP out"), test.run("DUMP added"));
        }
    }

    #[test]
    fn set_operations_match_the_model(
        inputs in vec(input(), 1..9),
        picks in prop_oneof![vec(0..9usize, 1..4), vec(0..9usize, 4..10)],
        entries_max in prop_oneof![Just(12usize), Just(128)],
    ) {
        let mut test = keyspace(entries_max);
        for (number, input) in inputs.iter().enumerate() {
            for member in input.keys() {
                test.run(&format!("SADD k{number} {member}"));
            }
        }
        let (names, picked) = pick(&inputs, &picks);
        for (stem, result) in results(&picked) {
            let expected: Vec<&str> = result.keys().map(String::as_str).collect();
            test.check(&[(&format!("S{stem}STORE out{names}"), &result.len().to_string())]);
            for line in [&format!("S{stem}{names}"), "SMEMBERS out"] {
                assert_eq!(sorted_members(&test.run(line)), expected, "{line}");
            }
        }
    }
}
