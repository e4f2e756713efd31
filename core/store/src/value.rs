//! Value types and encodings, with the names that Redis uses for them.

use ringfort_collections::defrag::Mover;
use ringfort_collections::{Hash, LargeSortedSet, List, Set, Stream};

use super::extension::ExtensionValue;
use super::garbage::DropSome;

/// A string of at most this many bytes reports the encoding `embstr` unless it was modified in
/// place, as in Redis.
pub(super) const EMBSTR_BYTES_MAX: usize = 44;

/// A borrowed value: a string, a small collection packed into one byte slice, or a large
/// collection.
#[derive(Clone, Copy, Debug)]
pub enum Value<'a> {
    String(StringValue<'a>),
    /// A small collection packed as a listpack or an intset. It is never empty, except during an
    /// edit.
    Packed(Packing, &'a [u8]),
    List(&'a List),
    Set(&'a Set),
    Hash(&'a Hash),
    SortedSet(&'a LargeSortedSet),
    Stream(&'a Stream),
    Extension(&'a dyn ExtensionValue),
}

/// A borrowed string value, stored as bytes or as an integer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StringValue<'a> {
    Bytes(&'a [u8]),
    /// A string that is the canonical decimal form of this number.
    Integer(i64),
}

/// The data type of a value, as TYPE reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Type {
    String,
    List,
    Set,
    SortedSet,
    Hash,
    Stream,
    /// Any [extension](crate::extension) type.
    Extension,
}

/// The formats of small collections that are packed into one byte string: listpacks and intsets.
/// They are byte for byte those used in RDB.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Packing {
    /// A small list, stored as a listpack of its elements.
    List,
    /// A set of integers, stored as an intset.
    Intset,
    /// A listpack of set members.
    Set,
    /// A small hash, stored as a listpack of fields, each followed by its value.
    Hash,
    /// A small sorted set, stored as a listpack of members, each followed by its score, sorted by
    /// score.
    SortedSet,
}

impl Packing {
    /// Returns the type of a collection in this format.
    pub fn value_type(self) -> Type {
        match self {
            Packing::List => Type::List,
            Packing::Intset | Packing::Set => Type::Set,
            Packing::Hash => Type::Hash,
            Packing::SortedSet => Type::SortedSet,
        }
    }

    /// Returns the bytes of an empty listpack or intset, whichever this format uses.
    pub fn empty(self) -> &'static [u8] {
        match self {
            // Header: 2 bytes per element, 0 elements.
            Packing::Intset => &[2, 0, 0, 0, 0, 0, 0, 0],
            // Total length 7, 0 elements, terminator.
            _ => &[7, 0, 0, 0, 0, 0, 0xff],
        }
    }

    /// Whether `packed` has no elements. Unlike a comparison with [`Self::empty`], this accepts
    /// intsets of any width.
    pub fn is_empty(self, packed: &[u8]) -> bool {
        packed.len() <= self.empty().len()
    }
}

/// A collection in its large representation, as opposed to a listpack or an intset.
#[derive(Clone, Debug)]
pub enum LargeValue {
    List(Box<List>),
    Set(Box<Set>),
    Hash(Box<Hash>),
    SortedSet(Box<LargeSortedSet>),
    Stream(Box<Stream>),
    Extension(Box<dyn ExtensionValue>),
}

impl DropSome for LargeValue {
    fn drop_some(&mut self, budget: usize) -> bool {
        match self {
            LargeValue::List(list) => list.drop_some(budget),
            LargeValue::Set(set) => set.drop_some(budget),
            LargeValue::Hash(hash) => hash.drop_some(budget),
            LargeValue::SortedSet(sorted_set) => sorted_set.drop_some(budget),
            LargeValue::Stream(stream) => stream.drop_some(budget),
            LargeValue::Extension(value) => value.drop_some(budget),
        }
    }
}

impl LargeValue {
    pub(super) fn defragment(self, mover: &mut Mover) -> LargeValue {
        match self {
            LargeValue::List(list) => LargeValue::List(mover.boxed(list)),
            LargeValue::Set(set) => LargeValue::Set(mover.boxed(set)),
            LargeValue::Hash(hash) => LargeValue::Hash(mover.boxed(hash)),
            LargeValue::SortedSet(sorted_set) => LargeValue::SortedSet(mover.boxed(sorted_set)),
            LargeValue::Stream(stream) => LargeValue::Stream(mover.boxed(stream)),
            LargeValue::Extension(value) => LargeValue::Extension(value.defragment(mover)),
        }
    }

    /// Borrows the collection as a [`Value`].
    pub fn get(&self) -> Value<'_> {
        match self {
            LargeValue::List(list) => Value::List(list),
            LargeValue::Set(set) => Value::Set(set),
            LargeValue::Hash(hash) => Value::Hash(hash),
            LargeValue::SortedSet(sorted_set) => Value::SortedSet(sorted_set),
            LargeValue::Stream(stream) => Value::Stream(stream),
            LargeValue::Extension(value) => Value::Extension(&**value),
        }
    }
}

/// An owned collection that is not stored in an entry yet, such as one that was just loaded.
#[derive(Clone, Debug)]
pub enum Collection {
    Packed(Packing, Vec<u8>),
    Large(LargeValue),
}

impl Collection {
    /// Borrows the collection as a [`Value`].
    pub fn get(&self) -> Value<'_> {
        match self {
            Collection::Packed(packing, packed) => Value::Packed(*packing, packed),
            Collection::Large(large) => large.get(),
        }
    }

    /// Returns the collection's memory use in bytes.
    pub fn memory_bytes(&self) -> usize {
        match self {
            Collection::Packed(_, packed) => packed.capacity(),
            Collection::Large(large) => large.get().outside_bytes(),
        }
    }
}

impl Value<'_> {
    pub fn value_type(&self) -> Type {
        match self {
            Value::String(_) => Type::String,
            Value::Packed(packing, _) => packing.value_type(),
            Value::List(_) => Type::List,
            Value::Set(_) => Type::Set,
            Value::Hash(_) => Type::Hash,
            Value::SortedSet(_) => Type::SortedSet,
            Value::Stream(_) => Type::Stream,
            Value::Extension(_) => Type::Extension,
        }
    }

    /// Returns the name that TYPE reports.
    pub fn type_name(&self) -> &'static str {
        match self {
            Value::Extension(value) => value.extension_type().name,
            value => value.value_type().name(),
        }
    }

    /// Whether the value is an empty collection, whose key must be removed. Empty streams are kept.
    pub fn is_to_be_removed(&self) -> bool {
        match self {
            Value::String(_) | Value::Stream(_) | Value::Extension(_) => false,
            Value::Packed(packing, packed) => packing.is_empty(packed),
            Value::List(list) => list.is_empty(),
            Value::Set(set) => set.is_empty(),
            Value::Hash(hash) => hash.is_empty(),
            Value::SortedSet(sorted_set) => sorted_set.is_empty(),
        }
    }

    /// Returns the bytes that a large set, hash or sorted set uses in its arena, the storage for
    /// its elements that the collection size limit applies to. Returns 0 for all other values.
    #[inline]
    pub fn arena_bytes(&self) -> usize {
        match self {
            Value::Set(set) => set.arena_bytes(),
            Value::Hash(hash) => hash.arena_bytes(),
            Value::SortedSet(sorted_set) => sorted_set.arena_bytes(),
            _ => 0,
        }
    }

    /// Returns the bytes that a large collection uses outside its entry, and 0 for all other
    /// values.
    pub fn outside_bytes(&self) -> usize {
        match self {
            Value::String(_) | Value::Packed(..) => 0,
            Value::List(list) => size_of_val(*list) + list.memory_bytes(),
            Value::Set(set) => size_of_val(*set) + set.memory_bytes(),
            Value::Hash(hash) => size_of_val(*hash) + hash.memory_bytes(),
            Value::SortedSet(sorted_set) => size_of_val(*sorted_set) + sorted_set.memory_bytes(),
            Value::Stream(stream) => size_of_val(*stream) + stream.memory_bytes(),
            Value::Extension(value) => size_of_val(*value) + value.memory_bytes(),
        }
    }

    /// Returns the encoding that OBJECT ENCODING reports for a collection. For strings, see
    /// [`super::EntryRef::encoding`].
    pub(super) fn collection_encoding(&self) -> Encoding {
        match self {
            Value::String(_) | Value::Extension(_) => Encoding::Raw,
            Value::Packed(Packing::Intset, _) => Encoding::Intset,
            Value::Packed(..) => Encoding::Listpack,
            Value::List(_) => Encoding::Quicklist,
            Value::Set(_) => Encoding::Hashtable,
            Value::Hash(_) => Encoding::Hashtable,
            Value::SortedSet(_) => Encoding::Skiplist,
            Value::Stream(_) => Encoding::Stream,
        }
    }
}

