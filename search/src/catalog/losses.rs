//! Describes the definitions, synonyms and dictionary words that a shard loses in a catalog merge.
//!
//! A merge can [replace](super::conflicts) a joining server's definition, or
//! [discard](super::copies) the changes of a copy. No client has asked for that, so the shard's log
//! must show each loss: an index's arguments, an alias's index, or the number of synonyms or words.

use super::merge::{Item, ItemKind};
use super::{Catalog, Entry};

impl Catalog {
    /// Describes each item of `before` that this catalog overrules, other than by a client's drop
    /// or later change.
    pub fn losses(&self, before: &Catalog) -> Vec<String> {
        let mut losses = Vec::new();
        for item in before.items() {
            let lineage = before.lineages.get(&item);
            if lineage.is_some_and(|lineage| self.tombstones.contains_key(&lineage.id)) {
                continue;
            }
            let is_replaced = self.has(&item) || item.rival().is_some_and(|rival| self.has(&rival));
            if is_replaced && let Some(loss) = self.loss(&item, before) {
                losses.push(format!("{item} {loss}"));
            }
        }
        losses
    }

    fn loss(&self, item: &Item, before: &Catalog) -> Option<String> {
        let name = item.text();
        match item.kind {
            ItemKind::Index => index_loss(&before.indexes[name], self.indexes.get(name)),
            // FT.ALIASUPDATE and FT.DICTDEL discard a target or words on purpose.
            _ if self.has_later_lineage(item, before) => None,
            ItemKind::Alias => {
                let index = &before.aliases[name];
                if self.aliases.get(name) == Some(index) {
                    return None;
                }
                Some(format!("referred to the index {index:?}"))
            }
            ItemKind::Dictionary => {
                let kept = &self.dictionaries[&item.name];
                let words = before.dictionaries[&item.name].iter();
                let count = words.filter(|word| !kept.contains(word)).count();
                if count > 0 { Some(format!("has lost {count} of its words")) } else { None }
            }
        }
    }

    fn has_later_lineage(&self, item: &Item, before: &Catalog) -> bool {
        match (self.lineages.get(item), before.lineages.get(item)) {
            (Some(own), Some(earlier)) => own.id == earlier.id && own.changes > earlier.changes,
            _ => false,
        }
    }
}

/// `after` is `None` if an alias has taken the name.
fn index_loss(before: &Entry, after: Option<&Entry>) -> Option<String> {
    let Some(after) = after.filter(|after| after.definition.includes(&before.definition)) else {
        let words = before.definition.words.iter();
        let words: Vec<_> = words.map(|word| quoted_if_needed(word)).collect();
        return Some(format!("was defined as {}", words.join(" ")));
    };
    let count = before.synonyms.count_missing_from(&after.synonyms);
    if count > 0 { Some(format!("has lost {count} of its synonyms")) } else { None }
}

/// Returns an argument as redis-cli reads it.
fn quoted_if_needed(word: &[u8]) -> String {
    let escaped = word.escape_ascii().to_string();
    if word.is_empty() || escaped.contains([' ', '\\']) {
        format!("\"{escaped}\"")
    } else {
        escaped
    }
}
