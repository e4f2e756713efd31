//! What a server with a past does to the definitions of the fleet that it joins.

use std::collections::BTreeSet;

use ringfort_commands::testing::words;

use super::slices;
use crate::catalog::recipients::Recipients;
use crate::catalog::reconcile::{Report, reconcile};
use crate::catalog::{Catalog, Origin};
use crate::schema::Definition;

#[derive(Clone)]
struct Server {
    address: &'static str,
    keys: usize,
    catalog: Catalog,
}

fn server(address: &'static str, keys: usize, lines: &[&str]) -> Server {
    let mut catalog = Catalog::default();
    for line in lines {
        catalog.change(&slices(&words(line)), &Origin::Trusted).unwrap();
    }
    Server { address, keys, catalog }
}

impl Server {
    /// Runs a command as a coordinator of these `shards` has it run.
    fn define(&mut self, line: &str, shards: &[&str]) {
        self.catalog.change(&slices(&words(line)), &Origin::Trusted).unwrap();
        self.catalog.share_last_change(self.catalog.stamp().digest);
        let addresses: BTreeSet<_> = shards.iter().map(|shard| shard.to_string()).collect();
        self.catalog.set_recipients(Recipients::of(&addresses));
    }

    fn has_field(&self, index: &str, field: &str) -> bool {
        let entry = self.catalog.find(index.as_bytes());
        entry.is_ok_and(|entry| entry.definition.field_named(field.as_bytes()).is_some())
    }

    fn is_disputed(&self, name: &str) -> bool {
        self.catalog.check_undisputed(name.as_bytes()).is_err()
    }
}

/// Reconciles the servers, and asserts that doing so again changes nothing.
#[track_caller]
fn join(servers: &mut [Server]) {
    for is_repetition in [false, true] {
        let report = |server: &Server| {
            Report::new(&server.catalog, Some(server.keys)).with_address(server.address)
        };
        let reports: Vec<_> = servers.iter().map(report).collect();
        let reconciled = reconcile(&reports, servers[0].catalog.stamp().digest ^ 1).unwrap();
        for (position, server) in servers.iter_mut().enumerate() {
            if server.catalog.stamp() != reconciled.catalog.stamp() {
                assert!(!is_repetition, "{} has not settled", server.address);
                server.catalog = Catalog::decode(reconciled.encoded_for(position)).unwrap();
            }
        }
    }
}

const OWN: &str = "FT.CREATE i SCHEMA own TEXT";
const FOREIGN: &str = "FT.CREATE i SCHEMA foreign TEXT";

/// Regression: a server with more keys must not replace the fleet's index.
#[test]
fn only_the_name_with_two_definitions_is_disputed_and_each_shard_keeps_its_own() {
    let live = server("a:1", 5, &[OWN, "FT.ALIASADD alias i", "FT.CREATE other SCHEMA t TAG"]);
    let mut servers = [live, server("b:1", 50, &[FOREIGN])];
    join(&mut servers);
    assert!(servers[0].has_field("i", "own"));
    assert!(servers[1].has_field("i", "foreign"));
    for server in &servers {
        assert_eq!(
            ["i", "alias", "other"].map(|name| server.is_disputed(name)),
            [true, true, false]
        );
    }

    let mut without_joiner = [servers[0].clone()];
    join(&mut without_joiner);
    assert!(!without_joiner[0].is_disputed("i"));

    for server in &mut servers {
        server.define("FT.DROPINDEX i", &["a:1", "b:1"]);
        server.define(OWN, &["a:1", "b:1"]);
        assert!(!server.is_disputed("i"));
    }
    assert_eq!(servers[0].catalog.encode(), servers[1].catalog.encode());
}

#[test]
fn neither_keys_nor_a_majority_decide_between_two_definitions() {
    for keys in [0, 9] {
        let mut servers =
            [server("a:1", 5, &[OWN]), server("b:1", 5, &[OWN]), server("c:1", keys, &[FOREIGN])];
        join(&mut servers);
        assert!(servers.iter().all(|server| server.is_disputed("i")));
        assert!(servers[0].has_field("i", "own") && servers[2].has_field("i", "foreign"));
    }
}

/// Regression: a definition that is replaced must be reported, so that it can be restored.
#[test]
fn a_node_without_slots_takes_the_definition_of_the_shards_and_reports_its_own() {
    let foreign = r#"FT.CREATE i FILTER "@n > 1" SCHEMA n NUMERIC"#;
    let shard = server("a:1", 0, &[OWN]).catalog;
    let joiner = server("b:1", 0, &[foreign]).catalog;
    let reports = [Report::new(&joiner, None), Report::new(&shard, Some(0))];
    let merged = reconcile(&reports, 1).unwrap().catalog;
    assert!(merged.check_undisputed(b"i").is_ok());
    assert!(merged.lost_definitions(&shard).is_empty());
    assert_eq!(merged.lost_definitions(&joiner), [foreign]);
}

