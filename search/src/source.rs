//! A key's value as an index holds it: a hash or a JSON document, as it was at one time.

use std::sync::Arc;

use ringfort_collections::Hash;
use ringfort_collections::cow::{COUNTS_BYTES, SharedSlice};
use ringfort_collections::defrag::{Defragment, Mover};
use ringfort_heap::rounded_size;
use ringfort_json::read::{self, Kind, Node, SharedDocument};
use ringfort_resp::error::Error;
use ringfort_store::values::hash::HashView;
use ringfort_store::{EntryRef, Hasher, Packing, Value as Stored};

use crate::schema::{Definition, KeyType};
use crate::value::Value;

/// An immutable copy of a key's value, with its expiry time. Later writes to the key do not change
/// it.
#[derive(Clone)]
pub struct Source {
    content: Content,
    /// In Unix milliseconds, or `i64::MAX` without a TTL.
    expire_at: i64,
}

#[derive(Clone)]
enum Content {
    /// A copy, because a listpack is part of its entry. The others share their memory with the key.
    Listpack(Arc<[u8]>),
    Hash(Hash),
    Json(SharedDocument),
}

/// Reads the fields of a [`Source`], except those that have expired by `now`.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a> {
    pub source: &'a Source,
    pub hasher: &'a Hasher,
    /// In Unix milliseconds.
    pub now: i64,
}

/// How the values of a JSON document are returned.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum JsonStyle {
    /// The first match of a path. A number becomes text, with all its digits.
    Text,
    /// The first match, with numbers that can be computed with.
    Typed,
    /// The same, but for an array its first item is used.
    Item,
    /// All matches as a JSON array, as in dialect 3.
    Array,
    /// The same, but one scalar is returned as it is, as dialect 3 does for a SORTABLE field.
    ArrayOrScalar,
    /// Like `Array`, but missing unless `Item` would leave out values.
    Several,
}

impl Defragment for Source {
    fn defragment(&mut self, mover: &mut Mover) {
        match &mut self.content {
            Content::Listpack(bytes) => _ = mover.arc_slice(bytes),
            // These move with their keys.
            Content::Hash(_) | Content::Json(_) => {}
        }
    }
}

impl Source {
    /// Returns `None` unless the entry has this type. Also for a cold one, which an index's scan has
    /// yet to reach and load.
    pub fn of(entry: EntryRef, key_type: KeyType) -> Option<Source> {
        if entry.is_cold() {
            return None;
        }
        let content = match (key_type, entry.value()) {
            (KeyType::Hash, Stored::Packed(Packing::Hash, bytes)) => {
                Content::Listpack(bytes.into())
            }
            (KeyType::Hash, Stored::Hash(hash)) => Content::Hash(hash.clone()),
            (KeyType::Hash, _) => return None,
            (KeyType::Json, value) => Content::Json(SharedDocument::of(value)?),
        };
        Some(Source { content, expire_at: entry.expire_at().unwrap_or(i64::MAX) })
    }

    /// Returns the size of the value.
    pub(crate) fn value_bytes(&self) -> usize {
        match &self.content {
            Content::Listpack(bytes) => bytes.len(),
            _ => self.shared_bytes(),
        }
    }

    /// Estimates how much of the value is new since the version that the index has, up to about
    /// `bytes_max`. Only a JSON document can tell that.
    pub(crate) fn written_bytes(&self, bytes_max: usize) -> Option<usize> {
        let Content::Json(document) = &self.content else { return None };
        Some(document.unshared_bytes(bytes_max))
    }

    /// Returns an upper bound of how much of the value indexing reads. It visits no array.
    pub(crate) fn indexed_bytes(&self, definition: &Definition, hasher: &Hasher) -> usize {
        let filtered = definition.filter.iter().flat_map(|filter| &filter.properties);
        let properties = filtered.chain(&definition.score_field).chain(&definition.language_field);
        let of_properties = properties.map(|name| definition.path_of(name));
        let paths = definition.fields.iter().map(|field| field.path.as_str()).chain(of_properties);
        let Content::Json(document) = &self.content else {
            let reader = Reader { source: self, hasher, now: i64::MIN };
            return paths.filter_map(|name| reader.field(name, <[u8]>::len)).sum();
        };
        let bytes_at = |path: &str| match document.select(enclosing_path(path)) {
            Ok(nodes) => nodes.iter().map(|node| node.memory_bytes()).sum(),
            Err(_) => self.value_bytes(),
        };
        paths.map(bytes_at).sum()
    }

    /// Returns the memory that it shares with the key.
    pub(crate) fn shared_bytes(&self) -> usize {
        match &self.content {
            Content::Listpack(_) => 0,
            Content::Hash(hash) => hash.memory_bytes(),
            Content::Json(document) => document.root().memory_bytes(),
        }
    }

    /// Returns the memory that it does not share with the key.
    pub(crate) fn own_bytes(&self) -> usize {
        match &self.content {
            Content::Listpack(bytes) => rounded_size(COUNTS_BYTES + bytes.len()),
            _ => 0,
        }
    }

    /// Whether an index shares its vectors. Otherwise it has copies.
    pub(crate) fn shares_vectors(&self) -> bool {
        matches!(self.content, Content::Hash(_))
    }

    /// Whether the key itself has expired at `now`, in Unix milliseconds. Fields are not checked.
    pub(crate) fn has_expired(&self, now: i64) -> bool {
        now > self.expire_at
    }

    /// Returns the time after which the key or one of its fields has expired, if there is one.
    pub(crate) fn deadline(&self) -> Option<i64> {
        let of_fields = match &self.content {
            Content::Hash(hash) => hash.next_expiry(),
            _ => None,
        };
        let deadline = self.expire_at.min(of_fields.unwrap_or(i64::MAX));
        if deadline < i64::MAX { Some(deadline) } else { None }
    }
}

