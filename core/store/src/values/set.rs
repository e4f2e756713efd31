//! Set operations on any encoding: an intset for a limited number of integers, a listpack for a few
//! short members, and otherwise a large [`Set`].
//!
//! The conversion rules follow Redis 7.2 (`src/t_set.c`). A set is never converted back, but a new
//! set built from others gets the most compact encoding that fits.

mod choice;

pub use choice::choose;
use ringfort_collections::intset::{self, Intset, IntsetMut};
use ringfort_collections::listpack::{self, Element, Listpack, ListpackMut};
use ringfort_collections::{Limits, Set};

use crate::{Collection, Hasher, LargeValue, OwnedEntry, Packing, Value, ValueMut};

/// A read-only view of a set in any encoding.
#[derive(Clone, Copy, Debug)]
pub enum SetView<'a> {
    Intset(Intset<'a>),
    Listpack(Listpack<'a>),
    Large(&'a Set),
}

/// A member to look up in several sets, with its hash value cached so that it is computed at most
/// once.
#[derive(Clone, Copy, Debug)]
pub struct MemberLookup<'m, 'h> {
    member: Element<'m>,
    hasher: &'h Hasher,
    hash: Option<u64>,
}

impl<'a> SetView<'a> {
    /// Creates a view of a set value.
    ///
    /// # Panics
    /// If the value is not a set.
    #[inline]
    pub fn of(value: Value<'a>) -> SetView<'a> {
        match value {
            Value::Packed(Packing::Intset, bytes) => SetView::Intset(Intset::new(bytes)),
            Value::Packed(Packing::Set, bytes) => SetView::Listpack(Listpack::new(bytes)),
            Value::Set(set) => SetView::Large(set),
            other => panic!("expected a set, found a {}", other.value_type().name()),
        }
    }

    #[inline]
    pub fn len(self) -> usize {
        match self {
            SetView::Intset(intset) => intset.len(),
            SetView::Listpack(listpack) => listpack.len(),
            SetView::Large(set) => set.len(),
        }
    }

    /// Returns the average memory per element, or 0 for a packed collection.
    #[inline]
    pub fn element_bytes(self) -> usize {
        match self {
            SetView::Large(large) => large.memory_bytes() / large.len().max(1),
            _ => 0,
        }
    }

    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    #[inline]
    pub fn contains(self, hasher: &Hasher, member: &[u8]) -> bool {
        match self {
            SetView::Intset(intset) => {
                Element::of(member).integer().is_some_and(|integer| intset.contains(integer))
            }
            SetView::Listpack(listpack) => listpack.find(listpack.first(), member, 0).is_some(),
            SetView::Large(set) => set.contains(hasher.hash(member), member),
        }
    }

    /// Whether the set contains the member in `sought`. Unlike [`Self::contains`], it caches the
    /// member's hash in `sought` and reuses it.
    pub fn contains_lookup(self, sought: &mut MemberLookup) -> bool {
        match self {
            SetView::Intset(intset) => {
                sought.member.integer().is_some_and(|integer| intset.contains(integer))
            }
            SetView::Listpack(listpack) => sought
                .member
                .with_bytes(|member| listpack.find(listpack.first(), member, 0).is_some()),
            SetView::Large(set) => sought.member.with_bytes(|member| {
                let hash = *sought.hash.get_or_insert_with(|| sought.hasher.hash(member));
                set.contains(hash, member)
            }),
        }
    }

    /// Calls `f` with each member until it returns `false`.
    #[inline]
    pub fn each_while(self, mut f: impl FnMut(Element<'a>) -> bool) {
        match self {
            SetView::Intset(intset) => {
                intset.iter().all(|integer| f(Element::Integer(integer)));
            }
            SetView::Listpack(listpack) => {
                listpack.iter().all(f);
            }
            SetView::Large(set) => set.each_while(|member| f(Element::Bytes(member))),
        }
    }

    /// Calls `f` with each member.
    #[inline]
    pub fn for_each(self, mut f: impl FnMut(Element<'a>)) {
        self.each_while(|member| {
            f(member);
            true
        });
    }

    /// Picks a member using the bits of `random`. Returns `None` if the set is empty.
    pub fn random(self, random: u64) -> Option<Element<'a>> {
        let index = |len: usize| ((u128::from(random) * len as u128) >> 64) as usize;
        match self {
            SetView::Intset(intset) if intset.is_empty() => None,
            SetView::Intset(intset) => Some(Element::Integer(intset.nth(index(intset.len())))),
            SetView::Listpack(listpack) => listpack.get(index(listpack.len()) as i64),
            SetView::Large(set) => set.random(random).map(Element::Bytes),
        }
    }
}

impl<'m, 'h> MemberLookup<'m, 'h> {
    #[inline]
    pub fn new(member: Element<'m>, hasher: &'h Hasher) -> MemberLookup<'m, 'h> {
        MemberLookup { member, hasher, hash: None }
    }

    pub fn member(&self) -> Element<'m> {
        self.member
    }

    pub fn hasher(&self) -> &'h Hasher {
        self.hasher
    }
}

/// Returns the initial encoding for a set whose first member is `first`: an intset if that is an
/// integer, otherwise a listpack.
#[inline]
pub fn packing_for(first: &[u8]) -> Packing {
    match Element::of(first) {
        Element::Integer(_) => Packing::Intset,
        Element::Bytes(_) => Packing::Set,
    }
}

/// Prepares a set for adding `more` members: converts it to a hash table if `more` alone exceeds
/// the packed encoding's entry limit, even if some of those members are already present. Redis does
/// the same.
#[inline]
pub fn expect_more(entry: &mut OwnedEntry, hasher: &Hasher, limits: &Limits, more: usize) {
    let view = SetView::of(entry.get().value());
    let most = match view {
        SetView::Intset(_) => limits.set_max_intset_entries,
        SetView::Listpack(_) => limits.set_max_listpack_entries,
        SetView::Large(_) => return,
    };
    if more > most {
        let large = large(view, hasher);
        entry.set_collection(large);
    }
}

/// Adds a member to the set in `entry`, converting its encoding if the member or `limits` require
/// it. Returns `false` if it was already present.
#[inline]
pub fn add(entry: &mut OwnedEntry, hasher: &Hasher, limits: &Limits, member: &[u8]) -> bool {
    match entry.value_mut() {
        ValueMut::Set(set) => set.insert(hasher, hasher.hash(member), member),
        ValueMut::Packed(Packing::Intset, _) => add_to_intset(entry, hasher, limits, member),
        ValueMut::Packed(Packing::Set, _) => add_to_listpack(entry, hasher, limits, member),
        _ => panic!("cannot add a member: the value is not a set"),
    }
}

fn add_to_intset(entry: &mut OwnedEntry, hasher: &Hasher, limits: &Limits, member: &[u8]) -> bool {
    let ValueMut::Packed(_, mut bytes) = entry.value_mut() else { return false };
    if let Element::Integer(integer) = Element::of(member) {
        let mut intset = IntsetMut::new(&mut bytes);
        let is_new = intset.insert(integer);
        if is_new && intset.view().len() > limits.set_max_intset_entries {
            let large = large(SetView::of(entry.get().value()), hasher);
            entry.set_collection(large);
        }
        return is_new;
    }
    let view = SetView::of(entry.get().value());
    if view.len() < limits.set_max_listpack_entries
        && member.len() <= limits.set_max_listpack_value
        && longest(view) <= limits.set_max_listpack_value
    {
        let mut packed = listpack(view);
        ListpackMut::new(&mut packed).push_back(Element::Bytes(member));
        entry.set_packed(Packing::Set, &packed);
    } else {
        let large = large(view, hasher);
        entry.set_collection(large);
        add(entry, hasher, limits, member);
    }
    true
}

fn add_to_listpack(
    entry: &mut OwnedEntry,
    hasher: &Hasher,
    limits: &Limits,
    member: &[u8],
) -> bool {
    let ValueMut::Packed(_, mut bytes) = entry.value_mut() else { return false };
    let mut packed = ListpackMut::new(&mut bytes);
    let view = packed.view();
    if view.find(view.first(), member, 0).is_some() {
        return false;
    }
    let element = Element::of(member);
    if view.len() < limits.set_max_listpack_entries
        && member.len() <= limits.set_max_listpack_value
        && view.bytes().len() + element.stored_bytes() < listpack::BYTES_MAX
    {
        packed.push_back(element);
    } else {
        let large = large(SetView::Listpack(view), hasher);
        entry.set_collection(large);
        add(entry, hasher, limits, member);
    }
    true
}

/// Removes a member, which may leave the set empty. Returns `false` if it was not present.
#[inline]
pub fn remove(entry: &mut OwnedEntry, hasher: &Hasher, member: &[u8]) -> bool {
    match entry.value_mut() {
        ValueMut::Set(set) => set.remove(hasher, hasher.hash(member), member),
        ValueMut::Packed(Packing::Intset, mut bytes) => match Element::of(member) {
            Element::Integer(integer) => IntsetMut::new(&mut bytes).remove(integer),
            Element::Bytes(_) => false,
        },
        ValueMut::Packed(Packing::Set, mut bytes) => {
            let mut packed = ListpackMut::new(&mut bytes);
            let view = packed.view();
            let found = view.find(view.first(), member, 0);
            if let Some(position) = found {
                packed.remove(position);
            }
            found.is_some()
        }
        _ => panic!("cannot remove a member: the value is not a set"),
    }
}

/// Returns the most members that a set in a packed encoding can have.
fn packed_len_max(limits: &Limits) -> usize {
    limits.set_max_intset_entries.max(limits.set_max_listpack_entries)
}

/// Builds a new set member by member, in the encoding that individual inserts would give it.
/// Duplicates are ignored.
#[derive(Debug)]
pub struct SetBuilder<'h> {
    hasher: &'h Hasher,
    limits: Limits,
    form: Form,
}

#[derive(Debug)]
enum Form {
    Intset(Vec<u8>),
    Listpack(Vec<u8>),
    Large(Box<Set>),
}

impl<'h> SetBuilder<'h> {
    pub fn new(hasher: &'h Hasher, limits: Limits) -> SetBuilder<'h> {
        SetBuilder { hasher, limits, form: Form::Intset(intset::new_empty().to_vec()) }
    }

    /// Creates a builder for exactly `len` distinct members. It skips the packed encodings if
    /// neither can hold that many.
    pub fn expecting(len: usize, hasher: &'h Hasher, limits: Limits) -> SetBuilder<'h> {
        if len <= packed_len_max(&limits) {
            return SetBuilder::new(hasher, limits);
        }
        SetBuilder { hasher, limits, form: Form::Large(Box::new(Set::with_capacity(len))) }
    }

    /// Starts with the members of `set` if they need the large encoding, by sharing its pages.
    /// Returns `false` and does nothing otherwise. The builder must be empty.
    pub fn start_from(&mut self, set: SetView) -> bool {
        match set {
            SetView::Large(large) if large.len() > packed_len_max(&self.limits) => {
                self.form = Form::Large(Box::new(large.clone()));
                true
            }
            _ => false,
        }
    }

    /// Creates a builder that adds more members to a set that [`Self::finish`] has returned. Panics
    /// on any other type.
    pub fn resume(set: Collection, hasher: &'h Hasher, limits: Limits) -> SetBuilder<'h> {
        let form = match set {
            Collection::Packed(Packing::Intset, bytes) => Form::Intset(bytes),
            Collection::Packed(Packing::Set, bytes) => Form::Listpack(bytes),
            Collection::Large(LargeValue::Set(set)) => Form::Large(set),
            _ => unreachable!("the collection is not a set"),
        };
        SetBuilder { hasher, limits, form }
    }

    /// Whether the set being built has room for another member within its size limit. See
    /// [`Set::has_room`].
    pub fn has_room(&self) -> bool {
        !matches!(&self.form, Form::Large(set) if !set.has_room())
    }

    /// Whether the set being built exceeds `collection_bytes_max`, the limit of about 16 GiB for
    /// collections that commands build.
    pub fn is_over_limit(&self) -> bool {
        matches!(&self.form, Form::Large(set) if set.arena_bytes() > self.limits.collection_bytes_max)
    }

    /// Adds a member to the set being built, converting its encoding if necessary. Returns `false`
    /// if it was already present.
    pub fn add(&mut self, member: Element) -> bool {
        if let SetView::Listpack(view) = self.view()
            && member.with_bytes(|member| view.find(view.first(), member, 0).is_some())
        {
            return false;
        }
        self.add_distinct(member)
    }

    /// Like [`Self::add`], but does not search a listpack for the member. Unless the set is
    /// large or stays an intset, the caller must not add a member twice.
    pub fn add_distinct(&mut self, member: Element) -> bool {
        if let (Form::Intset(bytes), Some(integer)) = (&mut self.form, member.integer()) {
            let mut intset = IntsetMut::new(bytes);
            let is_new = intset.insert(integer);
            if is_new && intset.view().len() > self.limits.set_max_intset_entries {
                self.form = Form::Large(self.large());
            }
            return is_new;
        }
        if let Form::Intset(_) = self.form {
            let view = self.view();
            self.form = if view.len() < self.limits.set_max_listpack_entries
                && longest(view) <= self.limits.set_max_listpack_value
            {
                Form::Listpack(listpack(view))
            } else {
                Form::Large(self.large())
            };
        }
        member.with_bytes(|member| self.add_text(member))
    }

    /// Adds a member to a listpack or large set being built, converting a listpack that would
    /// exceed its limits. Returns `false` if a large set already had it. [`Self::add_distinct`]
    /// has already converted an intset.
    fn add_text(&mut self, member: &[u8]) -> bool {
        if let Form::Listpack(bytes) = &mut self.form {
            let mut packed = ListpackMut::new(bytes);
            let view = packed.view();
            if view.len() < self.limits.set_max_listpack_entries
                && member.len() <= self.limits.set_max_listpack_value
            {
                packed.push_back(Element::of(member));
                return true;
            }
            self.form = Form::Large(self.large());
        }
        let Form::Large(set) = &mut self.form else { return false };
        set.insert(self.hasher, self.hasher.hash(member), member)
    }

    pub fn view(&self) -> SetView<'_> {
        match &self.form {
            Form::Intset(bytes) => SetView::Intset(Intset::new(bytes)),
            Form::Listpack(bytes) => SetView::Listpack(Listpack::new(bytes)),
            Form::Large(set) => SetView::Large(set),
        }
    }

    /// Returns the finished set, which may be empty.
    pub fn finish(self) -> Collection {
        match self.form {
            Form::Intset(bytes) => Collection::Packed(Packing::Intset, bytes),
            Form::Listpack(bytes) => Collection::Packed(Packing::Set, bytes),
            Form::Large(set) => Collection::Large(LargeValue::Set(set)),
        }
    }

    fn large(&self) -> Box<Set> {
        large_set(self.view(), self.hasher)
    }
}

/// Copies a set's members into a listpack.
fn listpack(view: SetView) -> Vec<u8> {
    let mut packed = listpack::new_empty().to_vec();
    view.for_each(|member| ListpackMut::new(&mut packed).push_back(member));
    packed
}

/// Copies a set's members into a large set.
fn large(view: SetView, hasher: &Hasher) -> Collection {
    Collection::Large(LargeValue::Set(large_set(view, hasher)))
}

pub(crate) fn large_set(view: SetView, hasher: &Hasher) -> Box<Set> {
    let mut set = Box::new(Set::with_capacity(view.len()));
    view.for_each(|member| {
        member.with_bytes(|member| {
            set.insert(hasher, hasher.hash(member), member);
        });
    });
    set
}

/// The length of an intset's longest member as decimal text, or 0 for other encodings.
fn longest(view: SetView) -> usize {
    match view {
        SetView::Intset(intset) if !intset.is_empty() => {
            let ends = [intset.nth(0), intset.nth(intset.len() - 1)];
            ends.into_iter().map(|end| Element::Integer(end).text_len()).max().unwrap_or(0)
        }
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn hasher() -> Hasher {
        Hasher::new([1, 2, 3, 4])
    }

    fn small_limits() -> Limits {
        Limits {
            set_max_intset_entries: 6,
            set_max_listpack_entries: 4,
            set_max_listpack_value: 5,
            ..Limits::default()
        }
    }

    fn member() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![
            3 => (-9..40i64).prop_map(|integer| integer.to_string().into_bytes()),
            1 => any::<i64>().prop_map(|integer| integer.to_string().into_bytes()),
            2 => "[a-d]{0,2}".prop_map(String::into_bytes),
            1 => "0[0-3]|-0|[a-b]{5,6}".prop_map(String::into_bytes),
        ]
    }

    fn members(view: SetView) -> BTreeSet<Vec<u8>> {
        let mut all = BTreeSet::new();
        view.for_each(|member| assert!(all.insert(member.to_vec())));
        assert_eq!(all.len(), view.len());
        all
    }

    proptest! {
        #[test]
        fn every_encoding_behaves_like_a_set(
            steps in prop::collection::vec((any::<bool>(), member()), 0..60),
        ) {
            let hasher = hasher();
            let limits = small_limits();
            let mut entry = OwnedEntry::packed(b"key", Packing::Intset, Packing::Intset.empty(), None, 0);
            let mut builder = SetBuilder::new(&hasher, limits);
            let mut model = BTreeSet::new();
            let mut all = BTreeSet::new();
            for (adds, member) in steps {
                if adds {
                    let is_new = model.insert(member.clone());
                    prop_assert_eq!(add(&mut entry, &hasher, &limits, &member), is_new);
                    prop_assert_eq!(builder.add(Element::of(&member)), all.insert(member));
                } else {
                    prop_assert_eq!(remove(&mut entry, &hasher, &member), model.remove(&member));
                }
                let view = SetView::of(entry.get().value());
                prop_assert_eq!(&members(view), &model);
                for member in &all {
                    let mut sought = MemberLookup::new(Element::of(member), &hasher);
                    prop_assert_eq!(view.contains(&hasher, member), model.contains(member));
                    prop_assert_eq!(view.contains_lookup(&mut sought), model.contains(member));
                }
                let random = view.random(u64::MAX / 3).map(Element::to_vec);
                prop_assert_eq!(random.is_some(), !model.is_empty());
                prop_assert!(random.is_none_or(|member| model.contains(&member)));
                match view {
                    SetView::Intset(intset) => prop_assert!(intset.len() <= 6),
                    SetView::Listpack(listpack) => {
                        prop_assert!(listpack.len() <= 4);
                        prop_assert!(model.iter().all(|member| member.len() <= 5));
                    }
                    SetView::Large(_) => {}
                }
            }
            prop_assert_eq!(&members(builder.view()), &all);
            let collection = builder.finish();
            prop_assert_eq!(&members(SetView::of(collection.get())), &all);
        }
    }

    /// Returns the OBJECT ENCODING name of a new set after `members` are added in order, under the
    /// tests' small limits.
    fn form(members: &[&str]) -> &'static str {
        let hasher = hasher();
        let first = packing_for(members[0].as_bytes());
        let mut entry = OwnedEntry::packed(b"key", first, first.empty(), None, 0);
        for member in members {
            add(&mut entry, &hasher, &small_limits(), member.as_bytes());
        }
        entry.get().encoding().name()
    }

    #[test]
    fn encoding_conversions_match_redis() {
        assert_eq!(form(&["1", "2", "3", "4", "5", "6"]), "intset");
        assert_eq!(form(&["1", "2", "3", "4", "5", "6", "7"]), "hashtable");
        assert_eq!(form(&["1", "2", "3", "a"]), "listpack");
        assert_eq!(form(&["1", "2", "3", "4", "a"]), "hashtable");
        assert_eq!(form(&["a", "b", "c", "1"]), "listpack");
        assert_eq!(form(&["a", "b", "c", "1", "2"]), "hashtable");
        assert_eq!(form(&["abcde"]), "listpack");
        assert_eq!(form(&["abcdef"]), "hashtable");
        assert_eq!(form(&["123456", "a"]), "hashtable");
    }

    #[test]
    fn large_batch_converts_the_set_in_advance() {
        let hasher = hasher();
        for (packing, more, encoding) in [
            (Packing::Intset, 6, "intset"),
            (Packing::Intset, 7, "hashtable"),
            (Packing::Set, 4, "listpack"),
            (Packing::Set, 5, "hashtable"),
        ] {
            let mut entry = OwnedEntry::packed(b"key", packing, packing.empty(), None, 0);
            expect_more(&mut entry, &hasher, &small_limits(), more);
            assert_eq!(entry.get().encoding().name(), encoding);
        }
    }
}
