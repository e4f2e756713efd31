//! The synonyms of an index. A clone shares them, and a change copies only a path of each tree.

use ringfort_sort::ColdSort;
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};

/// An ordered set of words that is cheap to clone and then change.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct WordSet {
    words: RedBlackTreeSetSync<Vec<u8>>,
    text_bytes: usize,
}

/// The approximate memory of a tree's node with its entry, apart from the texts.
pub(super) const NODE_BYTES: usize = 96;

impl WordSet {
    pub fn size(&self) -> usize {
        self.words.size()
    }

    pub fn is_empty(&self) -> bool {
        self.words.is_empty()
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Vec<u8>> {
        self.words.iter()
    }

    pub fn contains(&self, word: &[u8]) -> bool {
        self.words.contains(word)
    }

    pub fn insert(&mut self, word: &[u8]) {
        if !self.contains(word) {
            self.words.insert_mut(word.to_vec());
            self.text_bytes += word.len();
        }
    }

    pub fn remove(&mut self, word: &[u8]) {
        if self.words.remove_mut(word) {
            self.text_bytes -= word.len();
        }
    }

    pub fn memory_bytes(&self) -> usize {
        self.size() * NODE_BYTES + self.text_bytes
    }
}

type WordSets = RedBlackTreeMapSync<Vec<u8>, WordSet>;

#[derive(Clone, Default, PartialEq)]
pub(crate) struct Synonyms {
    groups_by_word: WordSets,
    words_by_group: WordSets,
    memory_bytes: usize,
}

impl Synonyms {
    /// Adds a lower-case word to a group.
    pub fn add(&mut self, group: &[u8], word: &[u8]) {
        self.memory_bytes += insert(&mut self.groups_by_word, word, group);
        self.memory_bytes += insert(&mut self.words_by_group, group, word);
    }

    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Iterates over the words, each with its groups.
    pub fn by_word(&self) -> impl ExactSizeIterator<Item = (&Vec<u8>, &WordSet)> {
        self.groups_by_word.iter()
    }

    /// Iterates over the groups, each with its words.
    pub fn by_group(&self) -> impl Iterator<Item = (&Vec<u8>, &WordSet)> {
        self.words_by_group.iter()
    }

    /// Returns the total size of the groups that contain `word`.
    pub fn count_of(&self, word: &[u8]) -> usize {
        self.groups_of(word).map(WordSet::size).sum()
    }

    /// Returns the other words that share a group with `word`, in order.
    pub fn of(&self, word: &[u8]) -> Vec<Vec<u8>> {
        let members = self.groups_of(word).flat_map(WordSet::iter);
        let mut others: Vec<_> = members.filter(|member| *member != word).cloned().collect();
        others.cold_sort();
        others.dedup();
        others
    }

    fn groups_of(&self, word: &[u8]) -> impl Iterator<Item = &WordSet> {
        let groups = self.groups_by_word.get(word).into_iter().flat_map(WordSet::iter);
        groups.map(|group| &self.words_by_group[group])
    }
}

/// Returns the memory that it has added.
fn insert(sets: &mut WordSets, name: &[u8], member: &[u8]) -> usize {
    let mut set = sets.get(name).cloned().unwrap_or_default();
    let name_bytes =
        if set.is_empty() { NODE_BYTES + size_of::<WordSet>() + name.len() } else { 0 };
    let bytes_before = set.memory_bytes();
    set.insert(member);
    let added_bytes = name_bytes + set.memory_bytes() - bytes_before;
    sets.insert_mut(name.to_vec(), set);
    added_bytes
}
