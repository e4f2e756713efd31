//! FT.GET and FT.MGET.

use std::collections::HashMap;

use ringfort_resp::Reply;
use ringfort_resp::error::Error;

use crate::budget::Budget;
use crate::matching::View;
use crate::source::JsonStyle;
use crate::value::{Part, Row};

/// The estimated time to find the document of a key.
const LOOKUP_NS: usize = 300;

/// The estimated memory of a row, for each byte of the stored value.
const ROW_BYTES_PER_VALUE_BYTE: usize = 4;

/// A request for all fields of the documents with these keys.
pub struct Documents {
    pub keys: Vec<Vec<u8>>,
    /// True for FT.MGET, whose reply is an array even for one key.
    pub is_list: bool,
}

impl Documents {
    /// Returns a row for each key that is visible in `view`. Fails if the budget runs out.
    pub fn gather(&self, view: &View, budget: &mut Budget) -> Result<Part, Error> {
        let mut rows = Vec::new();
        for key in &self.keys {
            budget.spend(1, LOOKUP_NS)?;
            if let Some(number) = view.contents.find(key)
                && view.all().contains(number)
            {
                let reader = view.contents.reader(number, view.now);
                budget.hold(ROW_BYTES_PER_VALUE_BYTE * reader.source.value_bytes())?;
                rows.push(Row {
                    key: key[..].into(),
                    fields: reader.all(JsonStyle::Text),
                    ..Row::default()
                });
            }
        }
        Ok(Part { total: 0, rows })
    }

    /// Writes the documents in the order of the keys, with a null for each key without a row.
    pub fn finish(&self, part: Part, reply: &mut Reply) {
        let found: HashMap<_, _> = part.rows.iter().map(|row| (&*row.key, &row.fields)).collect();
        if self.is_list {
            reply.array(self.keys.len());
        }
        for key in &self.keys {
            let Some(fields) = found.get(&key[..]) else {
                reply.null();
                continue;
            };
            reply.array(2 * fields.len());
            for (name, value) in *fields {
                reply.bulk(name);
                value.write(reply);
            }
        }
    }
}
