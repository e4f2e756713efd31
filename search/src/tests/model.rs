//! Random writes and queries, compared with a scan of the documents.

use std::collections::BTreeMap;
use std::sync::Arc;

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;
use ringfort_commands::testing::words;
use ringfort_resp::Protocol;

use super::{DEFAULTS, Fixture, complete, shown, unlimited};
use crate::contents::Contents;
use crate::shards::{self, Header, Holdings, ShardReply, Slots};
use crate::words::Words;

const WORDS: &[&str] = &["xa", "xb", "xab", "yb", "z"];

#[derive(Clone, Debug)]
struct Document {
    texts: [Vec<&'static str>; 2],
    tags: Vec<&'static str>,
    number: Option<i8>,
    vector: Option<[i8; 2]>,
}

#[derive(Clone, Debug)]
enum Query {
    Word(&'static str),
    InField(usize, &'static str),
    Prefix(&'static str),
    Suffix(&'static str),
    Phrase(usize, [&'static str; 2]),
    Tag(&'static str),
    /// From the first, excluded, to the second.
    Range(i8, i8),
    Missing,
    Not(Box<Query>),
    And(Vec<Query>),
    Or(Vec<Query>),
}

impl Query {
    fn text(&self) -> String {
        let joined =
            |all: &[Query], with| all.iter().map(Query::text).collect::<Vec<_>>().join(with);
        match self {
            Query::Word(word) => word.to_string(),
            Query::InField(field, word) => format!("(@t{field}:{word})"),
            Query::Prefix(start) => format!("{start}*"),
            Query::Suffix(end) => format!("*{end}"),
            Query::Phrase(field, [one, other]) => format!("(@t{field}:\"{one} {other}\")"),
            Query::Tag(tag) => format!("@g:{{{tag}}}"),
            Query::Range(low, high) => format!("@n:[({low} {high}]"),
            Query::Missing => "ismissing(@n)".to_owned(),
            Query::Not(child) => format!("(-({}))", child.text()),
            Query::And(children) => format!("({})", joined(children, " ")),
            Query::Or(children) => format!("({})", joined(children, " | ")),
        }
    }

    fn matches(&self, document: &Document) -> bool {
        let mut words = document.texts.iter().flatten();
        match self {
            Query::Word(word) => words.any(|it| it == word),
            Query::InField(field, word) => document.texts[*field].contains(word),
            Query::Prefix(start) => words.any(|it| it.starts_with(start)),
            Query::Suffix(end) => words.any(|it| it.ends_with(end)),
            Query::Phrase(field, pair) => document.texts[*field].windows(2).any(|it| it == pair),
            Query::Tag(tag) => document.tags.contains(tag),
            Query::Range(low, high) => document.number.is_some_and(|it| *low < it && it <= *high),
            Query::Missing => document.number.is_none(),
            Query::Not(child) => !child.matches(document),
            Query::And(children) => children.iter().all(|it| it.matches(document)),
            Query::Or(children) => children.iter().any(|it| it.matches(document)),
        }
    }
}

fn document() -> impl Strategy<Value = Document> {
    let list = || vec(select(WORDS), 0..4);
    ([list(), list()], list(), option::of(-4..4i8), option::of([-9..9i8, -9..9i8]))
        .prop_map(|(texts, tags, number, vector)| Document { texts, tags, number, vector })
}

fn query() -> impl Strategy<Value = Query> {
    let word = || select(WORDS);
    let leaf = prop_oneof![
        word().prop_map(Query::Word),
        (0..2usize, word()).prop_map(|(field, word)| Query::InField(field, word)),
        select(&["x", "xa"][..]).prop_map(Query::Prefix),
        select(&["b", "ab"][..]).prop_map(Query::Suffix),
        (0..2usize, [word(), word()]).prop_map(|(field, pair)| Query::Phrase(field, pair)),
        word().prop_map(Query::Tag),
        (-5..5i8, -5..5i8).prop_map(|(low, high)| Query::Range(low, high)),
        Just(Query::Missing),
    ];
    leaf.prop_recursive(3, 12, 3, |inner| {
        prop_oneof![
            inner.clone().prop_map(|it| Query::Not(Box::new(it))),
            vec(inner.clone(), 2..4).prop_map(Query::And),
            vec(inner, 2..4).prop_map(Query::Or),
        ]
    })
}

fn store(fixture: &mut Fixture, key: &str, document: &Document) {
    let mut command = words(&format!("HSET {key} id {key}"));
    let mut add = |name: &str, value: Vec<u8>| command.extend([name.into(), value]);
    add("t0", document.texts[0].join(" ").into());
    add("t1", document.texts[1].join(", ").into());
    add("g", document.tags.join(",").into());
    document.number.inspect(|it| add("n", it.to_string().into()));
    document.vector.inspect(|it| add("v", it.map(|it| it as u8).into()));
    // The index sees only the result, as it would that of a transaction.
    fixture.keys.run(&format!("HDEL {key} n v"));
    fixture.write(&command);
}

/// Runs a command on two shards that have the same contents. Slots 8000 to 11999 are migrating.
fn on_shards(fixture: &Fixture, contents: &Arc<Contents>, command: &[Vec<u8>]) -> String {
    let request = fixture.parse(command).unwrap();
    let open = Slots::from_iter(8000..12_000);
    let source =
        Holdings { whole: (0..8000).collect(), leaving: open.clone(), ..Holdings::default() };
    let target = Holdings {
        whole: (12_000..16_384).collect(),
        arriving: open.clone(),
        ..Holdings::default()
    };
    let answer = |holdings: &Holdings, takes_reduced| {
        let stamp = fixture.catalog.stamp();
        let sent = Header { stamp, defaults: DEFAULTS, open: open.clone(), takes_reduced }.words();
        let sent = sent.each_ref().map(String::as_bytes);
        let header = Header::parse(&mut Words::new(&sent)).unwrap();
        let reply = shards::answer(&request, contents, 0, holdings, &header, &mut unlimited());
        ShardReply::parse(complete(reply.unwrap())).unwrap()
    };
    let merged = |replies: &[ShardReply]| {
        let merged = shards::merge(&request, replies, replies, Protocol::Resp2, &mut unlimited());
        shown(&complete(merged.unwrap()))
    };
    let reply = merged(&[answer(&source, true), answer(&target, true)]);
    let with_earlier_release = merged(&[answer(&source, true), answer(&target, false)]);
    assert_eq!(with_earlier_release, reply);
    reply
}

/// Pipelines whose results do not depend on the order of their rows.
const PIPELINES: [&str; 5] = [
    "LOAD 1 @id SORTBY 4 @n DESC @id ASC LIMIT 1 3",
    "LOAD 1 @n FILTER exists(@n) APPLY @n*2 AS m SORTBY 1 @id FILTER @m>0",
    "FILTER exists(@n) LIMIT 0 0",
    "GROUPBY 1 @n REDUCE COUNT 0 REDUCE COUNT_DISTINCT 1 @g REDUCE FIRST_VALUE 4 @id BY @id DESC \
     SORTBY 1 @n",
    "APPLY exists(@n) AS k GROUPBY 1 @k REDUCE SUM 1 @n REDUCE AVG 1 @n REDUCE MIN 1 @n \
     REDUCE MAX 1 @n REDUCE QUANTILE 2 @n 0.5 REDUCE STDDEV 1 @n AS s \
     APPLY floor(@s*997+0.3) AS s SORTBY 1 @k",
];

fn check_pipelines(fixture: &Fixture, query: &Query) {
    for pipeline in PIPELINES {
        let start = vec!["FT.AGGREGATE".into(), "i".into(), query.text().into()];
        let command = [start, words(pipeline)].concat();
        let alone = shown(&fixture.try_run(&command, &mut unlimited()).unwrap());
        assert_eq!(on_shards(fixture, &fixture.contents, &command), alone, "{pipeline}");
    }
}

fn check(
    fixture: &Fixture,
    contents: &Arc<Contents>,
    model: &BTreeMap<String, Document>,
    query: &Query,
) {
    let found: Vec<_> = model.iter().filter(|it| query.matches(it.1)).collect();
    let keys: String = found.iter().skip(1).take(5).map(|it| format!(" {}", it.0)).collect();
    let mut distances: Vec<i32> = (found.iter().filter_map(|it| it.1.vector))
        .map(|it| it.iter().map(|it| (i32::from(*it) - 1).pow(2)).sum())
        .collect();
    distances.sort_unstable();
    distances.truncate(3);
    let nearest: String = distances.iter().map(|it| format!(" [d {it}]")).collect();
    let knn = format!("({})=>[KNN 3 @v $q AS d]", query.text());
    for (name, text, options, expected) in [
        (
            "FT.SEARCH",
            query.text(),
            "NOCONTENT SORTBY id LIMIT 1 5",
            format!("[{}{keys}]", found.len()),
        ),
        (
            "FT.AGGREGATE",
            knn,
            r#"SORTBY 1 @d PARAMS 2 q "\x01\x01""#,
            format!("[{}{nearest}]", distances.len()),
        ),
    ] {
        let command =
            [vec![name.into(), b"i".into(), text.clone().into()], words(options)].concat();
        let answer =
            fixture.parse(&command).unwrap().run(contents, 0, Protocol::Resp2, &mut unlimited());
        assert_eq!(shown(&complete(answer.unwrap())), expected, "{text}");
        assert_eq!(on_shards(fixture, contents, &command), expected, "{text} on shards");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn queries_equal_a_scan_and_snapshots_do_not_change(
        rounds in vec((vec((0..30u8, option::weighted(0.8, document())), 0..30), query()), 1..5),
        algorithm in select(&["FLAT", "HNSW"][..]),
    ) {
        let mut fixture = Fixture::new(&format!(
            "SCHEMA id TAG SORTABLE t0 TEXT t1 TEXT g TAG n NUMERIC INDEXMISSING \
             v VECTOR {algorithm} 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2"
        ));
        let mut model = BTreeMap::new();
        let mut snapshots = Vec::new();
        for (writes, query) in rounds {
            for (number, document) in writes {
                let key = format!("k{number}");
                if let Some(document) = document {
                    store(&mut fixture, &key, &document);
                    model.insert(key, document);
                } else {
                    fixture.write(&["DEL", &key]);
                    model.remove(&key);
                }
            }
            snapshots.push((Arc::clone(&fixture.contents), model.clone()));
            check_pipelines(&fixture, &query);
            for (contents, model) in &snapshots {
                check(&fixture, contents, model, &query);
            }
        }
        model.keys().for_each(|key| fixture.write(&["DEL", key]));
        let left = fixture.contents.statistics();
        assert_eq!(left.documents, 0);
        assert_eq!(left.terms, 0);
        assert_eq!(left.postings, 0);
    }
}
