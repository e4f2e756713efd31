//! Simulates the catalogs of nodes that join a fleet, leave it, are used elsewhere and return,
//! while the messages of several coordinators are delayed and lost.

use std::collections::{BTreeMap, BTreeSet};

use proptest::collection::vec;
use proptest::prelude::*;
use ringfort_commands::testing::words;
use ringfort_resp::args::OwnedArgs;
use ringfort_resp::{Protocol, Reply};

use super::slices;
use crate::catalog::installation::{Installation, Payload};
use crate::catalog::merge::Difference;
use crate::catalog::reconcile::{Report, Summary, reconcile};
use crate::catalog::{Catalog, Origin, Stamp, share_record};
use crate::words::Words;

const NODES: usize = 4;
const NAMES: usize = 3;

/// The keys of each node that has slots.
const KEYS: [Option<usize>; NODES] = [Some(9), Some(0), None, None];

/// The fleet's indexes have the first field, and those from elsewhere the second.
const OWN_FIELD: &str = "own";
const FOREIGN_FIELD: &str = "foreign";

#[derive(Clone, Debug)]
enum Event {
    /// A coordinator reads the members' catalogs, and sends the merged one.
    Reconcile,
    Create {
        name: usize,
    },
    Drop {
        name: usize,
    },
    Deliver {
        message: usize,
    },
    Lose {
        message: usize,
    },
    JoinOrLeave {
        node: usize,
    },
    /// These happen on a node outside the fleet.
    CreateElsewhere {
        node: usize,
        name: usize,
    },
    DropElsewhere {
        node: usize,
        name: usize,
    },
    FlushElsewhere {
        node: usize,
    },
}

struct Message {
    node: usize,
    /// An _FT.INSTALL.
    command: OwnedArgs,
}

/// Node 0 has all keys, and never leaves.
struct Fleet {
    catalogs: Vec<Catalog>,
    /// The encoding of each catalog that a change has led to, on any node.
    changed: BTreeMap<Stamp, Vec<u8>>,
    members: BTreeSet<usize>,
    in_flight: Vec<Message>,
    seeds: u64,
    /// The indexes that have been created in the fleet, and not dropped there.
    expected: BTreeSet<String>,
    /// The names that have ever been created elsewhere.
    foreign: BTreeSet<String>,
}

fn change(catalog: &mut Catalog, line: &str) -> bool {
    catalog.change(&slices(&words(line)), &Origin::Trusted).is_ok()
}

fn has_field(catalog: &Catalog, index: &str, field: &str) -> bool {
    let entry = catalog.find(index.as_bytes());
    entry.is_ok_and(|entry| entry.definition.field_named(field.as_bytes()).is_some())
}

/// Whether the shards keep different definitions of an index.
fn has_dispute(catalog: &Catalog) -> bool {
    (0..NAMES).any(|name| catalog.check_undisputed(format!("i{name}").as_bytes()).is_err())
}

impl Fleet {
    fn new() -> Fleet {
        Fleet {
            catalogs: vec![Catalog::default(); NODES],
            changed: BTreeMap::new(),
            members: BTreeSet::from([0, 1]),
            in_flight: Vec::new(),
            seeds: 0,
            expected: BTreeSet::new(),
            foreign: BTreeSet::new(),
        }
    }

    fn new_seed(&mut self) -> u64 {
        self.seeds += 1;
        self.seeds
    }

    /// Returns the merged catalog, and the messages that install it.
    fn read_catalogs(&mut self) -> (Catalog, Vec<Message>) {
        let seed = self.new_seed();
        let report = |node: &usize| Report::new(&self.catalogs[*node], KEYS[*node]);
        let reports: Vec<_> = self.members.iter().map(report).collect();
        let reconciled = reconcile(&reports, seed).unwrap();
        let catalog = Catalog::decode(reconciled.encoded_for(0)).unwrap();
        let mut messages = Vec::new();
        for (position, node) in self.members.iter().enumerate() {
            let installation = Installation::replacing(reconciled.stamps[position]);
            let command = installation.command(Payload::Catalog(reconciled.encoded_for(position)));
            messages.push(Message { node: *node, command });
        }
        (catalog, messages)
    }

