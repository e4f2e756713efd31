//! How the changes of documents fill an index's queue.

use super::*;
use crate::index::{Backlog, Beginning, Index};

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
