//! How the changes of documents fill an index's queue.

use super::*;
use crate::index::{Backlog, Beginning, CatchUp, Index};

/// Returns the queue's level after `line` has changed a document of 200 KB that the index has.
fn backlog_after(path: &str, line: &str) -> Backlog {
    let mut fixture = Fixture::new(&format!("ON JSON SCHEMA {path} AS t TAG"));
    let items = vec![format!("\"{}\"", "x".repeat(100)); 2000].join(",");
    let document = format!(r#"{{"tags":["a"],"log":[{items}]}}"#);
    fixture.write(&["JSON.SET", "k", "$", &document]);
    let index = empty_index(&fixture);
    let line = line.replace("DOCUMENT", &document.replace('x', "y"));
    let change = fixture.change(&line.split(' ').collect::<Vec<_>>());
    index.push(vec![change], 0, |_| false)
}

/// Regression: a small change of a long document must not make the next write wait.
#[test]
fn only_the_indexed_and_the_new_parts_of_a_document_fill_the_queue() {
    let append = r#"JSON.ARRAPPEND k $.log "z""#;
    assert_eq!(backlog_after("$.tags[*]", append), Backlog::Medium);
    assert_eq!(backlog_after("$.log[*]", append), Backlog::Large);
    assert_eq!(backlog_after("$..tags", append), Backlog::Large);
    assert_eq!(backlog_after("$.tags[*]", "JSON.SET k $ DOCUMENT"), Backlog::Large);
}

fn empty_index(fixture: &Fixture) -> Index {
    Index::new(fixture.contents.emptied(), Beginning::Empty, Arc::default())
}

/// Regression: the writes to one large hash must not make other clients wait.
#[test]
fn one_large_document_does_not_fill_the_queue() {
    let mut fixture = Fixture::new("SCHEMA t TEXT");
    let index = empty_index(&fixture);
    let text = "word ".repeat(200_000);
    let mut push = |command: &[&str]| index.push(vec![fixture.change(command)], 0, |_| false);
    assert_eq!(push(&["HSET", "large", "t", &text]), Backlog::Large);
    assert_eq!(push(&["HINCRBY", "large", "views", "1"]), Backlog::Large);
    assert_eq!(push(&["HSET", "small", "t", "word"]), Backlog::Large);
    assert_eq!(push(&["HSET", "second", "t", &text]), Backlog::Full);
}

/// Regression: the fields of a hash that are not indexed must not count like indexed text.
#[test]
fn the_other_fields_of_a_hash_count_little() {
    for (field, expected) in [("other", Backlog::Medium), ("t", Backlog::Large)] {
        let mut fixture = Fixture::new("SCHEMA t TEXT");
        let change = fixture.change(&["HSET", "k", field, &"x".repeat(80_000)]);
        assert_eq!(empty_index(&fixture).push(vec![change], 0, |_| false), expected, "{field}");
    }
}

/// Regression: queries and writes must continue while a large vector field is compacted.
#[test]
fn a_large_vector_field_is_compacted_beside_its_batches() {
    const DOCUMENTS: usize = 30_000;
    const REMOVED: usize = 10_000;
    let mut fixture = Fixture::new("SCHEMA v VECTOR FLAT 6 TYPE UINT8 DIM 4 DISTANCE_METRIC L2");
    let index = empty_index(&fixture);
    let source = fixture.change(&["HSET", "k", "v", "aaaa"]).source;
    let apply = |keys: std::ops::Range<usize>, source: &Option<Source>| {
        let change = |key: usize| Change::new(key.to_string().as_bytes(), source.clone());
        index.push(keys.map(change).collect(), 0, |_| true);
        while index.work(1, || 0) {}
        CatchUp::default().attempt(&index).ok().expect("a query need not wait")
    };
    let vector_bytes = apply(0..DOCUMENTS, &source).statistics().vector_bytes;
    apply(0..REMOVED, &None);
    assert!(index.is_compaction_due());

    // The copy has missed these documents.
    assert_eq!(apply(0..5, &source).statistics().documents, DOCUMENTS - REMOVED + 5);
    index.compact();
    let other = fixture.change(&["HSET", "k", "v", "zzzz"]).source;
    fixture.contents = apply(DOCUMENTS - 1..DOCUMENTS, &other);
    let statistics = fixture.contents.statistics();
    assert_eq!(statistics.documents, DOCUMENTS - REMOVED + 5);
    assert_eq!(statistics.removals, REMOVED as u64 + 1);
    assert!(statistics.vector_bytes < vector_bytes * 3 / 4, "{}", statistics.vector_bytes);
    let nearest = fixture.run(r#"FT.SEARCH i "*=>[KNN 1 @v $q]" NOCONTENT PARAMS 2 q zzzz"#);
    assert_eq!(nearest, format!("1 {}", DOCUMENTS - 1));
}

/// Returns the change that gives the key `number` a vector that no other key has.
fn own_vector(fixture: &mut Fixture, number: usize) -> Change {
    let key = number.to_string();
    fixture.change(&["HSET", &key, "v", &format!("{number:05}")])
}

#[test]
fn a_large_graph_is_compacted_while_another_thread_writes() {
    const DOCUMENTS: usize = 26_000;
    const REMOVED: usize = 9000;
    const REPLACED: usize = 300;
    let options = "TYPE UINT8 DIM 5 DISTANCE_METRIC L2 M 4 EF_CONSTRUCTION 8";
    let mut fixture = Fixture::new(&format!("SCHEMA v VECTOR HNSW 10 {options}"));
    let index = empty_index(&fixture);
    let apply = |changes: Vec<Change>| {
        index.push(changes, 0, |_| true);
        while index.work(1, || 0) {}
        // The other thread may have queued the installation of its copy since.
        loop {
            if let Ok(contents) = CatchUp::default().attempt(&index) {
                break contents;
            }
            index.work(1, || 0);
        }
    };
    let removal = |key: usize| Change::new(key.to_string().as_bytes(), None);
    let all = (0..DOCUMENTS).map(|number| own_vector(&mut fixture, number)).collect();
    let vector_bytes = apply(all).statistics().vector_bytes;
    apply((0..REMOVED).map(removal).collect());
    assert!(index.is_compaction_due());

    std::thread::scope(|scope| {
        scope.spawn(|| index.compact());
        for number in 0..REPLACED {
            let contents = apply(vec![own_vector(&mut fixture, number), removal(REMOVED + number)]);
            assert_eq!(contents.statistics().documents, DOCUMENTS - REMOVED);
        }
    });
    fixture.contents = apply(Vec::new());
    let statistics = fixture.contents.statistics();
    assert!(statistics.vector_bytes < vector_bytes * 9 / 10, "{}", statistics.vector_bytes);
    assert_eq!(statistics.unlinked_vectors, 0);
    // So wide a beam compares all vectors.
    let query = r#"FT.SEARCH i "*=>[KNN 1 @v $q EF_RUNTIME 4000]" NOCONTENT PARAMS 2 q"#;
    for number in [0, REPLACED - 1, REMOVED + REPLACED, DOCUMENTS - 1] {
        assert_eq!(fixture.run(&format!("{query} {number:05}")), format!("1 {number}"));
    }
    // Each document knows the new number of its vector.
    assert_eq!(apply((0..DOCUMENTS).map(removal).collect()).statistics().documents, 0);
}
