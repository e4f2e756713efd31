//! Dictionaries for autocompletion, and the `FT.SUG*` commands. The stored format is RediSearch's.

#![forbid(unsafe_code)]

pub mod commands;

use std::sync::Arc;

use ringfort_collections::defrag::{Defragment, Mover};
use ringfort_collections::sorted_chunks::SortedChunks;
use ringfort_store::DropSome;
use ringfort_store::extension::{
    ExtensionType, ExtensionValue, Field, Fields, INVALID_FIELDS, Loaded, Saved, UNKNOWN_VERSION,
};

const TYPE: ExtensionType = ExtensionType { name: "trietype0", version: 1, load, loader: None };

pub const TYPES: &[&ExtensionType] = &[&TYPE];

/// The [`head`] of a text, and a hash that identifies it.
type Place = (u128, u128);

#[derive(Clone, Debug, Default)]
struct Dictionary {
    all: SortedChunks<Place, Suggestion, 32>,
    text_bytes: usize,
}

#[derive(Clone, Debug)]
struct Suggestion {
    text: Arc<str>,
    score: f32,
    /// It is empty if there is none.
    payload: Arc<[u8]>,
}

fn folded(text: &str) -> impl Iterator<Item = char> {
    text.chars().flat_map(char::to_lowercase)
}

/// Returns the first 16 bytes of a text in lower case, with `padding` after a shorter one.
fn head(text: &str, padding: u8) -> u128 {
    let start: String = folded(text).take(16).collect();
    u128::from_be_bytes(std::array::from_fn(|at| *start.as_bytes().get(at).unwrap_or(&padding)))
}

fn place(text: &str) -> Place {
    (head(text, 0), xxhash_rust::xxh3::xxh3_128(text.as_bytes()))
}

impl Suggestion {
    fn text_bytes(&self) -> usize {
        4 * size_of::<usize>() + self.text.len() + self.payload.len()
    }
}

impl Dictionary {
    fn insert(&mut self, suggestion: Suggestion) {
        self.remove(&suggestion.text);
        self.text_bytes += suggestion.text_bytes();
        self.all.insert(place(&suggestion.text), suggestion);
    }

    fn remove(&mut self, text: &str) -> Option<Suggestion> {
        self.all.remove(place(text)).inspect(|it| self.text_bytes -= it.text_bytes())
    }
}

/// Each text is stored with a final zero byte. Version 1 adds the payloads, and version 2 a count
/// that only indexes use.
fn load(version: u16, fields: &mut Fields) -> Loaded {
    if version > 2 {
        return Err(UNKNOWN_VERSION);
    }
    let terminated = |fields: &mut Fields| {
        let mut bytes = fields.bytes()?;
        bytes.pop().map(|_| bytes).ok_or(INVALID_FIELDS)
    };
    let mut dictionary = Dictionary::default();
    for _ in 0..fields.integer()? {
        let (text, score) =
            (String::from_utf8_lossy(&terminated(fields)?).into(), fields.double()?);
        let payload = if version >= 1 { terminated(fields)? } else { Vec::new() };
        if version >= 2 {
            fields.integer()?;
        }
        dictionary.insert(Suggestion { text, score: score as f32, payload: payload.into() });
    }
    Ok(Box::new(dictionary))
}

impl ExtensionValue for Dictionary {
    fn extension_type(&self) -> &'static ExtensionType {
        &TYPE
    }

    fn memory_bytes(&self) -> usize {
        self.all.memory_bytes() + self.text_bytes
    }

    fn save(&self) -> Vec<Saved> {
        let terminated = |bytes: &[u8]| Field::Bytes([bytes, b"\0"].concat());
        let fields = self.all.range(..).flat_map(|(_, Suggestion { text, score, payload })| {
            [terminated(text.as_bytes()), Field::Double((*score).into()), terminated(payload)]
        });
        [Field::Integer(self.all.len() as u64)]
            .into_iter()
            .chain(fields)
            .map(Saved::Field)
            .collect()
    }
}

impl Defragment for Dictionary {
    fn defragment(&mut self, mover: &mut Mover) {
        self.all.defragment(mover, &mut |mover, Suggestion { text, payload, .. }| {
            if Arc::get_mut(text).is_some() && mover.wants_arc(text) {
                *text = Arc::from(&**text);
            }
            mover.arc_slice(payload);
        });
    }
}

impl DropSome for Dictionary {
    fn drop_some(&mut self, mut budget: usize) -> bool {
        self.all.drop_some(&mut budget)
    }
}
