//! Hash operations on either encoding: a listpack of field-value pairs, or a large [`struct@Hash`].
//!
//! A hash is converted to the large encoding when it gets too many fields, a field or value that is
//! too long, or a field with an expiry time. It is never converted back. Reads hide expired fields:
//! a [`HashView`] is given the earliest expiry time that is still visible.

use ringfort_collections::hash::FieldExpiry;
use ringfort_collections::listpack::{Element, Listpack, ListpackMut};
use ringfort_collections::{Buffer, Hash, Limits};

use crate::random::{below, next_random};
use crate::{Collection, Hasher, LargeValue, OwnedEntry, Packing, Value, ValueMut};

/// A hash field's value and expiry time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FieldValue<'a> {
    pub value: Element<'a>,
    pub expire_at: Option<i64>,
}

/// A read-only view of a hash in either encoding, which hides expired fields.
#[derive(Clone, Copy, Debug)]
pub struct HashView<'a> {
    form: Form<'a>,
    /// This view of a hash hides the fields that expire before this time.
    seen_from: i64,
}

#[derive(Clone, Copy, Debug)]
enum Form<'a> {
    Packed(Listpack<'a>),
    Large(&'a Hash),
}

impl<'a> HashView<'a> {
    /// Creates a view that hides fields that expire before `seen_from`. Returns `None` if the value
    /// is not a hash.
    #[inline]
    pub fn new(value: Value<'a>, seen_from: i64) -> Option<HashView<'a>> {
        let form = match value {
            Value::Packed(Packing::Hash, packed) => Form::Packed(Listpack::new(packed)),
            Value::Hash(hash) => Form::Large(hash),
            _ => return None,
        };
        Some(HashView { form, seen_from })
    }

    /// Creates a view of a hash that, unlike [`Self::new`], also shows expired fields. Returns
    /// `None` if the value is not a hash.
    pub fn whole(value: Value<'a>) -> Option<HashView<'a>> {
        HashView::new(value, i64::MIN)
    }

    #[inline]
    fn sees(&self, expire_at: Option<i64>) -> bool {
        expire_at.is_none_or(|at| at >= self.seen_from)
    }

    /// The number of the hash's fields, excluding those that this view hides as expired. Costs one
    /// step per hidden field.
    #[inline]
    pub fn len(&self) -> usize {
        match self.form {
            Form::Packed(listpack) => listpack.len() / 2,
            Form::Large(hash) => hash.len() - hash.due_len(self.seen_from),
        }
    }

    /// Returns the average memory per element, or 0 for a packed collection.
    #[inline]
    pub fn element_bytes(&self) -> usize {
        match self.form {
            Form::Large(large) => large.memory_bytes() / large.len().max(1),
            _ => 0,
        }
    }

    /// Returns the number of fields, including expired ones, in constant time.
    #[inline]
    pub fn stored_len(&self) -> usize {
        match self.form {
            Form::Packed(listpack) => listpack.len() / 2,
            Form::Large(hash) => hash.len(),
        }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether the hash uses the large encoding, the only one that supports field expiry.
    pub fn is_large(&self) -> bool {
        matches!(self.form, Form::Large(_))
    }

    /// Returns the field `name`, or `None` if it is missing or this view hides it as expired.
    #[inline]
    pub fn get(&self, hasher: &Hasher, name: &[u8]) -> Option<FieldValue<'a>> {
        match self.form {
            Form::Packed(listpack) => {
                let at = listpack.find(listpack.first(), name, 1)?;
                Some(FieldValue { value: listpack.at(listpack.next(at)), expire_at: None })
            }
            Form::Large(hash) => {
                let field = hash.get(hasher.hash(name), name)?;
                let found =
                    FieldValue { value: Element::Bytes(field.value), expire_at: field.expire_at };
                self.sees(field.expire_at).then_some(found)
            }
        }
    }

    /// Calls `f` with the name, value and expiry time of each hash field that is not hidden as
    /// expired.
    #[inline]
    pub fn for_each(&self, mut f: impl FnMut(Element<'a>, FieldValue<'a>)) {
        match self.form {
            Form::Packed(listpack) => {
                let mut elements = listpack.iter();
                while let (Some(name), Some(value)) = (elements.next(), elements.next()) {
                    f(name, FieldValue { value, expire_at: None });
                }
            }
            Form::Large(hash) => {
                hash.iter().filter(|field| self.sees(field.expire_at)).for_each(|field| {
                    let value = Element::Bytes(field.value);
                    f(Element::Bytes(field.name), FieldValue { value, expire_at: field.expire_at });
                });
            }
        }
    }

    /// Returns the hash's field-value pairs, except those hidden as expired.
    pub fn pairs(&self) -> Vec<(Element<'a>, Element<'a>)> {
        let mut pairs = Vec::with_capacity(self.len());
        self.for_each(|name, found| pairs.push((name, found.value)));
        pairs
    }

    /// Returns a sampler that picks a uniformly random hash field and its value on each call,
    /// skipping expired fields. `random` supplies random bits. The sampler yields `None` only if no
    /// field is visible.
    pub fn draws(
        self,
        mut random: impl FnMut() -> u64 + 'a,
    ) -> Box<dyn FnMut() -> Option<(Element<'a>, Element<'a>)> + 'a> {
        /// Collecting the visible fields takes O(n), so it is left for hashes that are mostly expired.
        const DRAWS_MAX: usize = 64;
        let mut visible = None;
        Box::new(move || {
            if let (Form::Large(hash), None) = (self.form, &visible) {
                for _ in 0..DRAWS_MAX {
                    let field = hash.random(random())?;
                    if self.sees(field.expire_at) {
                        return Some((Element::Bytes(field.name), Element::Bytes(field.value)));
                    }
                }
            }
            let pairs = visible.get_or_insert_with(|| self.pairs());
            pairs.get(below(random(), pairs.len())).copied()
        })
    }

    /// Picks one unexpired hash field and its value, given a random `seed` that is not zero.
    /// Returns `None` if there is none.
    pub fn random(&self, mut seed: u64) -> Option<(Element<'a>, Element<'a>)> {
        match self.form {
            Form::Packed(listpack) => {
                let index = below(seed, listpack.len() / 2);
                let at = listpack.seek(index as i64 * 2)?;
                Some((listpack.at(at), listpack.at(listpack.next(at))))
            }
            Form::Large(_) => {
                let mut draw = self.draws(move || next_random(&mut seed));
                draw()
            }
        }
    }

    /// Runs one HSCAN step, calling `f` with each unexpired field and its value. A packed hash is
    /// visited completely, and a large one for about `limit` fields from `cursor`, as in
    /// [`Hash::scan`]. Returns the next cursor, or 0 at the end.
    pub fn scan(
        &self,
        cursor: u64,
        limit: usize,
        mut f: impl FnMut(Element<'_>, Element<'_>),
    ) -> u64 {
        match self.form {
            Form::Packed(_) => {
                self.for_each(|name, found| f(name, found.value));
                0
            }
            Form::Large(hash) => hash.scan(cursor, limit, |field| {
                if self.sees(field.expire_at) {
                    f(Element::Bytes(field.name), Element::Bytes(field.value));
                }
            }),
        }
    }
}

/// Sets a field of the hash in `entry`, and keeps, clears or sets its expiry time according to
/// `expiry`. Converts a listpack to the large encoding if `limits` or an expiry time require it.
/// Returns `true` if the field is new.
#[inline]
pub fn set(
    entry: &mut OwnedEntry,
    hasher: &Hasher,
    limits: &Limits,
    name: &[u8],
    value: &[u8],
    expiry: FieldExpiry,
) -> bool {
    match entry.value_mut() {
        ValueMut::Hash(hash) => hash.set(hasher, hasher.hash(name), name, value, expiry),
        ValueMut::Packed(_, mut packed) => {
            let longest = limits.hash_max_listpack_value;
            let fits = name.len() <= longest
                && value.len() <= longest
                && !matches!(expiry, FieldExpiry::At(_));
            if fits && let Some(is_new) = set_packed(&mut packed, limits, name, value) {
                return is_new;
            }
            let expires = matches!(expiry, FieldExpiry::At(_));
            make_large(entry, hasher, expires).set(hasher, hasher.hash(name), name, value, expiry)
        }
        _ => unreachable!("the caller checked that the value is a hash"),
    }
}

/// Sets a field of a packed hash and returns whether it is new, or `None` if adding it would exceed
/// the entry limit.
#[inline]
fn set_packed(
    packed: &mut impl Buffer,
    limits: &Limits,
    name: &[u8],
    value: &[u8],
) -> Option<bool> {
    let mut listpack = ListpackMut::new(packed);
    let view = listpack.view();
    if let Some(at) = view.find(view.first(), name, 1) {
        let at = view.next(at);
        if !view.at(at).is(value) {
            listpack.replace(at, Element::of(value));
        }
        return Some(false);
    }
    if view.len() / 2 >= limits.hash_max_listpack_entries {
        return None;
    }
    let end = view.end();
    listpack.exchange(end..end, 0, &[Element::of(name), Element::of(value)]);
    Some(true)
}

/// Sets or clears a field's expiry time. Returns `false` if the field does not exist. Setting one
/// converts a packed hash to the large encoding.
pub fn set_expiry(
    entry: &mut OwnedEntry,
    hasher: &Hasher,
    name: &[u8],
    expire_at: Option<i64>,
) -> bool {
    if let ValueMut::Packed(_, packed) = entry.value_mut() {
        let listpack = Listpack::new(packed.bytes());
        let is_there = listpack.find(listpack.first(), name, 1).is_some();
        if !is_there || expire_at.is_none() {
            return is_there;
        }
    }
    make_large(entry, hasher, true).set_expiry(hasher, hasher.hash(name), name, expire_at)
}

/// Removes the field `name` from the hash in `entry`. Returns `false` if it did not exist.
#[inline]
pub fn remove(entry: &mut OwnedEntry, hasher: &Hasher, name: &[u8]) -> bool {
    match entry.value_mut() {
        ValueMut::Hash(hash) => hash.remove(hasher, hasher.hash(name), name),
        ValueMut::Packed(_, mut packed) => {
            let mut listpack = ListpackMut::new(&mut packed);
            let view = listpack.view();
            let Some(at) = view.find(view.first(), name, 1) else { return false };
            listpack.remove_many(at, 2);
            true
        }
        _ => unreachable!("the caller checked that the value is a hash"),
    }
}

/// Returns the value and expiry time of the field `name`, expired or not, of the hash in `entry`,
/// for commands that modify that hash.
#[inline]
pub fn get<'e>(entry: &'e OwnedEntry, hasher: &Hasher, name: &[u8]) -> Option<FieldValue<'e>> {
    HashView::whole(entry.get().value())?.get(hasher, name)
}