#[test]
fn equivalent_indexes_and_dictionaries_get_the_words_of_both() {
    let first = server("a:1", 5, &[OWN, "FT.SYNUPDATE i 1 big large", "FT.DICTADD d one"]);
    let respelled = "FT.CREATE i ON HASH SCHEMA own AS own text WEIGHT 1.0";
    let second = server("b:1", 50, &[respelled, "FT.DICTADD d two"]);
    let mut servers = [first, second];
    join(&mut servers);
    for server in &servers {
        assert!(!server.is_disputed("i"));
        assert_eq!(server.catalog.find(b"i").unwrap().synonyms.of(b"big"), [b"large"]);
        assert_eq!(server.catalog.dictionary(b"d").unwrap().size(), 2);
    }
}

/// Regression: a node that joined a cluster lost its words, because it had no slots yet.
#[test]
fn a_node_without_slots_adds_its_words_but_not_those_that_were_deleted() {
    let mut shard = server("a:1", 5, &[]);
    shard.define("FT.DICTADD d one deleted", &["a:1"]);
    let stale = shard.catalog.clone();
    shard.define("FT.DICTDEL d deleted", &["a:1"]);
    let joiner = server("c:1", 0, &["FT.DICTADD d two"]).catalog;
    let reports = [
        Report::new(&shard.catalog, Some(5)).with_address("a:1"),
        Report::new(&stale, None).with_address("b:1"),
        Report::new(&joiner, None).with_address("c:1"),
    ];
    let merged = reconcile(&reports, 1).unwrap().catalog;
    assert_eq!(Vec::from_iter(merged.dictionary(b"d").unwrap().iter()), [b"one", b"two"]);
}

#[test]
fn definitions_are_compared_by_their_meaning() {
    let parse = |line: &str| Definition::parse("i", &slices(&words(line))).unwrap().0;
    let vector = "v VECTOR HNSW 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2";
    let text = format!("PREFIX 2 a: b: FILTER @n>1 SCHEMA g TAG n NUMERIC {vector}");
    let definition = parse(&text);
    let respelled = "on hash language english score 1.0 filter \"@n > 1\" prefix 2 b: a: schema \
                     v vector hnsw 8 dim 2 m 16 distance_metric l2 type float32 \
                     n as n numeric g tag separator ,";
    assert!(definition.is_equivalent(&parse(respelled)));
    let changes = [
        ("b:", "c:"),
        ("@n>1", "@n>2"),
        ("g TAG", "g TAG CASESENSITIVE"),
        ("g TAG", "g TEXT"),
        ("g TAG", "h AS g TAG"),
        ("g TAG", "g TAG h TAG"),
        ("DIM 2", "DIM 3"),
        ("SCHEMA", "STOPWORDS 0 SCHEMA"),
    ];
    for (from, to) in changes {
        assert!(!definition.is_equivalent(&parse(&text.replace(from, to))), "{to}");
    }
}

/// Returns two shards that have the indexes `i` and `j`, and an alias of the first.
fn fleet() -> [Server; 2] {
    let lines = [OWN, "FT.CREATE j SCHEMA next TEXT", "FT.ALIASADD alias i"];
    let mut servers = [server("a:1", 5, &lines), server("b:1", 5, &[])];
    join(&mut servers);
    servers
}

/// Regression: a drop on a copy of a shard must not follow that copy into the original's fleet.
#[test]
fn a_drop_applies_only_to_the_fleet_that_it_was_made_in() {
    let [live, mut other] = fleet();
    let mut copy = Server { address: "c:1", keys: 50, ..live.clone() };
    copy.define("FT.DROPINDEX i", &["c:1"]);
    let mut servers = [live.clone(), copy];
    join(&mut servers);
    assert!(servers.iter().all(|server| server.has_field("alias", "own")));

    for names in [["a:1", "b:1"], ["first:1", "second:1"]] {
        let mut servers = [live.clone(), other.clone()];
        servers[1].define("FT.DROPINDEX i", &names);
        join(&mut servers);
        assert!(!servers[0].has_field("i", "own"), "with {names:?}");
    }

    other.define("FT.DROPINDEX i", &["a:1", "b:1", "c:1"]);
    let third = Server { address: "c:1", ..other.clone() };
    let mut after_failover = [Server { address: "d:1", ..live }, other, third];
    join(&mut after_failover);
    assert!(!after_failover[0].has_field("i", "own"));
}

#[test]
fn an_alias_that_was_moved_elsewhere_is_disputed_until_it_is_updated() {
    let [live, mut other] = fleet();
    let mut copy = Server { address: "c:1", keys: 50, ..live.clone() };
    copy.define("FT.ALIASUPDATE alias j", &["c:1"]);
    let mut servers = [live.clone(), copy];
    join(&mut servers);
    assert!(servers[0].is_disputed("alias") && !servers[0].is_disputed("i"));
    servers[0].define("FT.ALIASUPDATE alias i", &["a:1", "c:1"]);
    join(&mut servers);
    assert!(servers[1].has_field("alias", "own") && !servers[1].is_disputed("alias"));

    other.define("FT.ALIASUPDATE alias j", &["a:1", "b:1"]);
    let mut servers = [live, other];
    join(&mut servers);
    assert!(servers[0].has_field("alias", "next") && !servers[0].is_disputed("alias"));
}

