//! The manifest of a backup directory. It is written last, so a directory without one is incomplete.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;

use ringfort_resp::slot::slot_of;
use ringfort_store::rdb::crc64;
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};

pub const NAME: &str = "manifest.json";
const FORMAT: u32 = 1;

#[derive(Serialize, Deserialize)]
pub struct Manifest {
    format: u32,
    /// When the backup began, in seconds since the Unix epoch.
    created: i64,
    pub shards: Vec<Shard>,
    /// The CRC-64 of the manifest's compact JSON while this field is empty.
    checksum: String,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Shard {
    pub file: String,
    /// The server that sent the snapshot, and its role.
    pub server: String,
    pub role: String,
    /// The inclusive ranges of the shard's slots, or `None` outside a cluster. The file may also
    /// contain keys of slots that were migrating, which another shard's file has too.
    pub slots: Option<Vec<(u16, u16)>>,
    /// The number of keys in those slots.
    pub keys: u64,
    pub bytes: u64,
    /// The checksum at the end of the file.
    pub crc64: String,
}

impl Shard {
    pub fn owns(&self, key: &[u8]) -> bool {
        let Some(ranges) = &self.slots else { return true };
        let slot = slot_of(key).number();
        ranges
            .get(ranges.partition_point(|(_, last)| *last < slot))
            .is_some_and(|(first, _)| *first <= slot)
    }
}

pub fn hex(checksum: u64) -> String {
    format!("{checksum:016x}")
}

impl Manifest {
    pub fn new(created: i64, shards: Vec<Shard>) -> Manifest {
        let mut manifest = Manifest { format: FORMAT, created, shards, checksum: String::new() };
        manifest.checksum = manifest.sum();
        manifest
    }

    fn sum(&self) -> String {
        hex(crc64::checksum(0, &serde_json::to_vec(self).expect("the fields are plain data")))
    }

    pub(crate) fn write(&self, directory: &Path) -> Result<()> {
        let path = directory.join(NAME);
        let text = serde_json::to_string_pretty(self).expect("the fields are plain data") + "\n";
        let write = || {
            let mut file = File::create_new(&path)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
            File::open(directory)?.sync_all()
        };
        write().map_err(|error| Error::of_file(&path, &error))
    }

    pub(crate) fn read(directory: &Path) -> Result<Manifest> {
        let path = directory.join(NAME);
        let bytes = fs::read(&path).map_err(|error| {
            Error::of_file(&path, &error).and(
                "A backup without it is incomplete. If another tool has written the directory, \
                 restore its RDB files one by one with --merge",
            )
        })?;
        Manifest::parse(&bytes)
            .map_err(|reason| Error::new(format!("{}: {reason}", path.display())))
    }

    /// Returns the reason if the manifest cannot be used.
    pub fn parse(bytes: &[u8]) -> Result<Manifest, String> {
        let damaged = |error: serde_json::Error| format!("the manifest is damaged: {error}");
        let fields: serde_json::Value = serde_json::from_slice(bytes).map_err(damaged)?;
        if let Some(format) = fields["format"].as_u64().filter(|it| *it > FORMAT.into()) {
            return Err(format!("format {format} needs a newer release of Ringfort"));
        }
        let mut manifest: Manifest = serde_json::from_slice(bytes).map_err(damaged)?;
        if std::mem::take(&mut manifest.checksum) != manifest.sum() {
            return Err("the manifest is damaged: checksum mismatch".to_owned());
        }
        for shard in &manifest.shards {
            if shard.file.contains('/') {
                return Err(format!("the file {} is outside the backup", shard.file));
            }
            // `Shard::owns` would miss some of them.
            if !shard.slots.iter().flatten().flat_map(|(first, last)| [first, last]).is_sorted() {
                return Err(format!("the slots of {} are not in ascending order", shard.file));
            }
        }
        Ok(manifest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_out_of_order_are_refused() {
        let shard = Shard { slots: Some(vec![(7, 9), (0, 0)]), ..Shard::default() };
        let bytes = serde_json::to_vec(&Manifest::new(7, vec![shard])).unwrap();
        assert!(Manifest::parse(&bytes).is_err_and(|reason| reason.contains("ascending")));
    }

    #[test]
    fn no_changed_bit_gives_another_valid_manifest() {
        let shard =
            Shard { file: "a.rdb".to_owned(), slots: Some(vec![(0, 99)]), ..Shard::default() };
        let bytes = serde_json::to_vec_pretty(&Manifest::new(7, vec![shard])).unwrap();
        let sum = Manifest::parse(&bytes).unwrap().sum();
        for bit in 0..8 * bytes.len() {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(Manifest::parse(&damaged).ok().is_none_or(|it| it.sum() == sum), "bit {bit}");
        }
    }
}
