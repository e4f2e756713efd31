//! The cursor of a SCAN over all backends. Any proxy can continue it, so it carries all state.
//!
//! A *pass* scans one node after another. It has missed no key if each node's scan ran on one
//! process, if those were the processes that had the keys, and if no key has moved meanwhile. The
//! cursor carries a checksum of these three facts, and a pass that fails the check is repeated.
//!
//! While slots are open for a migration, keys move in one direction. A key that is missing when its
//! source is scanned is then at its target for the whole next pass, so a second pass is enough.

use std::collections::BTreeSet;

use md5::{Digest, Md5};

use crate::cluster_slots::Address;

/// The number of values for everything but a node's own cursor. With Ringfort's 36-bit cursors that
/// makes 53 bits, which a JavaScript number can hold.
const VALUES: u64 = 1 << 17;

/// The fewest values that the checksum gets, even if the cursor then needs more bits.
const CHECKSUMS_MIN: u64 = 1 << 10;

/// Where the keys are.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Layout {
    /// Differs after any slot has changed its owner, even if it has returned since.
    pub version: String,
    pub has_open_slots: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cursor {
    /// The index of the node that is being scanned, and that node's cursor.
    pub node: usize,
    pub position: u64,
    nodes: usize,
    is_second_pass: bool,
    /// The sum of the hashes of the layout, of the processes that remain, and of the position.
    checksum: u64,
}

fn hash(text: &str, position: u64) -> u64 {
    let digest = Md5::new().chain_update(text).chain_update(position.to_le_bytes()).finalize();
    u64::from_le_bytes(digest[..8].try_into().expect("a digest has 16 bytes"))
}

fn checksums(nodes: usize) -> u64 {
    (VALUES / (2 * nodes as u64)).max(CHECKSUMS_MIN)
}

impl Cursor {
    /// Starts a scan. `processes` has the run ID of each node.
    pub fn first(layout: &Layout, processes: &[String]) -> Cursor {
        let nodes = processes.len();
        let mut cursor = Cursor { node: 0, position: 0, nodes, is_second_pass: false, checksum: 0 };
        processes.iter().chain([&layout.version]).for_each(|text| cursor.add(text, 0));
        cursor
    }

    /// Decodes a nonzero cursor. One from a different number of nodes fails the check.
    pub fn decode(number: u64, nodes: usize) -> Cursor {
        let rest = (number - 1) / nodes as u64;
        let node = ((number - 1) % nodes as u64) as usize;
        let position = rest / 2 / checksums(nodes);
        let checksum = rest / 2 % checksums(nodes);
        Cursor { node, position, nodes, is_second_pass: rest % 2 == 1, checksum }
    }

    /// Returns `None` if the node's cursor is too large.
    pub fn encode(self) -> Option<u64> {
        let mut number = self.position;
        let pass = self.is_second_pass.into();
        let nodes = self.nodes as u64;
        for (digit, base) in
            [(self.checksum, checksums(self.nodes)), (pass, 2), (self.node as u64, nodes)]
        {
            number = number.checked_mul(base)?.checked_add(digit)?;
        }
        number.checked_add(1)
    }

    /// Handles the `next` cursor from the `process` that has served this one. Returns whether the
    /// pass has ended.
    pub fn advance(&mut self, process: &str, next: u64) -> bool {
        // The term of position 0 is the one that `first` has added for this process.
        let base = checksums(self.nodes);
        self.checksum = (self.checksum + base - hash(process, self.position) % base) % base;
        self.position = next;
        match next {
            0 => self.node += 1,
            _ => self.add(process, next),
        }
        self.node == self.nodes
    }

    /// Returns the start of another pass, if one is needed after this one.
    pub fn next_pass(self, layout: &Layout, processes: &[String]) -> Option<Cursor> {
        let is_valid = self.checksum == hash(&layout.version, 0) % checksums(self.nodes);
        let is_done = is_valid && (self.is_second_pass || !layout.has_open_slots);
        (!is_done).then(|| Cursor { is_second_pass: is_valid, ..Cursor::first(layout, processes) })
    }

