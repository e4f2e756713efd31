//! The representation of JSON values.
//!
//! A scalar or a container of up to about 1 KiB is one byte string ([`packed`]). A larger container
//! is a list of such strings ([`large`]), which copies share. An edit therefore rewrites about 1 KiB,
//! and a document needs one allocation per KiB instead of one per value.

mod build;
mod edit;
mod large;
mod names;
pub mod packed;
mod runs;

use std::sync::Arc;

pub use build::Packer;
pub use edit::Change;
pub use large::Large;
use large::Run;
use runs::Page;

/// The deepest nesting of containers, which is also the deepest that Redis can load.
pub const DEPTH_MAX: usize = 127;

/// An owned JSON value. A clone takes constant time, and shares the memory.
#[derive(Clone, Debug)]
pub enum Value {
    /// A scalar or a small container, as one byte string.
    Packed(Arc<[u8]>),
    /// A container that is stored as runs of items.
    Large(Arc<Large>),
}

/// A borrowed value.
#[derive(Clone, Copy, Debug)]
pub enum Node<'a> {
    /// A scalar or a small container: exactly the bytes of its encoding.
    Packed(&'a [u8]),
    /// A container that is stored as runs of items.
    Large(&'a Arc<Large>),
}

/// The type of a value, with its contents if it is a scalar. `==` therefore ignores the items of
/// containers.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Kind<'a> {
    Null,
    Boolean(bool),
    Number(Number),
    /// UTF-8, without quotation marks or escapes.
    String(&'a [u8]),
    Array,
    Object,
}

/// A JSON number. `==` tells an integer from the equal float.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Number {
    Integer(i64),
    /// Above `i64::MAX`.
    Unsigned(u64),
    /// Finite.
    Float(f64),
}

impl Number {
    /// Returns an `Integer` if the number fits one, so that each integer has one form.
    pub fn unsigned(number: u64) -> Number {
        i64::try_from(number).map_or(Number::Unsigned(number), Number::Integer)
    }

    /// Rounds an integer of more than 53 bits to the nearest float.
    pub fn to_float(self) -> f64 {
        match self {
            Number::Integer(number) => number as f64,
            Number::Unsigned(number) => number as f64,
            Number::Float(number) => number,
        }
    }
}

/// An element of an array or a member of an object.
#[derive(Clone, Copy, Debug)]
pub struct Item<'a> {
    /// A packed string, or nothing in an array.
    pub packed_name: &'a [u8],
    pub value: Node<'a>,
}

impl<'a> Item<'a> {
    /// Returns a member's name, without escapes. Panics for an element of an array.
    pub fn name(&self) -> &'a [u8] {
        packed::string(self.packed_name)
    }
}

impl Value {
    /// Calls `write`, which either appends a packed value or returns a large one.
    pub fn build<E>(
        write: impl FnOnce(&mut Vec<u8>) -> Result<Option<Arc<Large>>, E>,
    ) -> Result<Value, E> {
        let mut out = Vec::with_capacity(2 * build::RUN_BYTES);
        Ok(write(&mut out)?.map_or_else(|| Value::Packed(out[..].into()), Value::Large))
    }

    /// Like [`Value::build`], for a `write` that cannot fail.
    pub fn with(write: impl FnOnce(&mut Vec<u8>) -> Option<Arc<Large>>) -> Value {
        let Ok(value) = Value::build::<std::convert::Infallible>(|out| Ok(write(out)));
        value
    }

    /// Returns a scalar or an empty container.
    pub fn of(kind: Kind) -> Value {
        let mut out = Vec::new();
        packed::push(&mut out, kind);
        Value::Packed(out.into())
    }

    /// Borrows the value for reading, in constant time.
    pub fn node(&self) -> Node<'_> {
        match self {
            Value::Packed(bytes) => Node::Packed(bytes),
            Value::Large(large) => Node::Large(large),
        }
    }
}

