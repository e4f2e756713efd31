//! Finds duplicates among more keys than the checker may hold in memory.
//!
//! The keys' hashes are spread over temporary files, so that equal keys are in the same file. Then
//! each file is checked on its own.

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek, Write};

use ringfort_process::random;
use ringfort_store::Hasher;

const FILES: usize = 256;

pub struct LateKeys {
    /// With one hash of 64 bits, a billion different keys would often seem to have a duplicate.
    hashers: [Hasher; 2],
    /// Each record has a key's two hashes and its offset.
    files: Vec<BufWriter<File>>,
    error: Option<io::Error>,
}

impl LateKeys {
    pub fn new() -> LateKeys {
        let hashers = [(); 2].map(|()| Hasher::new(random::seeds()));
        LateKeys { hashers, files: Vec::new(), error: None }
    }

    pub fn add(&mut self, key: &[u8], database: u32, offset: u64) {
        if self.error.is_none() {
            self.error = self.write(key, database, offset).err();
        }
    }

    fn write(&mut self, key: &[u8], database: u32, offset: u64) -> io::Result<()> {
        while self.files.len() < FILES {
            self.files.push(BufWriter::new(tempfile::tempfile()?));
        }
        let first = self.hashers[0].hash(key);
        let second = self.hashers[1].hash(key).wrapping_add(database.into());
        let record = [first, second, offset].map(u64::to_le_bytes);
        self.files[first as usize % FILES].write_all(record.as_flattened())
    }

    /// Returns the offset of a key that was added before, if there is one.
    pub fn find_duplicate(self) -> io::Result<Option<u64>> {
        if let Some(error) = self.error {
            return Err(error);
        }
        for file in self.files {
            let mut file = file.into_inner()?;
            let mut record = [[0; 8]; 3];
            let records = file.stream_position()? / size_of_val(&record) as u64;
            file.rewind()?;
            let mut reader = BufReader::new(file);
            let mut seen = HashSet::new();
            for _ in 0..records {
                reader.read_exact(record.as_flattened_mut())?;
                let [first, second, offset] = record.map(u64::from_le_bytes);
                if !seen.insert((first, second)) {
                    return Ok(Some(offset));
                }
            }
        }
        Ok(None)
    }
}
