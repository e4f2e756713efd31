//! The results of FT.AGGREGATE that clients read in parts.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use ringfort_resp::error::Error;
use ringfort_resp::{Protocol, Reply};

use crate::budget::Budget;
use crate::lock;
use crate::pipeline::run::Running;
use crate::schema::Definition;

/// Each cursor keeps a snapshot of its index, or its remaining rows.
const PER_INDEX_MAX: usize = 128;

pub(crate) const IDLE_MS_MAX: u64 = 300_000;

#[derive(Clone, Copy)]
pub(crate) struct CursorOptions {
    /// The rows in each part.
    pub count: usize,
    pub idle_ms: u64,
}

pub struct Cursor {
    pub definition: Arc<Definition>,
    pub(crate) rows: Running,
    pub(crate) options: CursorOptions,
    pub timeout_ms: u64,
    /// What [`Cursors::keep`] was given to hold.
    pub retention: Option<Arc<()>>,
}

/// The cursors of a process, each with the time at which it expires. A cursor that is being read is
/// not here.
#[derive(Default)]
pub struct Cursors(Mutex<BTreeMap<u64, (Cursor, u64)>>);

/// A reply that lacks only its cursor's number, with the cursor unless it has ended.
pub struct Page {
    reply: Vec<u8>,
    cursor: Option<Box<Cursor>>,
}

impl Cursor {
    /// Reads the next part. `count` replaces the size of the parts.
    pub fn read(
        mut self,
        count: Option<usize>,
        protocol: Protocol,
        budget: &mut Budget,
    ) -> Result<Page, Error> {
        self.options.count = count.filter(|it| *it > 0).unwrap_or(self.options.count);
        let mut reply = Vec::new();
        let writer = &mut Reply::new(&mut reply, protocol);
        writer.array(2);
        let count = self.rows.write(self.options.count, writer, budget)?;
        Ok(Page { reply, cursor: (count == self.options.count).then(|| Box::new(self)) })
    }
}

impl Cursors {
    /// Keeps a page's cursor under the number `id`, and returns the complete reply.
    pub fn keep(
        &self,
        Page { mut reply, cursor }: Page,
        id: u64,
        now_ms: u64,
        retention: Option<Arc<()>>,
    ) -> Result<Vec<u8>, Error> {
        reply.extend(format!(":{}\r\n", if cursor.is_some() { id } else { 0 }).as_bytes());
        if let Some(cursor) = cursor {
            let mut all = lock(&self.0);
            if all.values().filter(|it| it.0.definition.name == cursor.definition.name).count()
                >= PER_INDEX_MAX
            {
                return Err(Error::text(format!(
                    "ERR an index is limited to {PER_INDEX_MAX} cursors"
                )));
            }
            let until_ms = now_ms + cursor.options.idle_ms;
            all.insert(id, (Cursor { retention, ..*cursor }, until_ms));
        }
        Ok(reply)
    }

    /// Takes a cursor if `check` allows the use of its index.
    pub fn take(
        &self,
        id: u64,
        check: impl FnOnce(&Definition) -> Result<(), Error>,
    ) -> Result<Option<Cursor>, Error> {
        let mut all = lock(&self.0);
        all.get(&id).map(|it| check(&it.0.definition)).transpose()?;
        Ok(all.remove(&id).map(|it| it.0))
    }

    /// Takes the cursors that have been idle for too long, or whose index is not `is_defined`.
    pub fn take_obsolete(
        &self,
        now_ms: u64,
        is_defined: impl Fn(&Definition) -> bool,
    ) -> Vec<Cursor> {
        let mut all = lock(&self.0);
        let obsolete = all.iter().filter(|(_, (cursor, until_ms))| {
            now_ms > *until_ms || !is_defined(&cursor.definition)
        });
        let ids: Vec<_> = obsolete.map(|(id, _)| *id).collect();
        ids.iter().filter_map(|id| Some(all.remove(id)?.0)).collect()
    }

    pub fn count(&self) -> usize {
        lock(&self.0).len()
    }
}
