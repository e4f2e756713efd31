//! A JSON document as the value of a key.
//!
//! It is saved as text (version 3), which all versions of Redis and Valkey's module can read.

use std::sync::Arc;

use ringfort_collections::cow::COUNTS_BYTES;
use ringfort_collections::defrag::Mover;
use ringfort_store::DropSome;
use ringfort_store::extension::{
    BoxedValue, ExtensionType, ExtensionValue, Field, Fields, LoadError, Parts, Saved,
    UNKNOWN_VERSION,
};

use crate::value::{Large, Value};
use crate::{cbor, parse, print};

/// A larger document is saved in parts.
const SAVED_AT_ONCE_BYTES_MAX: usize = 32 << 10;

/// JSON text, which may be followed by the name of an index of an early RediSearch.
const VERSION_TEXT_WITH_INDEX: u16 = 2;
/// JSON text alone.
const VERSION_TEXT: u16 = 3;
/// CBOR, as Redis 8.8 saves it.
const VERSION_CBOR: u16 = 4;

/// The module type of RedisJSON. It saves version 3, and loads versions 2 to 4.
pub static TYPE: ExtensionType =
    ExtensionType { name: "ReJSON-RL", version: VERSION_TEXT, load, loader: None };

/// The value of a JSON key. A duplicate shares its memory until either one is changed.
#[derive(Debug)]
pub struct Document {
    pub root: Value,
}

fn load(version: u16, fields: &mut Fields) -> Result<Box<dyn ExtensionValue>, LoadError> {
    /// A longer text is freed while it is parsed, which is slower.
    const STREAMED_BYTES_MIN: usize = 4 << 20;
    if !matches!(version, VERSION_TEXT_WITH_INDEX..=VERSION_CBOR) {
        return Err(UNKNOWN_VERSION);
    }
    let pages = fields.pages()?;
    if version == VERSION_TEXT_WITH_INDEX && fields.integer()? > 0 {
        fields.bytes()?;
        fields.bytes()?;
    }
    let root = match version {
        VERSION_CBOR => cbor::decode(&pages.into_vec()),
        _ if pages.len_bytes() > STREAMED_BYTES_MIN => parse::read(pages.into_reader()).ok(),
        _ => str::from_utf8(&pages.into_vec()).ok().and_then(|text| parse::parse(text, None).ok()),
    };
    Ok(Box::new(Document { root: root.ok_or("a JSON document is invalid")? }))
}

impl BoxedValue for Document {
    fn duplicate(&self) -> Box<dyn ExtensionValue> {
        Box::new(Document { root: self.root.clone() })
    }

    fn defragment(mut self: Box<Self>, mover: &mut Mover) -> Box<dyn ExtensionValue> {
        match &mut self.root {
            Value::Packed(bytes) => _ = mover.arc_slice(bytes),
            Value::Large(large) => Large::defragment(large, mover),
        }
        if mover.wants_value(&*self) { Box::new(*self) } else { self }
    }
}

impl ExtensionValue for Document {
    fn extension_type(&self) -> &'static ExtensionType {
        &TYPE
    }

    fn memory_bytes(&self) -> usize {
        match &self.root {
            Value::Packed(bytes) => COUNTS_BYTES + bytes.len(),
            Value::Large(large) => large.memory_bytes(),
        }
    }

    fn save(&self) -> Vec<Saved> {
        match &self.root {
            Value::Large(large) if large.memory_bytes() > SAVED_AT_ONCE_BYTES_MAX => {
                let mut pieces = Pieces { list: Vec::new() };
                let mut text = Vec::new();
                pieces.add(large, &mut text);
                pieces.list.push(Piece { text, items: Arc::default(), is_object: false });
                vec![Saved::Parts(Box::new(pieces))]
            }
            root => vec![Saved::Field(Field::Bytes(print::text(root.node())))],
        }
    }
}

impl DropSome for Document {
    fn drop_some(&mut self, mut budget: usize) -> bool {
        let Value::Large(root) = &mut self.root else { return false };
        Large::drop_some(root, &mut budget)
    }
}

/// The text of a document, as its runs with the punctuation and names between them.
struct Pieces {
    list: Vec<Piece>,
}

struct Piece {
    /// What comes before the items.
    text: Vec<u8>,
    items: Arc<[u8]>,
    is_object: bool,
}

impl Pieces {
    /// `text` collects what the next piece starts with.
    fn add(&mut self, large: &Large, text: &mut Vec<u8>) {
        let is_object = large.is_object();
        let [open, close] = print::brackets(is_object);
        text.push(open);
        for (index, run) in large.runs().enumerate() {
            if index > 0 {
                text.push(b',');
            }
            if let Some(child) = &run.child {
                print::name(text, &run.bytes);
                self.add(child, text);
            } else {
                self.list.push(Piece {
                    text: std::mem::take(text),
                    items: run.bytes.clone(),
                    is_object,
                });
            }
        }
        text.push(close);
    }
}

impl Parts for Pieces {
    fn write(&self, index: usize, out: &mut Vec<u8>) -> bool {
        let Some(piece) = self.list.get(index) else { return false };
        out.extend_from_slice(&piece.text);
        print::items(out, &piece.items, piece.items.len(), piece.is_object);
        true
    }
}