impl<'a> Node<'a> {
    /// Decodes the type and a scalar's contents, in constant time.
    #[inline]
    pub fn kind(self) -> Kind<'a> {
        match self {
            Node::Packed(bytes) => packed::kind(bytes),
            Node::Large(large) if large.is_object() => Kind::Object,
            Node::Large(_) => Kind::Array,
        }
    }

    /// Like a test of [`Node::kind`], but does not decode a scalar.
    #[inline]
    pub fn is_object(self) -> bool {
        match self {
            Node::Packed(bytes) => bytes[0] == packed::OBJECT,
            Node::Large(large) => large.is_object(),
        }
    }

    /// Like a test of [`Node::kind`], but does not decode a scalar.
    #[inline]
    pub fn is_array(self) -> bool {
        match self {
            Node::Packed(bytes) => bytes[0] == packed::ARRAY,
            Node::Large(large) => !large.is_object(),
        }
    }

    /// Copies the bytes of a packed value, and shares a large one.
    pub fn to_value(self) -> Value {
        match self {
            Node::Packed(bytes) => Value::Packed(bytes.into()),
            Node::Large(large) => Value::Large(large.clone()),
        }
    }

    /// Returns the memory of the value with its descendants, in constant time. Shared memory counts
    /// in full.
    pub fn memory_bytes(self) -> usize {
        match self {
            Node::Packed(bytes) => bytes.len(),
            Node::Large(large) => large.memory_bytes(),
        }
    }

    /// Returns the number of items, which is 0 for a scalar. A packed container is scanned, and a
    /// large one knows its length.
    #[expect(clippy::len_without_is_empty, reason = "a scalar is neither empty nor not")]
    pub fn len(self) -> usize {
        match self {
            Node::Packed(_) => self.items().count(),
            Node::Large(large) => large.len(),
        }
    }

    /// Iterates over the elements or members in their stored order. A scalar has none.
    #[inline]
    pub fn items(self) -> Items<'a> {
        match self {
            Node::Packed(bytes) => Items::packed(packed::body(bytes), self.is_object()),
            Node::Large(large) => large.items_from_run(0),
        }
    }

    /// Like [`Node::items`], without the first `position` items. It scans at most one run to skip
    /// them, and yields nothing if `position` is past the end.
    pub fn items_from(self, position: usize) -> Items<'a> {
        match self {
            Node::Packed(_) => self.items().skipping(position),
            Node::Large(large) => large.items_from(position),
        }
    }

    /// Returns `None` past the end. It scans at most one run.
    pub fn item(self, position: usize) -> Option<Item<'a>> {
        self.items_from(position).next()
    }

    /// Returns the position and the value of an object's member. Returns `None` for any other type.
    /// An object without an index is scanned.
    pub fn member(self, name: &[u8]) -> Option<(usize, Node<'a>)> {
        if !self.is_object() {
            return None;
        }
        if let Node::Large(large) = self
            && large.is_indexed()
        {
            return large.indexed_member(name);
        }
        for (position, item) in self.items().enumerate() {
            if item.name() == name {
                return Some((position, item.value));
            }
        }
        None
    }

    /// Returns the nesting of containers, which is 0 for a scalar. It visits every descendant.
    pub fn depth(self) -> usize {
        if !self.is_array() && !self.is_object() {
            return 0;
        }
        1 + self.items().map(|item| item.value.depth()).max().unwrap_or(0)
    }

    /// Compares the contents, whatever the order of members. `numbers_equal` compares two numbers
    /// at any depth.
    pub fn equals(self, other: Node, numbers_equal: fn(Number, Number) -> bool) -> bool {
        match (self.kind(), other.kind()) {
            (Kind::Number(one), Kind::Number(other)) => numbers_equal(one, other),
            (Kind::Array, Kind::Array) => {
                let mut pairs = self.items().zip(other.items());
                self.len() == other.len()
                    && pairs.all(|(a, b)| a.value.equals(b.value, numbers_equal))
            }
            (Kind::Object, Kind::Object) => {
                let is_in_other = |item: Item| {
                    let member = other.member(item.name());
                    member.is_some_and(|(_, value)| value.equals(item.value, numbers_equal))
                };
                self.len() == other.len() && self.items().all(is_in_other)
            }
            (one, other) => one == other,
        }
    }
}

/// An iterator over the items of a container, which allocates nothing.
#[derive(Clone)]
pub struct Items<'a> {
    /// The packed items that remain in the current run.
    rest: &'a [u8],
    /// The runs after the current one in its page, and the pages after that.
    runs: &'a [Run],
    pages: &'a [Page],
    is_object: bool,
}

impl<'a> Items<'a> {
    #[inline]
    fn packed(items: &'a [u8], is_object: bool) -> Items<'a> {
        Items { rest: items, runs: &[], pages: &[], is_object }
    }

    fn skipping(mut self, items: usize) -> Items<'a> {
        self.by_ref().take(items).for_each(drop);
        self
    }

    #[inline(always)]
    fn take_packed(&mut self) -> &'a [u8] {
        let (first, rest) = self.rest.split_at(packed::size(self.rest));
        self.rest = rest;
        first
    }
}

impl<'a> Iterator for Items<'a> {
    type Item = Item<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<Item<'a>> {
        if self.rest.is_empty() {
            if self.runs.is_empty() {
                self.runs = self.pages.split_off_first()?;
            }
            let run = self.runs.split_off_first()?;
            if let Some(child) = &run.child {
                return Some(Item { packed_name: &run.bytes, value: Node::Large(child) });
            }
            self.rest = &run.bytes;
        }
        let packed_name = if self.is_object { self.take_packed() } else { &[] };
        Some(Item { packed_name, value: Node::Packed(self.take_packed()) })
    }
}
