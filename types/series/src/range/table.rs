//! Rows that are kept for a later step of a query.

use crate::samples::Time;

/// Rows of a time and a fixed number of values.
#[derive(Debug, PartialEq)]
pub struct Table {
    /// The time of each row is followed by its values, and stored as the double with the same bits.
    cells: Vec<f64>,
    width: usize,
}

impl Table {
    /// Creates a table with `width` values in each row.
    pub fn new(width: usize) -> Table {
        Table { cells: Vec::new(), width }
    }

    pub fn width(&self) -> usize {
        self.width
    }

    pub fn len(&self) -> usize {
        self.cells.len() / (1 + self.width)
    }

    pub fn memory_bytes(&self) -> usize {
        self.cells.capacity() * size_of::<f64>()
    }

    #[inline]
    pub fn push(&mut self, time: Time, values: &[f64]) {
        self.cells.push(f64::from_bits(time));
        self.cells.extend_from_slice(values);
    }

    pub fn clear(&mut self) {
        self.cells.clear();
    }

    pub fn shrink_to_fit(&mut self) {
        self.cells.shrink_to_fit();
    }

    pub fn rows(&self) -> impl DoubleEndedIterator<Item = (Time, &[f64])> {
        self.cells.chunks_exact(1 + self.width).map(|row| (row[0].to_bits(), &row[1..]))
    }

    pub fn to_bytes(&self) -> Vec<u8> {
        self.cells.iter().flat_map(|cell| cell.to_le_bytes()).collect()
    }

    /// The inverse of [`Table::to_bytes`]. Fails for an incomplete row.
    pub fn from_bytes(width: usize, bytes: &[u8]) -> Option<Table> {
        let (cells, []) = bytes.as_chunks() else { return None };
        let cells = Vec::from_iter(cells.iter().copied().map(f64::from_le_bytes));
        cells.len().is_multiple_of(1 + width).then_some(Table { cells, width })
    }
}