/// Converts the entry's hash to the large encoding if necessary, and returns it. `expires` says
/// that a field is about to get an expiry time.
fn make_large<'e>(entry: &'e mut OwnedEntry, hasher: &Hasher, expires: bool) -> &'e mut Hash {
    if let ValueMut::Packed(_, packed) = entry.value_mut() {
        let mut hash = Box::new(unpacked(packed.bytes(), hasher));
        if expires {
            hash.flatten();
        }
        entry.set_collection(Collection::Large(LargeValue::Hash(hash)));
    }
    match entry.value_mut() {
        ValueMut::Hash(hash) => hash,
        _ => unreachable!("the hash was just converted"),
    }
}

/// Builds a large hash from a packed one.
pub fn unpacked(packed: &[u8], hasher: &Hasher) -> Hash {
    let listpack = Listpack::new(packed);
    let mut hash = Hash::with_capacity(listpack.len() / 2);
    let mut elements = listpack.iter();
    let mut name_digits = itoa::Buffer::new();
    let mut value_digits = itoa::Buffer::new();
    while let (Some(name), Some(value)) = (elements.next(), elements.next()) {
        let name = name.text(&mut name_digits);
        let value = value.text(&mut value_digits);
        hash.set(hasher, hasher.hash(name), name, value, FieldExpiry::Clear);
    }
    hash
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn hasher() -> Hasher {
        Hasher::new([1, 2, 3, 4])
    }

    fn text(element: Element) -> Vec<u8> {
        element.to_vec()
    }

    type Model = BTreeMap<Vec<u8>, (Vec<u8>, Option<i64>)>;

    #[derive(Clone, Debug)]
    enum Step {
        Set(u8, Vec<u8>, FieldExpiry),
        SetExpiry(u8, Option<i64>),
        Remove(u8),
    }

    fn step() -> impl Strategy<Value = Step> {
        let value = prop_oneof![
            4 => (any::<i32>()).prop_map(|number| number.to_string().into_bytes()),
            4 => prop::collection::vec(any::<u8>(), 0..20),
            1 => Just(vec![b'x'; 65]),
        ];
        let expiry = prop_oneof![
            8 => Just(FieldExpiry::Clear),
            4 => Just(FieldExpiry::Keep),
            1 => (0..100i64).prop_map(FieldExpiry::At),
        ];
        prop_oneof![
            6 => (0..40u8, value, expiry).prop_map(|(name, value, expiry)| Step::Set(name, value, expiry)),
            1 => (0..40u8, prop::option::of(0..100i64)).prop_map(|(name, at)| Step::SetExpiry(name, at)),
            3 => (0..40u8).prop_map(Step::Remove),
        ]
    }

    fn name(number: u8) -> Vec<u8> {
        if number.is_multiple_of(2) {
            number.to_string().into_bytes()
        } else {
            format!("f{number}").into()
        }
    }

    proptest! {
        #[test]
        fn both_encodings_behave_like_a_map(
            steps in prop::collection::vec(step(), 0..80),
            seen_from in 0..100i64,
        ) {
            let limits = Limits { hash_max_listpack_entries: 16, ..Limits::default() };
            let hasher = hasher();
            let mut entry =
                OwnedEntry::packed(b"key", Packing::Hash, Packing::Hash.empty(), None, 0);
            let mut model = Model::new();
            let mut is_large = false;
            for step in steps {
                match step {
                    Step::Set(number, value, expiry) => {
                        let name = name(number);
                        let is_new = set(&mut entry, &hasher, &limits, &name, &value, expiry);
                        prop_assert_eq!(is_new, !model.contains_key(&name));
                        let before = model.get(&name).and_then(|(_, at)| *at);
                        let at = match expiry {
                            FieldExpiry::Keep => before,
                            FieldExpiry::Clear => None,
                            FieldExpiry::At(at) => Some(at),
                        };
                        is_large |= value.len() > 64 || matches!(expiry, FieldExpiry::At(_));
                        model.insert(name, (value, at));
                        is_large |= model.len() > 16;
                    }
                    Step::SetExpiry(number, at) => {
                        let name = name(number);
                        let found = set_expiry(&mut entry, &hasher, &name, at);
                        prop_assert_eq!(found, model.contains_key(&name));
                        if let Some((_, expire_at)) = model.get_mut(&name) {
                            *expire_at = at;
                            is_large |= at.is_some();
                        }
                    }
                    Step::Remove(number) => {
                        let name = name(number);
                        let removed = remove(&mut entry, &hasher, &name);
                        prop_assert_eq!(removed, model.remove(&name).is_some());
                    }
                }
                let whole = HashView::whole(entry.get().value()).unwrap();
                prop_assert_eq!(whole.is_large(), is_large);
                let mut found = Model::new();
                whole.for_each(|name, field| {
                    found.insert(text(name), (text(field.value), field.expire_at));
                });
                prop_assert_eq!(&found, &model);
            }
            let seen: Model = model
                .clone()
                .into_iter()
                .filter(|(_, (_, at))| at.is_none_or(|at| at >= seen_from))
                .collect();
            let view = HashView::new(entry.get().value(), seen_from).unwrap();
            prop_assert_eq!(view.len(), seen.len());
            for name in model.keys() {
                let found = view.get(&hasher, name).map(|field| (text(field.value), field.expire_at));
                prop_assert_eq!(found.as_ref(), seen.get(name));
            }
            let mut scanned = BTreeMap::new();
            let mut cursor = 0;
            loop {
                cursor = view.scan(cursor, 3, |name, value| {
                    scanned.insert(text(name), text(value));
                });
                if cursor == 0 {
                    break;
                }
            }
            let values: BTreeMap<_, _> =
                seen.into_iter().map(|(name, (value, _))| (name, value)).collect();
            prop_assert_eq!(&scanned, &values);
            let mut random = 0u64;
            let mut draw = view.draws(move || {
                random = random.wrapping_add(0x9e37_79b9_7f4a_7c15);
                random
            });
            for _ in 0..20 {
                match draw() {
                    Some((name, value)) => {
                        prop_assert_eq!(values.get(&text(name)), Some(&text(value)));
                    }
                    None => prop_assert!(values.is_empty()),
                }
            }
        }
    }
}
