//! FT.GET and FT.MGET.

use std::collections::HashMap;

use ringfort_resp::Reply;
use ringfort_resp::error::Error;

use crate::budget::Budget;
use crate::matching::View;
use crate::source::JsonStyle;
use crate::value::{Part, Row};

pub struct Documents {
    pub keys: Vec<Vec<u8>>,
    pub is_list: bool,
}

impl Documents {
    pub fn gather(&self, view: &View, budget: &mut Budget) -> Result<Part, Error> {
        let mut rows = Vec::new();
        for key in &self.keys {
            budget.spend(1, 300)?;
            if let Some(number) = view.contents.find(key).filter(|it| view.all().contains(*it)) {
                let reader = view.contents.reader(number, view.now);
                budget.hold(4 * reader.source.value_bytes())?;
                rows.push(Row {
                    key: key[..].into(),
                    fields: reader.all(JsonStyle::Text),
                    ..Row::default()
                });
            }
        }
        Ok(Part { total: 0, rows })
    }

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
