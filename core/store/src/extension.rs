//! The interface of value types that are defined outside the store.
//!
//! Such a value is one trait object in its entry. Its key takes part in everything that other keys
//! do, through the few methods here. In RDB files and DUMP payloads it has the format of a Redis
//! module's value, which is a sequence of typed fields. Its digest is that of those fields.

mod fields;

use std::any::Any;
use std::fmt::Debug;
use std::sync::OnceLock;

use ringfort_collections::defrag::{Defragment, Mover};

pub use self::fields::{Fields, PAGE_BYTES, Pages};
use crate::{Descriptor, DropSome};

/// Describes one type of extension value.
#[derive(Debug)]
pub struct ExtensionType {
    /// The name in TYPE's reply and in RDB files: nine letters, digits, `-` or `_`.
    pub name: &'static str,
    /// The version of the fields that [`ExtensionValue::save`] returns.
    pub version: u16,
    /// Builds a value from the fields of this `version`, which are untrusted.
    pub load: fn(version: u16, fields: &mut Fields) -> Loaded,
    /// Takes the place of `load` if the bulk of a value is in many short fields. Those would
    /// otherwise all be in memory before the value is.
    pub loader: Option<fn(version: u16) -> Box<dyn Loader>>,
}

/// Builds a value while its fields arrive.
pub trait Loader: Send {
    /// Takes those of the `fields` so far that it can use already.
    fn take_some(&mut self, fields: &mut Fields) -> Result<(), LoadError>;

    /// Takes the last `fields`.
    fn finish(self: Box<Self>, fields: &mut Fields) -> Loaded;
}

/// The result of [`ExtensionType::load`].
pub type Loaded = Result<Box<dyn ExtensionValue>, LoadError>;

/// Why a value's fields are unusable, as a message.
pub type LoadError = &'static str;

pub const UNKNOWN_VERSION: LoadError = "a module value has an unsupported encoding version";
pub const INVALID_FIELDS: LoadError = "a module value has invalid fields";

/// A value of an extension type, such as a JSON document or a Bloom filter.
pub trait ExtensionValue: Any + BoxedValue + Debug + DropSome + Send {
    fn extension_type(&self) -> &'static ExtensionType;

    /// Returns the bytes allocated outside the value's own box, in constant time. A part that is
    /// shared counts in full.
    fn memory_bytes(&self) -> usize;

    /// Like [`Self::memory_bytes`], but also counts the parts that a sparse value leaves out
    /// because they are zero. Serializing the value writes those too.
    fn expanded_bytes(&self) -> usize {
        self.memory_bytes()
    }

    /// Returns the fields to store. A large value must return its bulk as [`Saved::Parts`] or
    /// [`Saved::Fields`].
    fn save(&self) -> Vec<Saved>;

    /// Returns the value's labels and links, if its type has any. The stripe's index accounts for
    /// their memory, and defragments them.
    fn descriptor(&self) -> Option<&Descriptor> {
        None
    }

    /// Replaces the descriptor of a value that has one. Each link keeps its position, unless all
    /// are removed.
    fn set_descriptor(&mut self, _descriptor: Descriptor) {}
}

/// The operations of an [`ExtensionValue`] that return its box. They follow from [`Clone`] and
/// [`Defragment`] if a type has both.
pub trait BoxedValue {
    /// Returns a copy, for COPY, long reads and the rollback of scripts. A large value must share
    /// its parts with the copy until either changes them.
    fn duplicate(&self) -> Box<dyn ExtensionValue>;

    /// Moves the value's box and its allocations as `mover` wishes, without changing their sizes.
    fn defragment(self: Box<Self>, mover: &mut Mover) -> Box<dyn ExtensionValue>;
}

impl<T: ExtensionValue + Clone + Defragment> BoxedValue for T {
    fn duplicate(&self) -> Box<dyn ExtensionValue> {
        Box::new(self.clone())
    }

    fn defragment(self: Box<Self>, mover: &mut Mover) -> Box<dyn ExtensionValue> {
        mover.boxed::<Self>(self)
    }
}

/// One field of a value in an RDB.
#[derive(Clone, Debug, PartialEq)]
pub enum Field {
    /// Redis writes signed numbers with either opcode, depending on its version.
    Integer(u64),
    Double(f64),
    Bytes(Vec<u8>),
}

/// One or more fields that [`ExtensionValue::save`] returns.
pub enum Saved {
    Field(Field),
    /// A string field that is written a part at a time, while the value itself may change.
    Parts(Box<dyn Parts>),
    /// Any number of short fields that are produced as they are written, from a snapshot.
    Fields(Box<dyn Iterator<Item = Field> + Send>),
}

/// A long string, as a snapshot of parts that each take some microseconds to produce.
pub trait Parts: Send {
    /// Appends the part `index`, or returns `false` if it is past the end. It is called twice for
    /// each part, because an RDB string begins with its length.
    fn write(&self, index: usize, out: &mut Vec<u8>) -> bool;
}

static TYPES: OnceLock<Vec<&'static ExtensionType>> = OnceLock::new();

/// Sets the types that this process can load. Only the first call has an effect.
pub fn register(groups: &[&[&'static ExtensionType]]) {
    TYPES.get_or_init(|| groups.concat());
}

pub(crate) fn registered() -> &'static [&'static ExtensionType] {
    TYPES.get().map_or(&[], Vec::as_slice)
}

/// Returns the [registered](register) type with exactly this name.
pub fn type_named(name: &str) -> Option<&'static ExtensionType> {
    registered().iter().copied().find(|known| known.name == name)
}

/// Whether `name` is that of an extension type in any case, as SCAN's TYPE option may spell it.
pub fn is_type_name(name: &str) -> bool {
    registered().iter().any(|known| known.name.eq_ignore_ascii_case(name))
}

impl dyn ExtensionValue {
    #[inline]
    pub fn downcast_ref<T: ExtensionValue>(&self) -> Option<&T> {
        (self as &dyn Any).downcast_ref()
    }

    #[inline]
    pub fn downcast_mut<T: ExtensionValue>(&mut self) -> Option<&mut T> {
        (self as &mut dyn Any).downcast_mut()
    }
}

impl Clone for Box<dyn ExtensionValue> {
    fn clone(&self) -> Self {
        self.duplicate()
    }
}