impl<'a> Reader<'a> {
    fn hash(self) -> Option<HashView<'a>> {
        let value = match &self.source.content {
            Content::Listpack(bytes) => Stored::Packed(Packing::Hash, bytes),
            Content::Hash(hash) => Stored::Hash(hash),
            Content::Json(_) => return None,
        };
        HashView::new(value, self.now)
    }

    /// Whether it is a hash whose fields have all expired.
    pub fn is_empty(self) -> bool {
        self.hash().is_some_and(|hash| hash.is_empty())
    }

    /// Returns the matches of `path` in a JSON document, or `None` for a hash. An invalid path has
    /// none, as in Redis. One that takes too much work is an error.
    pub fn matches(self, path: &str) -> Result<Option<Vec<Node<'a>>>, Error> {
        let Content::Json(document) = &self.source.content else { return Ok(None) };
        let or_none = |error| read::check_path(path).map_or(Ok(Vec::new()), |()| Err(error));
        document.select(path).or_else(or_none).map(Some)
    }

    /// Whether both certainly have the same values at `path`.
    pub fn has_same(self, other: Reader, path: &str) -> bool {
        match (self.matches(path), other.matches(path)) {
            (Ok(None), Ok(None)) => {
                let compare = |own: &[u8]| other.field(path, |other| own == other) == Some(true);
                self.field(path, compare).unwrap_or_else(|| other.field(path, |_| ()).is_none())
            }
            (Ok(Some(own)), Ok(Some(other))) => {
                own.len() == other.len() && own.into_iter().zip(other).all(is_same_node)
            }
            _ => false,
        }
    }

    /// Calls `read` with the value of a hash's field, if it has one.
    pub fn field<T>(self, name: &str, read: impl FnOnce(&[u8]) -> T) -> Option<T> {
        Some(self.hash()?.get(self.hasher, name.as_bytes())?.value.with_bytes(read))
    }

    /// Returns the value of a hash's field, without a copy if it is long.
    pub fn shared_field(self, name: &str) -> Option<SharedSlice> {
        let Content::Hash(hash) = &self.source.content else {
            return self.field(name, SharedSlice::copy_of);
        };
        self.field(name, |_| hash.share(self.hasher.hash(name.as_bytes()), name.as_bytes()))?
    }

    /// Returns the value of a hash's field or at a JSON path. A path that takes too much work
    /// counts as missing.
    pub fn value(self, path: &str, style: JsonStyle) -> Value {
        self.try_value(path, style).unwrap_or_default()
    }

    /// Like [`Reader::value`], but fails for a JSON path that takes too much work.
    pub fn try_value(self, path: &str, style: JsonStyle) -> Result<Value, Error> {
        let Some(matches) = self.matches(path)? else {
            return Ok(self.field(path, |bytes| Value::text(bytes)).unwrap_or_default());
        };
        let first = matches.first().and_then(|first| match style {
            JsonStyle::Item if first.is_array() => first.items().next().map(|item| item.value),
            _ => Some(*first),
        });
        let Some(first) = first else { return Ok(Value::Missing) };
        let is_scalar = matches.len() == 1 && !first.is_array();
        let is_array = match style {
            JsonStyle::Text | JsonStyle::Typed | JsonStyle::Item => false,
            JsonStyle::Array => true,
            JsonStyle::ArrayOrScalar => !is_scalar,
            JsonStyle::Several if matches.len() > 1 => true,
            JsonStyle::Several if first.is_array() && first.items().nth(1).is_some() => true,
            JsonStyle::Several => return Ok(Value::Missing),
        };
        Ok(match first.kind() {
            _ if is_array => {
                let texts: Vec<_> = matches.into_iter().map(read::text).collect();
                Value::text([&b"["[..], &texts.join(&b','), b"]"].concat())
            }
            Kind::Null => Value::Null,
            Kind::Boolean(is_true) if style != JsonStyle::ArrayOrScalar => Value::boolean(is_true),
            Kind::Number(number) if style != JsonStyle::Text => Value::Number(number.to_float()),
            Kind::String(bytes) => Value::text(bytes),
            _ => Value::text(read::text(first)),
        })
    }

    /// Returns all fields of a hash, or a JSON document as the field `$`.
    pub fn all(self, style: JsonStyle) -> Vec<(Arc<[u8]>, Value)> {
        let Some(hash) = self.hash() else {
            return vec![(b"$"[..].into(), self.value("$", style))];
        };
        let mut fields = Vec::new();
        hash.for_each(|name, field| {
            let value = field.value.with_bytes(|bytes| Value::text(bytes));
            fields.push((name.with_bytes(|bytes| bytes.into()), value));
        });
        fields
    }
}

/// Large containers are the same only if they share their memory.
fn is_same_node(nodes: (Node, Node)) -> bool {
    match nodes {
        (Node::Packed(one), Node::Packed(other)) => one == other,
        (Node::Large(one), Node::Large(other)) => Arc::ptr_eq(one, other),
        _ => false,
    }
}

/// Whether the work of a JSON path can far exceed the document's size, as that of a descent, a
/// filter or a union can.
pub(crate) fn is_costly_path(path: &str) -> bool {
    path.contains("..") || path.contains(['?', ','])
}

/// Returns a path of members' names to a value that contains all matches of `path`.
fn enclosing_path(path: &str) -> &str {
    let end = path.find(['[', '*']).unwrap_or(path.len());
    let names = path[..end].trim_end_matches('.');
    if names.is_empty() || is_costly_path(path) { "$" } else { names }
}
