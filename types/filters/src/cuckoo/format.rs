//! A cuckoo filter's RDB fields and its CF.SCANDUMP header.

use ringfort_store::extension::Field::Integer;
use ringfort_store::extension::{
    ExtensionValue, Fields, INVALID_FIELDS, LoadError, Saved, UNKNOWN_VERSION,
};

use super::table::Table;
use super::{Cuckoo, DEFAULT_SHAPE, Shape, TABLES_MAX, TYPE};
use crate::chunks::take;
use crate::limits;
use crate::paged::Paged;

pub const HEADER_BYTES: usize = 38;

pub fn save(filter: &Cuckoo) -> Vec<Saved> {
    let Cuckoo { shape, tables, items, deletions } = filter;
    let counts = [tables.len() as u64, shape.buckets, *items, *deletions];
    let head = counts.into_iter().chain(settings(shape).map(u64::from));
    let mut saved: Vec<_> = head.map(Integer).map(Saved::Field).collect();
    for table in tables {
        saved.extend([Saved::Field(Integer(table.buckets())), table.slots.save()]);
    }
    saved
}

pub fn load(version: u16, fields: &mut Fields) -> Result<Box<dyn ExtensionValue>, LoadError> {
    if version > TYPE.version {
        return Err(UNKNOWN_VERSION);
    }
    let (table_count, buckets, items) = (fields.integer()?, fields.integer()?, fields.integer()?);
    let (mut shape, mut deletions) = (Shape { buckets, ..DEFAULT_SHAPE }, 0);
    if version >= 4 {
        deletions = fields.integer()?;
        let settings = [fields.integer()?, fields.integer()?, fields.integer()?];
        shape = shape_of(buckets, settings).ok_or(INVALID_FIELDS)?;
    }
    let mut tables = Vec::new();
    for index in 0..table_count as usize {
        let buckets = if version >= 4 { fields.integer()? } else { buckets };
        let bytes = shape.table_bytes(index).filter(|it| *it <= limits::ARRAY_BYTES_MAX);
        let slots = Paged::load(fields.pages()?, bytes.ok_or(INVALID_FIELDS)?);
        let table = Table::new(slots.ok_or(INVALID_FIELDS)?, shape.bucket_size);
        if table.buckets() != buckets {
            return Err(INVALID_FIELDS);
        }
        tables.push(table);
    }
    if tables.is_empty() {
        return Err(INVALID_FIELDS);
    }
    tables.shrink_to_fit();
    Ok(Box::new(Cuckoo { shape, tables, items, deletions }))
}

pub fn header(filter: &Cuckoo) -> Vec<u8> {
    let counts = [filter.items, filter.shape.buckets, filter.deletions, filter.tables.len() as u64];
    let settings = settings(&filter.shape).into_iter().flat_map(u16::to_le_bytes);
    counts.into_iter().flat_map(u64::to_le_bytes).chain(settings).collect()
}

/// A validated CF.SCANDUMP header.
pub struct Header {
    shape: Shape,
    items: u64,
    deletions: u64,
    pub tables: usize,
    /// The size of all tables.
    pub bytes: u64,
}

impl Header {
    pub fn parse(mut header: &[u8]) -> Option<Header> {
        let header = &mut header;
        let [items, buckets, deletions, tables] =
            [take(header)?, take(header)?, take(header)?, take(header)?].map(u64::from_le_bytes);
        let settings = [take(header)?, take(header)?, take(header)?].map(u16::from_le_bytes);
        let shape = shape_of(buckets, settings.map(u64::from)).filter(|it| it.iterations > 0)?;
        let tables = usize::try_from(tables).ok().filter(|it| (1..=TABLES_MAX).contains(it))?;
        let bytes = (0..tables).try_fold(0, |sum, index| {
            let bytes = shape.table_bytes(index)?;
            limits::has_room(sum, bytes).then(|| sum + bytes)
        })?;
        Some(Header { shape, items, deletions, tables, bytes })
    }

    /// Returns the filter with empty tables.
    pub fn build(self) -> Option<Cuckoo> {
        let Header { shape, items, deletions, tables, .. } = self;
        Some(Cuckoo { items, deletions, ..Cuckoo::new(shape, tables)? })
    }
}

fn settings(shape: &Shape) -> [u16; 3] {
    [shape.bucket_size.into(), shape.iterations, shape.expansion]
}

fn shape_of(buckets: u64, [bucket_size, iterations, expansion]: [u64; 3]) -> Option<Shape> {
    Some(Shape {
        buckets,
        bucket_size: bucket_size.try_into().ok()?,
        iterations: iterations.try_into().ok()?,
        expansion: u16::try_from(expansion).ok().filter(|it| it.count_ones() <= 1)?,
    })
}
