//! Describes the changes of a write by commands of the common subset.
//!
//! Each change becomes one command with the path of its value. If one has no such path, or if it is
//! shorter, a single JSON.SET stores the smallest value that encloses all changes.

use ringfort_core::command::cost;
use ringfort_core::keyspace::keys::Keys;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_store::Key;

use super::{Propagation, common};
use crate::print;
use crate::value::{Change, Kind, Node, Value};

const PRINT_NS_PER_BYTE: usize = 3;
/// About the size of a command's name, key and framing.
const COMMAND_BYTES: usize = 48;
/// A shorter string is replaced rather than appended to.
const APPENDED_TO_BYTES_MIN: usize = 64;

/// A command without its key.
pub struct Effect {
    name: &'static str,
    path: Vec<u8>,
    arguments: Vec<Vec<u8>>,
}

impl Effect {
    /// Returns a JSON.SET of the whole document, which prints all of `value`.
    pub fn set_root(value: Node) -> Effect {
        Effect::set(b"$".to_vec(), value)
    }

    fn set(path: Vec<u8>, value: Node) -> Effect {
        Effect { name: "JSON.SET", path, arguments: vec![print::text(value)] }
    }

    fn with_indexes(name: &'static str, path: Vec<u8>, indexes: &[usize]) -> Effect {
        let arguments = indexes.iter().map(|index| index.to_string().into_bytes()).collect();
        Effect { name, path, arguments }
    }

    fn bytes(&self) -> usize {
        COMMAND_BYTES + self.path.len() + self.arguments.iter().map(Vec::len).sum::<usize>()
    }

    /// Propagates the command for `key`.
    pub fn send(&self, keys: &mut Keys, key: &Key) {
        let front = [self.name.as_bytes(), key.bytes, &self.path];
        keys.propagate_list(&front, self.arguments.iter().map(Vec::as_slice));
    }
}

/// The changes so far to one document.
#[derive(Default)]
pub struct Effects {
    list: Vec<Effect>,
    list_bytes: usize,
    /// The list lacks changes, so only the enclosing value describes them.
    is_incomplete: bool,
    /// The positions that lead to the smallest value that encloses all changes.
    enclosing: Option<Vec<usize>>,
}

impl Effects {
    /// Records a change that is about to be made to the value at `positions` in `root`. Fails if
    /// printing the commands would exceed the thread's cost limit.
    pub fn record(&mut self, root: Node, positions: &[usize], change: &Change) -> CommandResult {
        let enclosing = self.enclosing.get_or_insert_with(|| positions.to_vec());
        enclosing.truncate(enclosing.iter().zip(positions).take_while(|(a, b)| a == b).count());
        // This bounds the list's memory.
        self.is_incomplete |= self.list_bytes > 2 * root.memory_bytes();
        if self.is_incomplete {
            return Ok(());
        }
        let added: usize = change.values().iter().map(|value| value.node().memory_bytes()).sum();
        cost::check(self.list_bytes + added, PRINT_NS_PER_BYTE)?;
        if let Some((parent, change)) = widened(root, positions, change) {
            return self.record(root, parent, &change);
        }
        let Located { path, node, depth } = locate(root, positions);
        let first = self.list.len();
        self.is_incomplete = depth < positions.len() || self.push(path, node, change).is_none();
        self.list_bytes += self.list[first..].iter().map(Effect::bytes).sum::<usize>();
        Ok(())
    }

    /// Lists the commands for a change of `node`, unless a member's name has no common spelling.
    fn push(&mut self, mut path: Vec<u8>, node: Node, change: &Change) -> Option<()> {
        let effect = match change {
            Change::Replace(value) => match appended(node, value.node()) {
                Some(suffix) => {
                    Effect { name: "JSON.STRAPPEND", ..Effect::set(path, suffix.node()) }
                }
                None => Effect::set(path, value.node()),
            },
            Change::Insert(position, values) => {
                let mut effect = Effect::with_indexes("JSON.ARRINSERT", path, &[*position]);
                effect.arguments.extend(values.iter().map(|value| print::text(value.node())));
                effect
            }
            Change::Keep(range) => {
                let bounds = if range.is_empty() { [1, 0] } else { [range.start, range.end - 1] };
                Effect::with_indexes("JSON.ARRTRIM", path, &bounds)
            }
            Change::Add(name, value) => {
                if !common::is_new_name(name) {
                    self.prepare_member(path.clone(), node, name)?;
                }
                common::push_name(&mut path, name)?;
                Effect::set(path, value.node())
            }
            Change::Remove(position) if node.is_array() => {
                Effect::with_indexes("JSON.ARRPOP", path, &[*position])
            }
            // With JSON.DEL of the root's last member, Redis would delete the key.
            Change::Remove(_) if node.len() == 1 => Effect::with_indexes("JSON.CLEAR", path, &[]),
            Change::Remove(position) => {
                common::push_name(&mut path, node.item(*position)?.name())?;
                Effect::with_indexes("JSON.DEL", path, &[])
            }
        };
        self.list.push(effect);
        Some(())
    }