    fn deliver(&mut self, Message { node, command }: Message) {
        let words: Vec<_> = command.args().iter().collect();
        let (installation, payload) = Installation::parse(Words::new(&words[1..])).unwrap();
        let own = &mut self.catalogs[node];
        match payload {
            Payload::Catalog(encoded) => {
                let given = Catalog::decode(encoded).unwrap();
                if installation.is_accepted(own.stamp(), given.stamp(), true) {
                    *own = given;
                }
            }
            Payload::Change { command, seed, .. }
                if installation.accepts_change(own.stamp(), true) =>
            {
                own.change(command, &Origin::Trusted).unwrap();
                // As on a replica.
                let record = share_record::command(seed);
                own.change(&record.args().iter().collect::<Vec<_>>(), &Origin::Trusted).unwrap();
                if has_dispute(own) {
                    return;
                }
                assert!(own.is_shared(), "node {node} has an item without a lineage");
                let expected = self.changed.get(&own.stamp());
                assert_eq!(
                    Some(&own.encode()),
                    expected,
                    "node {node} differs from the coordinator"
                );
            }
            Payload::Change { .. } => {}
        }
    }

    fn settle(&mut self) -> Catalog {
        let (catalog, messages) = self.read_catalogs();
        messages.into_iter().for_each(|message| self.deliver(message));
        catalog
    }

    /// Returns whether the command has succeeded. Only node 0 gets the change at once.
    fn define(&mut self, line: &str) -> bool {
        let before = self.settle();
        let mut catalog = before.clone();
        if !change(&mut catalog, line) {
            return false;
        }
        let seed = self.new_seed();
        catalog.share_last_change(seed);
        self.changed.insert(catalog.stamp(), catalog.encode());
        let words = words(line);
        let payload = Payload::Change { command: &slices(&words), seed, recipients: "" };
        let command = Installation::replacing(before.stamp()).command(payload);
        for node in self.members.iter().skip(1) {
            self.in_flight.push(Message { node: *node, command: command.clone() });
        }
        self.deliver(Message { node: 0, command });
        true
    }

    fn take_message(&mut self, number: usize) -> Option<Message> {
        let position = number.checked_rem(self.in_flight.len())?;
        Some(self.in_flight.remove(position))
    }

    fn run(&mut self, event: Event) {
        match event {
            Event::Reconcile => {
                let (_, messages) = self.read_catalogs();
                self.in_flight.extend(messages);
            }
            Event::Create { name } => {
                let is_created = self.define(&format!("FT.CREATE i{name} SCHEMA {OWN_FIELD} TEXT"));
                if is_created {
                    self.expected.insert(format!("i{name}"));
                }
            }
            Event::Drop { name } => {
                self.define(&format!("FT.DROPINDEX i{name}"));
                self.expected.remove(&format!("i{name}"));
            }
            Event::Deliver { message } => {
                if let Some(message) = self.take_message(message) {
                    self.deliver(message);
                }
            }
            Event::Lose { message } => drop(self.take_message(message)),
            Event::JoinOrLeave { node } => {
                let has_left = self.members.remove(&node);
                if !has_left {
                    self.members.insert(node);
                }
            }
            Event::CreateElsewhere { node, name } if !self.members.contains(&node) => {
                let line = format!("FT.CREATE i{name} SCHEMA {FOREIGN_FIELD} TEXT");
                change(&mut self.catalogs[node], &line);
                self.foreign.insert(format!("i{name}"));
            }
            Event::DropElsewhere { node, name } if !self.members.contains(&node) => {
                change(&mut self.catalogs[node], &format!("FT.DROPINDEX i{name}"));
            }
            Event::FlushElsewhere { node } if !self.members.contains(&node) => {
                self.catalogs[node] = self.catalogs[node].flushed();
            }
            _ => {}
        }
    }

    fn check(&self, catalog: &Catalog) {
        for name in (0..NAMES).map(|name| format!("i{name}")) {
            let is_expected = self.expected.contains(&name);
            assert_eq!(has_field(catalog, &name, OWN_FIELD), is_expected, "the index {name}");
            if has_field(catalog, &name, FOREIGN_FIELD) {
                assert!(self.foreign.contains(&name), "{name} has not been created");
            }
        }
    }
}

