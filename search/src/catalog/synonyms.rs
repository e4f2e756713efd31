//! The synonyms of an index. A clone shares them, and a change copies only a path of each tree.

use ringfort_sort::ColdSort;
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};

/// An ordered set of words that is cheap to clone and then change.
pub(crate) type WordSet = RedBlackTreeSetSync<Vec<u8>>;

type WordSets = RedBlackTreeMapSync<Vec<u8>, WordSet>;

#[derive(Clone, Default, PartialEq)]
pub(crate) struct Synonyms {
    groups_by_word: WordSets,
    words_by_group: WordSets,
}

impl Synonyms {
    /// Adds a lower-case word to a group.
    pub fn add(&mut self, group: &[u8], word: &[u8]) {
        insert(&mut self.groups_by_word, word, group);
        insert(&mut self.words_by_group, group, word);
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
        let members = self.groups_of(word).flatten();
        let mut others: Vec<_> = members.filter(|member| *member != word).cloned().collect();
        others.cold_sort();
        others.dedup();
        others
    }

    fn groups_of(&self, word: &[u8]) -> impl Iterator<Item = &WordSet> {
        let groups = self.groups_by_word.get(word).into_iter().flatten();
        groups.map(|group| &self.words_by_group[group])
    }
}

fn insert(sets: &mut WordSets, name: &[u8], member: &[u8]) {
    let mut set = sets.get(name).cloned().unwrap_or_default();
    set.insert_mut(member.to_vec());
    sets.insert_mut(name.to_vec(), set);
}
