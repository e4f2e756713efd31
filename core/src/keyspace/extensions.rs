//! A command's access to keys of an [extension](ringfort_store::extension) type.
//!
//! Each method with a type `T` fails with WRONGTYPE if the key holds anything else.

use std::any::Any;
use std::sync::Arc;

use ringfort_resp::error::Error;
use ringfort_resp::slot::slot_of;
use ringfort_store::extension::ExtensionValue;
use ringfort_store::{Collection, EntryRef, Key, LargeValue, Type, Value, ValueMut};

use super::keys::Keys;
use super::notify::EventClasses;
use super::view::Keyspace;

/// The directives of extension types, as one struct per type.
#[derive(Clone, Debug, Default)]
pub struct ExtensionSettings(Arc<[Box<dyn Any + Send + Sync>]>);

impl ExtensionSettings {
    pub fn new(all: Vec<Box<dyn Any + Send + Sync>>) -> ExtensionSettings {
        ExtensionSettings(all.into())
    }

    pub fn get<T: Any>(&self) -> Option<&T> {
        self.0.iter().find_map(|settings| settings.downcast_ref())
    }
}

/// The names of keys that a command may use without naming them.
pub type LinkedKeys = Vec<Box<[u8]>>;

impl Keyspace {
    /// In a cluster, a link to another slot has no effect, because that key may be on another node.
    fn may_link(&self, key: &Key, name: &[u8]) -> bool {
        !self.settings.is_clustered || slot_of(name) == key.slot
    }

    /// Returns the keys that the value of `key` links to, and that a command may use.
    #[inline]
    pub fn links<'a>(&'a self, database: usize, key: Key<'a>) -> impl Iterator<Item = &'a [u8]> {
        self.databases[database].links(&key).filter(move |name| self.may_link(&key, name))
    }
}

impl Keys<'_> {
    /// Whether the value of `key` may link to the key `name`.
    pub fn may_link(&self, key: &Key, name: &[u8]) -> bool {
        self.keyspace.may_link(key, name)
    }

    /// Adds the keys that the value at `name` links to. It need not be in memory.
    #[inline]
    pub fn add_links(&self, name: &[u8], linked: &mut LinkedKeys) {
        let key = self.key(name);
        linked.extend(self.keyspace.links(self.database, key).map(Box::from));
    }

    /// Records that a write, which must be propagated, has used the link from `key` to `name`.
    pub fn note_link(&mut self, key: &[u8], name: &[u8]) {
        if self.keyspace.settings.is_clustered {
            self.keyspace.propagated.note_link(self.database, [key, name]);
        }
    }

    /// Deletes the expired keys that the value at `name` links to, and returns all its links. Call
    /// it before changing a link, because a replica would still see those keys.
    pub fn drop_expired_links(&mut self, name: &[u8]) -> LinkedKeys {
        let mut linked = LinkedKeys::new();
        self.add_links(name, &mut linked);
        for name in &linked {
            let key = self.key(name);
            self.drop_if_expired(&key);
        }
        linked
    }

    /// Has the values that the key `old` links to refer to it as `new`. Call it before renaming.
    pub fn rename_links(&mut self, old: &[u8], new: &[u8]) {
        for name in &self.drop_expired_links(old) {
            let key = self.key(name);
            let Some(entry) = self.visible(&key).filter(|entry| !entry.is_cold()) else { continue };
            let Value::Extension(value) = entry.value() else { continue };
            let Some(descriptor) = value.descriptor() else { continue };
            // A link to an earlier key named `new` must not come into effect again.
            let links = descriptor.links().map(|link| match link {
                _ if link == old => new,
                _ if link == new => old,
                _ => link,
            });
            let renamed = descriptor.with_links(&Vec::from_iter(links));
            self.edit_untouched(&key, |entry, _| entry.set_descriptor(renamed));
            self.changed(&key, EventClasses::default(), "");
            self.note_link(old, name);
        }
    }

    /// Looks up a value for reading, like [`Keys::read`].
    #[inline]
    pub fn read_extension<T: ExtensionValue>(&mut self, key: &Key) -> Result<Option<&T>, Error> {
        self.read(key).map(downcast).transpose()
    }

    /// Looks up a value that is about to be modified, like [`Keys::write`].
    #[inline]
    pub fn write_extension<T: ExtensionValue>(&mut self, key: &Key) -> Result<Option<&T>, Error> {
        self.write(key).map(downcast).transpose()
    }

    /// Calls `f` to modify the value, like [`Keys::try_edit`]. Returns `None` if the key is missing.
    #[inline]
    pub fn edit_extension<T: ExtensionValue, R>(
        &mut self,
        key: &Key,
        f: impl FnOnce(&mut T) -> Result<R, Error>,
    ) -> Result<Option<R>, Error> {
        let edited = self.try_edit(key, Type::Extension, |entry, _| match entry.value_mut() {
            ValueMut::Extension(value) => f(value.downcast_mut().ok_or(Error::WRONG_TYPE)?),
            _ => Err(Error::WRONG_TYPE),
        });
        Ok(edited?.map(|it| it.result))
    }

    /// Calls `f` to modify the value that [`Keys::write_extension`] has just returned, without
    /// counting another access.
    pub fn edit_extension_untouched<T: ExtensionValue>(
        &mut self,
        key: &Key,
        f: impl FnOnce(&mut T),
    ) {
        self.edit_untouched(key, |entry, _| match entry.value_mut() {
            ValueMut::Extension(value) => {
                f(value.downcast_mut().expect("the type has been checked"))
            }
            _ => unreachable!("the type has been checked"),
        });
    }

    /// Stores a new value, like [`Keys::create`]. One of the other methods must just have found the
    /// key missing.
    pub fn create_extension(&mut self, key: &Key, value: Box<dyn ExtensionValue>) {
        self.create(key, Collection::Large(LargeValue::Extension(value)));
    }
}

#[inline]
fn downcast<T: ExtensionValue>(entry: EntryRef<'_>) -> Result<&T, Error> {
    match entry.value() {
        Value::Extension(value) => value.downcast_ref().ok_or(Error::WRONG_TYPE),
        _ => Err(Error::WRONG_TYPE),
    }
}
