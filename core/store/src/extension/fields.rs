//! The fields of an extension value that is being loaded.
//!
//! A long string is kept in pages. A type frees each as it takes it, so loading a value needs no
//! second copy of it.

use std::collections::VecDeque;
use std::io::{self, Read};

use ringfort_collections::cow::COUNTS_BYTES;

use super::{Field, INVALID_FIELDS, LoadError};

/// With reference counts, a page fills a size class of the heap.
pub const PAGE_BYTES: usize = 8192 - COUNTS_BYTES;

/// The fields that have not been taken yet, in order.
#[derive(Clone, Debug, Default)]
pub struct Fields(VecDeque<Loaded>);

#[derive(Clone, Debug)]
enum Loaded {
    Field(Field),
    Pages(Pages),
}

impl Fields {
    pub fn new(fields: Vec<Field>) -> Fields {
        Fields(fields.into_iter().map(Loaded::Field).collect())
    }

    pub(crate) fn push(&mut self, field: Field) {
        self.0.push_back(Loaded::Field(field));
    }

    pub(crate) fn push_pages(&mut self, pages: Pages) {
        self.0.push_back(Loaded::Pages(pages));
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether all fields have been taken.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Takes the next field. Fails if there is none, or it is not an integer.
    pub fn integer(&mut self) -> Result<u64, LoadError> {
        match self.0.pop_front() {
            Some(Loaded::Field(Field::Integer(number))) => Ok(number),
            _ => Err(INVALID_FIELDS),
        }
    }

    /// Takes the next field. Fails if there is none, or it is not a double.
    pub fn double(&mut self) -> Result<f64, LoadError> {
        match self.0.pop_front() {
            Some(Loaded::Field(Field::Double(number))) => Ok(number),
            _ => Err(INVALID_FIELDS),
        }
    }

    /// Takes the next field. Fails if there is none, or it is not a string.
    pub fn bytes(&mut self) -> Result<Vec<u8>, LoadError> {
        match self.0.pop_front() {
            Some(Loaded::Field(Field::Bytes(bytes))) => Ok(bytes),
            Some(Loaded::Pages(pages)) => Ok(pages.into_vec()),
            _ => Err(INVALID_FIELDS),
        }
    }

    /// Like [`Fields::bytes`], for a string that may hold the bulk of a value.
    pub fn pages(&mut self) -> Result<Pages, LoadError> {
        match self.0.pop_front() {
            Some(Loaded::Field(Field::Bytes(bytes))) => Ok(Pages::from(bytes)),
            Some(Loaded::Pages(pages)) => Ok(pages),
            _ => Err(INVALID_FIELDS),
        }
    }
}

/// A string in pages of [`PAGE_BYTES`], except for the last.
#[derive(Clone, Debug, Default)]
pub struct Pages {
    /// A page of zeros is `None`.
    pages: VecDeque<Option<Vec<u8>>>,
    /// The bytes of these pages.
    len: usize,
}

impl Pages {
    pub(crate) fn push(&mut self, page: &[u8]) {
        debug_assert!(self.len.is_multiple_of(PAGE_BYTES) && page.len() <= PAGE_BYTES);
        self.len += page.len();
        self.pages.push_back(is_nonzero(page).then(|| {
            // The value's next page can then reuse this allocation.
            let mut copy = Vec::with_capacity(COUNTS_BYTES + page.len());
            copy.extend_from_slice(page);
            copy
        }));
    }

    pub fn len_bytes(&self) -> usize {
        self.len
    }

    /// Yields the number and the bytes of each page that is not all zeros.
    pub fn into_nonzero(self) -> impl Iterator<Item = (usize, Vec<u8>)> {
        self.pages.into_iter().enumerate().filter_map(|(number, page)| Some((number, page?)))
    }

    pub fn into_reader(self) -> impl Read {
        Reader { pages: self, page: io::Cursor::default() }
    }

    pub fn into_vec(mut self) -> Vec<u8> {
        if self.pages.len() == 1 {
            return self.pop().unwrap_or_default();
        }
        let mut bytes = Vec::with_capacity(self.len);
        while let Some(page) = self.pop() {
            bytes.extend_from_slice(&page);
        }
        bytes
    }

    fn pop(&mut self) -> Option<Vec<u8>> {
        let page = self.pages.pop_front()?.unwrap_or_else(|| vec![0; self.len.min(PAGE_BYTES)]);
        self.len -= page.len();
        Some(page)
    }
}

impl From<Vec<u8>> for Pages {
    fn from(bytes: Vec<u8>) -> Pages {
        if bytes.len() <= PAGE_BYTES && is_nonzero(&bytes) {
            return Pages { len: bytes.len(), pages: [Some(bytes)].into() };
        }
        let mut pages = Pages::default();
        bytes.chunks(PAGE_BYTES).for_each(|page| pages.push(page));
        pages
    }
}

fn is_nonzero(page: &[u8]) -> bool {
    page.iter().any(|byte| *byte != 0)
}

struct Reader {
    pages: Pages,
    page: io::Cursor<Vec<u8>>,
}

impl Read for Reader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.page.position() == self.page.get_ref().len() as u64 {
            self.page = io::Cursor::new(self.pages.pop().unwrap_or_default());
        }
        self.page.read(out)
    }
}