    fn add(&mut self, text: &str, position: u64) {
        let base = checksums(self.nodes);
        self.checksum = (self.checksum + hash(text, position) % base) % base;
    }
}

/// A line of a reply to CLUSTER NODES.
struct NodeLine<'a> {
    id: &'a str,
    /// `ip:port@bus-port`, which may be followed by a host name.
    address: &'a str,
    flags: &'a str,
    config_epoch: &'a str,
    slots: Vec<&'a str>,
    /// The slots that are open for a migration, such as `[3->-id]`.
    open_slots: Vec<&'a str>,
}

impl NodeLine<'_> {
    fn parse(line: &str) -> Option<NodeLine<'_>> {
        let words: Vec<&str> = line.split(' ').collect();
        let [id, address, flags, _, _, _, config_epoch, _, ref slots @ ..] = words[..] else {
            return None;
        };
        let (open_slots, slots) = slots.iter().copied().partition(|word| word.starts_with('['));
        Some(NodeLine { id, address, flags, config_epoch, slots, open_slots })
    }

    fn is_working_primary(&self) -> bool {
        let has = |name: &str| self.flags.split(',').any(|flag| flag == name);
        has("master") && !has("fail") && !has("noaddr")
    }
}

/// The replies of a cluster's primaries to CLUSTER NODES.
pub struct ClusterSurvey<'a> {
    /// Each primary's line about itself.
    own: Vec<NodeLine<'a>>,
    others: Vec<NodeLine<'a>>,
}

impl<'a> ClusterSurvey<'a> {
    /// Returns `None` if a node is no longer a primary, or knows another node that has slots.
    pub fn read(replies: &'a [String]) -> Option<ClusterSurvey<'a>> {
        let lines = replies.iter().flat_map(|reply| reply.lines()).filter_map(NodeLine::parse);
        let (own, others) = lines.partition(|line| line.flags.contains("myself,master"));
        let survey = ClusterSurvey { own, others };
        let is_covered = |line: &NodeLine| line.slots.is_empty() || survey.has_asked(line.id);
        let is_complete = survey.own.len() == replies.len() && survey.others.iter().all(is_covered);
        is_complete.then_some(survey)
    }

    /// Returns `None` if a node that has no slots imports one.
    pub fn layout(&self) -> Option<Layout> {
        if !self.unasked_targets().is_empty() {
            return None;
        }
        let mut layout = Layout::default();
        for NodeLine { id, config_epoch, slots, open_slots, .. } in &self.own {
            layout.has_open_slots |= !open_slots.is_empty();
            // A node that regains a slot takes a new config epoch.
            layout.version += &format!("{id} {config_epoch} {}\n", slots.join(" "));
        }
        Some(layout)
    }

    /// Returns the working primaries that import their first slot key by key. They have keys,
    /// although CLUSTER SLOTS omits them.
    pub fn importers(&self) -> Vec<Address> {
        let address_of = |id: &str| {
            let line =
                self.others.iter().find(|line| line.id == id && line.is_working_primary())?;
            Address::parse(line.address.split('@').next()?)
        };
        self.unasked_targets().into_iter().filter_map(address_of).collect()
    }

    fn has_asked(&self, id: &str) -> bool {
        self.own.iter().any(|line| line.id == id)
    }

    /// Returns the IDs of the migrations' targets that are not among the surveyed nodes.
    fn unasked_targets(&self) -> BTreeSet<&'a str> {
        let mut targets = BTreeSet::new();
        for &slot in self.own.iter().flat_map(|line| &line.open_slots) {
            if let Some((_, target)) = slot.trim_end_matches(']').split_once("->-")
                && !self.has_asked(target)
            {
                targets.insert(target);
            }
        }
        targets
    }
}

/// Reads the layout from the replies of a cluster's primaries to CLUSTER NODES. Returns `None` if one
/// is no longer a primary, or knows another node that has or imports slots.
pub fn cluster_layout(replies: &[String]) -> Option<Layout> {
    ClusterSurvey::read(replies)?.layout()
}

