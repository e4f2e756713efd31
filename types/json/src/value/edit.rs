//! Applies one change to a value, at a path of positions.

use std::ops::Range;
use std::sync::Arc;

use super::{Item, Kind, Large, Node, Packer, Value, packed};

/// An edit of one value. Positions count from 0.
#[derive(Clone, Debug)]
pub enum Change {
    /// Replaces a value of any type.
    Replace(Value),
    /// Inserts elements into an array, before a position.
    Insert(usize, Vec<Value>),
    /// Keeps only these elements of an array.
    Keep(Range<usize>),
    /// Appends a member with a new name to an object.
    Add(Vec<u8>, Value),
    /// Removes an item. In an object, the last member takes its position.
    Remove(usize),
}

impl Change {
    /// Returns the values that it inserts.
    pub fn values(&self) -> &[Value] {
        match self {
            Change::Replace(value) | Change::Add(_, value) => std::slice::from_ref(value),
            Change::Insert(_, values) => values,
            Change::Keep(_) | Change::Remove(_) => &[],
        }
    }
}

/// What happens to the value at the end of a path.
#[derive(Clone, Copy)]
enum Edit<'a> {
    Replace(Node<'a>),
    Splice { start: usize, end: usize, items: &'a [Item<'a>] },
}

impl Value {
    /// Changes the value that the positions in `path` lead to. The value must exist and suit the
    /// change, or this may panic. Copies of `self` are not affected.
    pub fn apply(&mut self, path: &[usize], change: Change) {
        let splice = |this: &mut Value, Range { start, end }, items: &[Item]| {
            this.edit(path, Edit::Splice { start, end, items });
        };
        match change {
            Change::Replace(value) if path.is_empty() => *self = value,
            Change::Replace(value) => self.edit(path, Edit::Replace(value.node())),
            Change::Insert(position, values) => {
                let items =
                    values.iter().map(|value| Item { packed_name: &[], value: value.node() });
                splice(self, position..position, &items.collect::<Vec<_>>());
            }
            Change::Keep(range) => {
                let len = self.at(path).len();
                splice(self, range.end..len, &[]);
                splice(self, 0..range.start, &[]);
            }
            Change::Add(name, value) => {
                let len = self.at(path).len();
                let mut packed_name = Vec::new();
                packed::push(&mut packed_name, Kind::String(&name));
                splice(self, len..len, &[Item { packed_name: &packed_name, value: value.node() }]);
            }
            Change::Remove(position) => {
                let container = self.at(path);
                let last = container.len() - 1;
                if container.is_array() || position == last {
                    return splice(self, position..position + 1, &[]);
                }
                let moved = container.item(last).expect("the object has this member");
                let name = moved.packed_name.to_vec();
                let value = moved.value.to_value();
                splice(self, last..last + 1, &[]);
                let moved = Item { packed_name: &name, value: value.node() };
                splice(self, position..position + 1, &[moved]);
            }
        }
    }

    fn at(&self, path: &[usize]) -> Node<'_> {
        path.iter()
            .fold(self.node(), |node, position| node.item(*position).expect("a valid path").value)
    }

    fn edit(&mut self, path: &[usize], edit: Edit) {
        match self {
            Value::Large(large) => edit_large(Arc::make_mut(large), path, edit),
            Value::Packed(_) => *self = Value::with(|out| rewrite(out, self.node(), path, edit)),
        }
    }
}

fn edit_large(large: &mut Large, path: &[usize], edit: Edit) {
    match (path, edit) {
        ([], Edit::Splice { start, end, items }) => {
            large.splice(start..end, false, |_, packer, out| {
                items.iter().for_each(|item| packer.push(out, *item));
            })
        }
        ([], Edit::Replace(_)) => unreachable!("a value is replaced in its parent"),
        (&[position, ref rest @ ..], _) => {
            let is_replaced = rest.is_empty() && matches!(edit, Edit::Replace(_));
            if is_replaced || !large.edit_child(position, |child| edit_large(child, rest, edit)) {
                large.splice(position..position + 1, true, |large, packer, out| {
                    let item = large.items_from(position).next().expect("a valid path");
                    rewrite_item(packer, out, item, rest, edit);
                });
            }
        }
    }
}

/// Appends an edited copy of a value, or returns it if it is large.
fn rewrite(out: &mut Vec<u8>, node: Node, path: &[usize], edit: Edit) -> Option<Arc<Large>> {
    let (start, end) = match (path, edit) {
        ([], Edit::Replace(value)) => return Packer::append(out, value),
        ([], Edit::Splice { start, end, .. }) => (start, end),
        ([position, ..], _) => (*position, position + 1),
    };
    let mut packer = Packer::new(out, node.is_object());
    let mut old = node.items();
    old.by_ref().take(start).for_each(|item| packer.push(out, item));
    if path.is_empty()
        && let Edit::Splice { items, .. } = edit
    {
        items.iter().for_each(|item| packer.push(out, *item));
        old = old.skipping(end - start);
    } else {
        rewrite_item(&mut packer, out, old.next().expect("a valid path"), &path[1..], edit);
    }
    old.for_each(|item| packer.push(out, item));
    packer.finish(out)
}

fn rewrite_item(packer: &mut Packer, out: &mut Vec<u8>, item: Item, path: &[usize], edit: Edit) {
    out.extend_from_slice(item.packed_name);
    let large = rewrite(out, item.value, path, edit);
    packer.end_item(out, large);
}

#[cfg(test)]
#[path = "edit_tests.rs"]
mod tests;
