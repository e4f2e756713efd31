//! The consumer groups of a stream, by name.

use std::collections::BTreeMap;
use std::ops::{Bound, Deref, DerefMut};

use super::group::Group;
use super::memory::tree_bytes;

/// The groups are allocated with the first one, which keeps a stream without groups small.
#[derive(Clone, Debug, Default)]
pub struct Groups(Option<Box<GroupTable>>);

#[derive(Clone, Debug, Default)]
struct GroupTable {
    groups: BTreeMap<Box<[u8]>, Box<Group>>,
    totals: Totals,
}

/// Sums over all of a stream's consumer groups.
#[derive(Clone, Debug, Default)]
struct Totals {
    /// Bytes allocated for the groups and their names.
    bytes: usize,
    /// The number of pending entries that were released by XNACK.
    released: usize,
}

impl Groups {
    pub fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |table| table.groups.len())
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Iterates over a stream's consumer groups, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &Group)> {
        self.iter_from(Bound::Unbounded)
    }

    /// Iterates over the groups sorted by name, starting at `start`.
    pub fn iter_from(&self, start: Bound<&[u8]>) -> impl Iterator<Item = (&[u8], &Group)> {
        let groups =
            self.0.as_ref().map(|it| it.groups.range::<[u8], _>((start, Bound::Unbounded)));
        groups.into_iter().flatten().map(|(name, group)| (&name[..], &**group))
    }

    pub fn get(&self, name: &[u8]) -> Option<&Group> {
        self.0.as_ref()?.groups.get(name).map(|group| &**group)
    }

    pub fn get_mut(&mut self, name: &[u8]) -> Option<GroupMut<'_>> {
        let GroupTable { groups, totals } = self.0.as_deref_mut()?;
        Some(GroupMut::new(groups.get_mut(name)?, totals))
    }

    /// Calls `f` with the name of each group and mutable access to it.
    pub fn for_each_mut(&mut self, mut f: impl FnMut(&[u8], &mut Group)) {
        let Some(GroupTable { groups, totals }) = self.0.as_deref_mut() else { return };
        for (name, group) in groups {
            f(name, &mut GroupMut::new(group, totals));
        }
    }

    /// Whether any group has a pending entry that was released by XNACK. O(1).
    pub fn has_released(&self) -> bool {
        self.0.as_ref().is_some_and(|table| table.totals.released > 0)
    }

    /// Adds a consumer group to a stream. Returns `false` and changes nothing if the name is taken.
    pub fn insert(&mut self, name: &[u8], group: Group) -> bool {
        let table = self.0.get_or_insert_default();
        if table.groups.contains_key(name) {
            return false;
        }
        table.totals.bytes += whole_bytes(name, &group);
        table.totals.released += group.released_len();
        table.groups.insert(name.into(), Box::new(group));
        true
    }

    /// Removes and returns a group, so that the caller can free a large one incrementally.
    pub fn remove(&mut self, name: &[u8]) -> Option<Box<Group>> {
        let table = self.0.as_mut()?;
        let group = table.groups.remove(name)?;
        table.totals.bytes -= whole_bytes(name, &group);
        table.totals.released -= group.released_len();
        if table.groups.is_empty() {
            self.0 = None;
        }
        Some(group)
    }

    /// Approximate allocated memory in bytes, counting shared parts in full. O(1).
    pub fn memory_bytes(&self) -> usize {
        let Some(table) = &self.0 else { return 0 };
        size_of::<GroupTable>()
            + table.totals.bytes
            + tree_bytes::<Box<[u8]>, Box<Group>>(self.len())
    }

    /// Frees about `budget` pending entries or consumers and returns whether any remain. After the
    /// first call, no other method may be used.
    pub fn drop_some(&mut self, budget: usize) -> bool {
        let Some(table) = &mut self.0 else { return false };
        let mut left = budget;
        while let Some(mut last) = table.groups.last_entry() {
            if last.get_mut().drop_parts(&mut left) {
                return true;
            }
            last.remove();
        }
        false
    }
}

fn whole_bytes(name: &[u8], group: &Group) -> usize {
    name.len() + size_of::<Group>() + group.memory_bytes()
}

/// Mutable access to a stream's consumer group. Dropping this guard updates the stream's totals.
#[derive(Debug)]
pub struct GroupMut<'a> {
    group: &'a mut Group,
    totals: &'a mut Totals,
    before: Totals,
}

impl<'a> GroupMut<'a> {
    fn new(group: &'a mut Group, totals: &'a mut Totals) -> Self {
        let before = Totals { bytes: group.memory_bytes(), released: group.released_len() };
        GroupMut { group, totals, before }
    }
}

impl Deref for GroupMut<'_> {
    type Target = Group;

    fn deref(&self) -> &Group {
        self.group
    }
}

impl DerefMut for GroupMut<'_> {
    fn deref_mut(&mut self) -> &mut Group {
        self.group
    }
}

impl Drop for GroupMut<'_> {
    fn drop(&mut self) {
        let GroupMut { group, totals, before } = self;
        totals.bytes = totals.bytes + group.memory_bytes() - before.bytes;
        totals.released = totals.released + group.released_len() - before.released;
    }
}