impl StringValue<'_> {
    /// Returns the string's length in bytes. For an integer, that is the length of its decimal
    /// form.
    #[inline]
    pub fn len(&self) -> usize {
        match *self {
            StringValue::Bytes(bytes) => bytes.len(),
            StringValue::Integer(number) => itoa::Buffer::new().format(number).len(),
        }
    }

    /// Whether this is the empty string.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Calls `f` with the string's bytes, formatting an integer as decimal.
    #[inline]
    pub fn with_bytes<R>(&self, f: impl FnOnce(&[u8]) -> R) -> R {
        match *self {
            StringValue::Bytes(bytes) => f(bytes),
            StringValue::Integer(number) => f(itoa::Buffer::new().format(number).as_bytes()),
        }
    }

    /// Copies the string's bytes, formatting an integer as decimal.
    pub fn to_vec(&self) -> Vec<u8> {
        self.with_bytes(<[u8]>::to_vec)
    }
}

impl Type {
    /// Returns the name that TYPE reports, except for an extension ([`Value::type_name`]).
    pub fn name(self) -> &'static str {
        match self {
            Type::String => "string",
            Type::List => "list",
            Type::Set => "set",
            Type::SortedSet => "zset",
            Type::Hash => "hash",
            Type::Stream => "stream",
            Type::Extension => "module",
        }
    }

    /// Whether a search index can cover a value of this type.
    pub fn can_be_document(self) -> bool {
        matches!(self, Type::Hash | Type::Extension)
    }
}

/// The representation of a value, as OBJECT ENCODING reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    Int,
    Embstr,
    Raw,
    Listpack,
    Quicklist,
    Intset,
    Hashtable,
    Skiplist,
    Stream,
}

impl Encoding {
    pub fn name(self) -> &'static str {
        match self {
            Encoding::Int => "int",
            Encoding::Embstr => "embstr",
            Encoding::Raw => "raw",
            Encoding::Listpack => "listpack",
            Encoding::Quicklist => "quicklist",
            Encoding::Intset => "intset",
            Encoding::Hashtable => "hashtable",
            Encoding::Skiplist => "skiplist",
            Encoding::Stream => "stream",
        }
    }
}
