//! Moves an index's own allocations out of sparsely used memory. The values that it shares with the
//! keys are moved with those, and arrive as changes.
//!
//! The structs are destructured in full, so that a new field cannot be forgotten.

use ringfort_collections::defrag::{Defragment, Mover};

use super::postings::defragment_documents;
use super::{Contents, Document, FieldIndex, ValueIndex};
use crate::value::Value;

impl Defragment for Contents {
    fn defragment(&mut self, mover: &mut Mover) {
        let Contents {
            documents,
            norms,
            all,
            by_key,
            deadlines,
            words,
            fields,
            definition: _,
            hasher: _,
            built_fields_len: _,
            total_length: _,
            document_bytes: _,
            shared_value_bytes: _,
            removals: _,
            failures: _,
            is_private: _,
            removal_counter: _,
        } = self;
        documents.defragment(mover);
        norms.defragment(mover, |_, _| {});
        mover.parts(std::iter::once(all), defragment_documents);
        by_key.defragment(mover, &mut |_, ()| {});
        deadlines.defragment(mover, &mut |_, ()| {});
        words.defragment(mover);
        fields.iter_mut().for_each(|field| field.defragment(mover));
    }
}

impl Defragment for Document {
    fn defragment(&mut self, mover: &mut Mover) {
        let Document { key, source, entries, own_bytes: _, fields_len: _ } = self;
        mover.boxed_slice(key);
        source.defragment(mover);
        entries.defragment(mover);
    }
}

impl Defragment for FieldIndex {
    fn defragment(&mut self, mover: &mut Mover) {
        let FieldIndex { missing, values, column } = self;
        mover.parts(std::iter::once(missing), defragment_documents);
        match values {
            ValueIndex::None => {}
            ValueIndex::Tags(tags) => tags.defragment(mover),
            ValueIndex::Numbers(numbers) => numbers.defragment(mover, &mut |_, ()| {}),
            ValueIndex::Vectors(vectors) => vectors.defragment(mover),
        }
        column.defragment(mover, |mover, value| {
            if let Value::Text(text) = value {
                mover.arc_slice(text);
            }
        });
    }
}
