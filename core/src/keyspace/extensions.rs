//! A command's access to keys of an [extension](ringfort_store::extension) type.
//!
//! Each method fails with WRONGTYPE if the key holds anything but a `T`.

use ringfort_resp::error::Error;
use ringfort_store::extension::ExtensionValue;
use ringfort_store::{Collection, EntryRef, Key, LargeValue, Type, Value, ValueMut};

use super::keys::Keys;

impl Keys<'_> {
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