    /// Lists two commands that add the member `name` on Valkey, and cancel each other on Redis.
    /// They set and delete its form for a JSON Pointer, which Valkey decodes only to add a member.
    fn prepare_member(&mut self, mut path: Vec<u8>, object: Node, name: &[u8]) -> Option<()> {
        let encoded = str::from_utf8(name).ok()?.replace('~', "~0").replace('/', "~1");
        if object.len() == 0 || object.member(encoded.as_bytes()).is_some() {
            return None;
        }
        common::push_name(&mut path, encoded.as_bytes())?;
        self.list.push(Effect::set(path.clone(), Value::of(Kind::Null).node()));
        self.list.push(Effect::with_indexes("JSON.DEL", path, &[]));
        Some(())
    }

    /// Whether [`Effects::finish`] needs the document with all changes.
    pub fn needs_result(&self) -> bool {
        self.is_incomplete || self.list.len() > 1
    }

    /// Returns the listed commands, or one JSON.SET if they are incomplete or larger. `result` is
    /// read only if [`Effects::needs_result`]. Fails if printing the value would exceed the
    /// thread's cost limit.
    pub fn finish(mut self, result: Node) -> Result<Propagation, Error> {
        if let Some(positions) = &self.enclosing
            && self.needs_result()
        {
            let Located { path, node, .. } = locate(result, positions);
            if self.is_incomplete || node.memory_bytes() < self.list_bytes {
                cost::check(node.memory_bytes(), PRINT_NS_PER_BYTE)?;
                self.list = vec![Effect::set(path, node)];
            }
        }
        let replaces_root =
            self.list.iter().any(|effect| effect.name == "JSON.SET" && effect.path == b"$");
        Ok(Propagation { effects: Some(self.list), replaces_root })
    }
}

/// A value with its path in the common subset.
struct Located<'a> {
    path: Vec<u8>,
    node: Node<'a>,
    /// The number of steps in `path`.
    depth: usize,
}

/// Follows `positions` as far as a common path can.
fn locate<'a>(root: Node<'a>, positions: &[usize]) -> Located<'a> {
    let mut path = b"$".to_vec();
    let mut node = root;
    for (depth, position) in positions.iter().enumerate() {
        let item = node.item(*position).expect("a valid path");
        if node.is_array() {
            path.extend_from_slice(format!("[{position}]").as_bytes());
        } else if common::push_name(&mut path, item.name()).is_none() {
            return Located { path, node, depth };
        }
        node = item.value;
    }
    Located { path, node, depth: positions.len() }
}

/// Redis 8.8.0 crashes if JSON.SET replaces an array's only number by a value of another type.
/// Returns such a change as one of the array.
fn widened<'p>(
    root: Node,
    positions: &'p [usize],
    change: &Change,
) -> Option<(&'p [usize], Change)> {
    let Change::Replace(value) = change else { return None };
    let [parent @ .., 0] = positions else { return None };
    let is_number = |node: Node| matches!(node.kind(), Kind::Number(_));
    let array = parent.iter().try_fold(root, |node, position| Some(node.item(*position)?.value))?;
    let is_single = array.is_array() && array.item(1).is_none();
    if !is_single || !is_number(array.item(0)?.value) || is_number(value.node()) {
        return None;
    }
    let mut new = array.to_value();
    new.apply(&[0], change.clone());
    Some((parent, Change::Replace(new)))
}

/// Returns the suffix, if `new` is the long string `old` with one.
fn appended(old: Node, new: Node) -> Option<Value> {
    let Kind::String(old) = old.kind() else { return None };
    let Kind::String(new) = new.kind() else { return None };
    let suffix = new.strip_prefix(old)?;
    if old.len() < APPENDED_TO_BYTES_MIN || !common::is_appendable(new) {
        return None;
    }
    Some(Value::of(Kind::String(suffix)))
}