#[test]
fn an_alias_does_not_replace_an_index_of_its_name() {
    let joiner = server("b:1", 50, &["FT.CREATE j SCHEMA foreign TEXT", "FT.ALIASADD i j"]);
    let mut servers = [server("a:1", 5, &[OWN]), joiner];
    join(&mut servers);
    assert!(servers.iter().all(|server| server.has_field("i", "own") && server.is_disputed("i")));
    servers[0].define("FT.DROPINDEX i", &["a:1", "b:1"]);
    join(&mut servers);
    assert!(servers[1].has_field("j", "foreign") && !servers[1].is_disputed("i"));
}

/// Regression: a replica that has missed changes must get them after a failover, also if only one
/// other shard has them, and if an empty shard has been added meanwhile.
#[test]
fn a_promoted_replica_does_not_undo_the_changes_of_two_shards() {
    for has_new_shard in [false, true] {
        let [stale, mut other] = fleet();
        other.define("FT.ALIASUPDATE alias j", &["a:1", "b:1"]);
        other.define("FT.DROPINDEX i", &["a:1", "b:1"]);
        let mut servers = vec![Server { address: "replica:1", keys: 50, ..stale }, other];
        servers.extend(has_new_shard.then(|| server("new:1", 0, &[])));
        join(&mut servers);
        for server in &servers {
            assert!(!server.has_field("i", "own"), "{}", server.address);
            assert!(server.has_field("alias", "next") && !server.is_disputed("alias"));
        }
    }
}

/// Regression: a drop must stay final for a shard that has missed more drops than are remembered.
#[test]
fn a_shard_with_old_files_does_not_bring_a_dropped_index_back() {
    const BOTH: [&str; 2] = ["a:1", "b:1"];
    let [stale, mut live] = fleet();
    live.define("FT.DROPINDEX i", &BOTH);
    for _ in 0..300 {
        live.define("FT.CREATE brief SCHEMA t TAG", &BOTH);
        live.define("FT.DROPINDEX brief", &BOTH);
    }
    let mut stranger = server("c:1", 5, &[]);
    stranger.define("FT.CREATE k SCHEMA foreign TEXT", &["c:1"]);
    let mut servers = [stale, live, stranger];
    join(&mut servers);
    for server in &servers {
        assert!(!server.has_field("i", "own"), "{}", server.address);
        assert!(server.has_field("j", "next") && server.has_field("k", "foreign"));
    }
}

/// Returns two shards with a dictionary, and a copy of the first that has been changed elsewhere.
fn fleet_and_copy(has_coordinator: bool) -> [Server; 3] {
    let mut servers = fleet();
    for server in &mut servers {
        server.define("FT.DICTADD d one two", &["a:1", "b:1"]);
    }
    let [first, second] = servers;
    let mut copy = Server { address: "c:1", ..first.clone() };
    for line in ["FT.DICTDEL d one", "FT.ALTER i SCHEMA ADD x TAG", "FT.SYNUPDATE i 1 big large"] {
        if has_coordinator {
            copy.define(line, &["c:1"]);
        } else {
            copy.catalog.change(&slices(&words(line)), &Origin::Trusted).unwrap();
        }
    }
    [first, second, copy]
}

/// Regression: a copy of a shard must not remove anything from the fleet that it joins.
#[test]
fn a_fleet_keeps_its_fields_and_words_when_a_changed_copy_joins() {
    for has_coordinator in [false, true] {
        let mut servers = fleet_and_copy(has_coordinator);
        join(&mut servers);
        for server in &servers {
            assert_eq!(server.catalog.dictionary(b"d").unwrap().size(), 2);
            assert_eq!(server.catalog.find(b"i").unwrap().synonyms.of(b"big"), [b"large"]);
            assert!(server.has_field("i", "own") && server.has_field("i", "x"));
            assert!(!server.is_disputed("i"));
        }
    }
}

/// Regression: a copy must not remove the original's words.
#[test]
fn one_shard_and_its_changed_copy_get_the_words_of_both() {
    let [mut live, _, copy] = fleet_and_copy(true);
    live.define("FT.SYNUPDATE i 2 small little", &["a:1"]);
    let mut servers = [live, copy];
    join(&mut servers);
    for server in &servers {
        assert_eq!(server.catalog.dictionary(b"d").unwrap().size(), 2);
        let synonyms = &server.catalog.find(b"i").unwrap().synonyms;
        assert_eq!(synonyms.of(b"big"), [b"large"]);
        assert_eq!(synonyms.of(b"small"), [b"little"]);
    }
}

#[test]
fn a_promoted_replica_does_not_bring_a_deleted_word_back() {
    let [stale, mut other, _] = fleet_and_copy(false);
    other.define("FT.DICTDEL d one", &["a:1", "b:1"]);
    let mut servers = [Server { address: "replica:1", ..stale }, other];
    join(&mut servers);
    assert_eq!(servers[0].catalog.dictionary(b"d").unwrap().size(), 1);
}