#[cfg(test)]
mod tests {
    use ringfort_simulation::Random;

    use super::*;

    const KEYS: u64 = 60;

    /// Three nodes, each of which scans its keys in an order that depends on its process.
    struct Model {
        owners: Vec<usize>,
        processes: Vec<String>,
        layout: Layout,
        /// The source and the target of the open migration.
        migration: (usize, usize),
    }

    impl Model {
        fn scan(&self, node: usize, position: u64) -> (Option<u64>, u64) {
            let key = (position + hash(&self.processes[node], 0) % KEYS) % KEYS;
            (Some(key).filter(|key| self.owners[*key as usize] == node), (position + 1) % KEYS)
        }

        fn disturb(&mut self, random: &mut Random) {
            let (source, target) = self.migration;
            let key = random.index(KEYS as usize);
            match random.index(200) {
                0 => self.processes[random.index(3)].push('+'),
                1 if self.layout.has_open_slots => {
                    self.layout =
                        Layout { version: random.next().to_string(), has_open_slots: false }
                }
                1 => {
                    self.migration = (random.index(3), random.index(3));
                    self.layout.has_open_slots = true;
                }
                _ if self.layout.has_open_slots && self.owners[key] == source => {
                    self.owners[key] = target
                }
                _ => {}
            }
        }
    }

    #[test]
    fn a_scan_finds_every_key_during_failovers_and_migrations() {
        let mut repeated = 0;
        for seed in 1..=300 {
            let random = &mut Random::new(seed);
            let mut model = Model {
                owners: (0..KEYS).map(|_| random.index(3)).collect(),
                processes: ["a", "b", "c"].map(str::to_owned).to_vec(),
                layout: Layout::default(),
                migration: (0, 0),
            };
            let mut found = BTreeSet::new();
            let mut calls = 0;
            let mut next = Some(Cursor::first(&model.layout, &model.processes));
            while let Some(number) = next.map(|cursor| cursor.encode().unwrap()) {
                let mut cursor = Cursor::decode(number, 3);
                let (key, position) = model.scan(cursor.node, cursor.position);
                found.extend(key);
                next = match cursor.advance(&model.processes[cursor.node], position) {
                    true => cursor.next_pass(&model.layout, &model.processes),
                    false => Some(cursor),
                };
                calls += 1;
                if calls < 3 * KEYS {
                    model.disturb(random);
                }
            }
            assert_eq!(found.len() as u64, KEYS, "seed {seed}");
            repeated += usize::from(calls > 3 * KEYS);
        }
        assert!((50..290).contains(&repeated), "{repeated} scans needed another pass");
    }

    #[test]
    fn a_cursor_fits_in_a_javascript_number() {
        for nodes in [1, 3, 64] {
            let cursor = Cursor::first(&Layout::default(), &vec![String::new(); nodes]);
            let last = Cursor { position: (1 << 36) - 1, node: nodes - 1, ..cursor };
            assert!(last.encode().unwrap() <= 1 << 53);
            assert_eq!(Cursor { position: u64::MAX, ..cursor }.encode(), None);
        }
    }

    #[test]
    fn a_cluster_has_a_layout_only_if_all_nodes_with_keys_were_asked() {
        let line = |id, flags, slots| format!("{id} h:1@2 {flags} - 0 0 7 connected{slots}\n");
        let of = |slots| line("a", "myself,master", slots) + &line("b", "master", " 9");
        let other = line("b", "myself,master", " 9");
        let version = "a 7 0-8\nb 7 9\n".to_owned();
        let layout = cluster_layout(&[of(" 0-8 [3->-b]"), other.clone()]);
        assert_eq!(layout, Some(Layout { version, has_open_slots: true }));
        assert_eq!(cluster_layout(&[of(" 0-8 [3->-c]"), other]), None);
        assert_eq!(cluster_layout(&[of(" 0-8")]), None);
        assert_eq!(cluster_layout(&[line("a", "myself,slave", "")]), None);
    }
}