fn event() -> impl Strategy<Value = Event> {
    let node = || 1..NODES;
    let name = || 0..NAMES;
    prop_oneof![
        Just(Event::Reconcile),
        name().prop_map(|name| Event::Create { name }),
        name().prop_map(|name| Event::Drop { name }),
        any::<usize>().prop_map(|message| Event::Deliver { message }),
        any::<usize>().prop_map(|message| Event::Lose { message }),
        node().prop_map(|node| Event::JoinOrLeave { node }),
        (node(), name()).prop_map(|(node, name)| Event::CreateElsewhere { node, name }),
        (node(), name()).prop_map(|(node, name)| Event::DropElsewhere { node, name }),
        node().prop_map(|node| Event::FlushElsewhere { node }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn an_index_lasts_from_its_creation_to_its_drop(events in vec(event(), 0..60)) {
        let mut fleet = Fleet::new();
        for event in events {
            fleet.run(event);
            let (merged, _) = fleet.read_catalogs();
            fleet.check(&merged);
        }
        // The remedy for a dispute.
        for name in 0..NAMES {
            if fleet.settle().check_undisputed(format!("i{name}").as_bytes()).is_err() {
                fleet.run(Event::Drop { name });
            }
        }
        let settled = fleet.settle();
        fleet.check(&settled);
        for node in &fleet.members {
            assert_eq!(fleet.catalogs[*node].encode(), settled.encode(), "node {node}");
        }
        assert_eq!(fleet.settle().stamp(), settled.stamp(), "a settled fleet changes");
    }
}

fn catalog_of(lines: &[&str]) -> Catalog {
    let mut catalog = Catalog::default();
    for line in lines {
        assert!(change(&mut catalog, line), "{line}");
    }
    catalog
}

fn merged(shards: &[(&Catalog, Option<usize>)]) -> Catalog {
    let reports: Vec<_> =
        shards.iter().map(|(catalog, keys)| Report::new(catalog, *keys)).collect();
    reconcile(&reports, 7).unwrap().catalog
}

#[test]
fn the_later_change_of_each_item_remains() {
    let mut shared = catalog_of(&["FT.CREATE a SCHEMA t TEXT", "FT.DICTADD d one"]);
    shared.share(1);
    let mut first = shared.clone();
    change(&mut first, "FT.DICTADD d two");
    let mut second = shared.clone();
    change(&mut second, "FT.SYNUPDATE a group big large");
    change(&mut second, "FT.ALIASADD alias a");
    let differences = merged(&[(&first, Some(9)), (&second, Some(1))]).differences(&shared);
    let listed: Vec<_> = differences.iter().map(|(item, how)| (item.to_string(), *how)).collect();
    let expected = [
        (r#"index "a""#, Difference::Changed),
        (r#"alias "alias""#, Difference::Created),
        (r#"dictionary "d""#, Difference::Changed),
    ];
    assert_eq!(listed, expected.map(|(item, how)| (item.to_owned(), how)));
}

#[test]
fn a_drop_in_another_cluster_does_not_follow_a_node_without_slots() {
    let mut live = catalog_of(&["FT.CREATE a SCHEMA t TEXT"]);
    live.share(1);
    let mut returned = live.clone();
    change(&mut returned, "FT.DROPINDEX a");
    returned.share_last_change(2);
    assert!(merged(&[(&live, Some(0)), (&returned, None)]).find(b"a").is_ok());
    assert!(merged(&[(&live, Some(0)), (&returned, Some(0))]).find(b"a").is_err());
}

#[test]
fn the_latest_catalog_is_valid_while_a_shard_has_an_earlier_release() {
    let upgraded = catalog_of(&["FT.CREATE a SCHEMA t TEXT"]);
    let reply = super::parsed(b"*2\r\n:1\r\n$12\r\n*2\r\n:2\r\n:0\r\n\r\n");
    let after_drop = Report::parse(&reply).unwrap();
    let reconciled = reconcile(&[Report::new(&upgraded, Some(5)), after_drop], 7).unwrap();
    assert!(reconciled.catalog.is_empty());
}

#[test]
fn a_copy_from_before_the_first_merge_does_not_undo_an_alteration() {
    let stale = catalog_of(&["FT.CREATE a SCHEMA t TEXT"]);
    let mut altered = stale.clone();
    change(&mut altered, "FT.ALTER a SCHEMA ADD g TAG");
    altered.share_last_change(1);
    assert_eq!(altered.stamp().version, stale.stamp().version + 1);
    assert!(has_field(&merged(&[(&stale, Some(9)), (&altered, Some(1))]), "a", "g"));
}

/// Regression: a copy of a shard was used for tests, flushed, and added to the original's fleet.
#[test]
fn a_flushed_node_has_no_drops_to_apply() {
    let mut live = catalog_of(&["FT.CREATE a SCHEMA t TEXT"]);
    live.share(1);
    let mut copy = live.clone();
    change(&mut copy, "FT.DROPINDEX a");
    copy.share_last_change(2);
    assert!(has_field(&merged(&[(&live, Some(9)), (&copy.flushed(), Some(0))]), "a", "t"));
}

#[test]
fn what_a_node_has_done_alone_does_not_replace_the_changes_of_the_fleet() {
    let mut before = catalog_of(&["FT.CREATE a SCHEMA t TEXT", "FT.ALIASADD current a"]);
    before.share(1);
    let mut live = before.clone();
    change(&mut live, "FT.ALTER a SCHEMA ADD own TAG");
    live.share_last_change(2);
    let mut returned = before.clone();
    for line in [
        "FT.ALTER a SCHEMA ADD x TAG",
        "FT.ALTER a SCHEMA ADD y TAG",
        "FT.ALIASDEL current",
        "FT.CREATE current SCHEMA z TAG",
    ] {
        assert!(change(&mut returned, line), "{line}");
    }
    assert!(has_field(&merged(&[(&live, Some(9)), (&returned, None)]), "current", "own"));
    let with_slots = merged(&[(&live, Some(9)), (&returned, Some(0))]);
    assert!(has_field(&with_slots, "a", "own"));
    assert!(with_slots.check_undisputed(b"a").is_err());
}

#[test]
fn a_shared_drop_is_final_for_the_aliases_too() {
    let mut before = catalog_of(&["FT.CREATE a SCHEMA t TEXT", "FT.ALIASADD current a"]);
    before.share(1);
    let mut live = before.clone();
    change(&mut live, "FT.DROPINDEX a");
    assert_eq!(live.last_differences(&before), live.differences(&before));
    live.share_last_change(2);
    change(&mut live, "FT.CREATE a SCHEMA own TAG");
    live.share_last_change(3);
    let result = merged(&[(&before, Some(9)), (&live, Some(0))]);
    assert!(has_field(&result, "a", "own"));
    assert!(result.find(b"current").is_err());
}

#[test]
fn a_client_cannot_send_the_record_of_a_shared_change() {
    let mut catalog = catalog_of(&["FT.CREATE a SCHEMA t TEXT"]);
    let before = catalog.encode();
    let record = share_record::command(1);
    let words: Vec<_> = record.args().iter().collect();
    catalog.change(&words, &Origin::Client(&|_| Ok(()))).unwrap();
    assert_eq!(catalog.encode(), before);
}

#[test]
fn a_coordinator_catches_up_with_the_changes_that_a_shard_remembers() {
    let mut versions = vec![Catalog::default()];
    for seed in 0..100 {
        let mut shard = versions[versions.len() - 1].clone();
        let before = shard.stamp();
        let line = match seed % 3 {
            2 => format!("FT.DROPINDEX i{} DD", seed - 1),
            _ => format!("FT.CREATE i{seed} SCHEMA t TEXT"),
        };
        assert!(change(&mut shard, &line), "{line}");
        shard.share_last_change(seed);
        shard.remember_change(before, &slices(&words(&line)), seed);
        versions.push(shard);
    }
    let shard = &versions[100];
    for missed in [0, 1, 64, 65] {
        let mut known = versions[100 - missed].clone();
        let changes = shard.changes_since(known.stamp());
        let summary =
            Summary { stamp: shard.stamp(), owns_slots: true, is_replica: false, changes };
        let mut bytes = Vec::new();
        summary.write(&mut Reply::new(&mut bytes, Protocol::Resp2));
        let received = Summary::parse(&super::parsed(&bytes)).unwrap();
        assert_eq!(received, summary);
        known.replay(&received.changes).unwrap();
        assert_eq!(known.encode() == shard.encode(), missed <= 64, "after {missed} missed changes");
    }
}

/// AOFs contain such records, and shards of different releases must get the same stamp from them.
#[test]
fn the_record_of_a_shared_change_keeps_its_meaning() {
    let catalog = catalog_of(&["FT.CREATE a SCHEMA t TEXT", "FT._ALIASDELIFX ringfort-shared-7"]);
    assert!(catalog.is_shared());
    assert_eq!(catalog.stamp(), Stamp { version: 1, digest: 17_076_606_925_443_632_850 });
}
