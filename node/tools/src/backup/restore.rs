//! `ringfort restore`: verifies a whole backup, and only then writes its keys to the target.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use clap::Args;
use ringfort_client::terminal::{counted, listed, quoted};
use ringfort_net::clock;
use ringfort_replication::rdb::Reader;
use ringfort_search::catalog::Catalog;

use super::loader::{LoadCounts, Loader};
use super::manifest::{Manifest, Shard, hex};
use super::rdb::{CHECKSUM_BYTES, Verifier, decode_context};
use crate::arguments::ConnectionArguments;
use crate::definitions::{Definitions, check_none_missing};
use crate::deployment::{Batch, Deployment};
use crate::error::{Error, Result, retry};
use crate::progress::{Progress, Unit, note, report};
use crate::server::integer;
use crate::target;

const PIECE_BYTES: usize = 256 << 10;

/// The length of the random mark that ends a diskless transfer.
const END_MARK_BYTES: u64 = 40;

/// Load a backup into a server, or into a cluster of any size
///
/// The whole backup is verified before anything is written.
#[derive(Args)]
pub struct RestoreArguments {
    /// A backup directory, an RDB file, or - to read an RDB file from standard input
    backup: PathBuf,
    /// A server, a proxy or any node of a cluster: redis[s]://[[USER]:PASSWORD@]HOST[:PORT]
    #[arg(required_unless_present = "dry_run")]
    url: Option<OsString>,
    /// Allow a target that has keys. Those with the same names are overwritten
    #[arg(long)]
    merge: bool,
    /// Verify the backup and any target, and write nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connection: ConnectionArguments,
}

struct BackupFile {
    /// It stays open, so that the file that is loaded is the one that was verified.
    file: File,
    bytes: u64,
    shard: Shard,
    has_manifest: bool,
}

/// What shows that the target has lost keys, if it changes during the restore.
struct TargetState {
    processes: String,
    backends: BTreeMap<String, u64>,
    flushes: u64,
    evictions: u64,
}

/// What all files of a backup contain.
#[derive(Default)]
struct Contents {
    keys: u64,
    /// The databases that have keys.
    databases: BTreeSet<u32>,
    /// The merge of the shards' catalogs, and the reasons for the definitions that it lacks.
    catalog: Catalog,
    unreadable: BTreeSet<String>,
}

pub fn restore(arguments: &RestoreArguments) -> Result<()> {
    let endpoint =
        arguments.url.as_ref().map(|url| arguments.connection.endpoint(url)).transpose()?;
    if endpoint.as_ref().is_some_and(|it| it.database.is_some_and(|it| it != 0)) {
        return Err(Error::new(
            "keys return to their own databases; remove the number from the URL",
        ));
    }
    let unwritten = |error: Error| error.and("Nothing was written");
    let files = open(&arguments.backup).map_err(unwritten)?;
    let Contents { keys, databases, catalog, unreadable } =
        verify_all(&files).map_err(unwritten)?;
    let (databases, definitions) = (Vec::from_iter(databases), Definitions::of(&catalog));
    report(format!("The backup is valid, and has {}", counted(keys, "key")));
    if !definitions.indexes.is_empty() {
        let names = definitions.indexes.iter().map(|name| quoted(name.as_bytes()));
        report(format!("Search indexes: {}", listed(names)));
    }
    for reason in &unreadable {
        note(format!("Warning: a search definition cannot be read: {reason}"));
    }
    let Some(mut endpoint) = endpoint else { return Ok(()) };
    endpoint.database = None;
    let wait = arguments.connection.wait();
    let (mut target, before) = retry(wait, || {
        let mut target = Deployment::open(&endpoint, wait)?;
        target::check_usable(&mut target, &databases)?;
        if !arguments.merge {
            target::check_empty(&mut target, "Use --merge to keep them")?;
        }
        let before = TargetState {
            processes: target.processes()?,
            backends: target::backends(&mut target)?,
            flushes: target::flushes(&mut target)?,
            evictions: target::evictions(&mut target)?,
        };
        Ok((target, before))
    })
    .map_err(unwritten)?;
    if arguments.dry_run {
        return Ok(());
    }
    let incomplete = |error: Error| error.and("The restore is incomplete; repeat it with --merge");
    // The indexes come first, so that they grow with the keys and the check for evictions covers them.
    let refused = retry(wait, || definitions.recreate(&mut target)).map_err(incomplete)?;
    let counts = load_all(&mut target, &files).map_err(incomplete)?;
    if target.processes().map_err(incomplete)? != before.processes {
        return Err(incomplete(Error::new("a primary of the target has restarted or failed over")));
    }
    if target::flushes(&mut target).map_err(incomplete)? > before.flushes {
        return Err(incomplete(Error::new("a database of the target has been flushed or swapped")));
    }
    let backends = target::backends(&mut target).map_err(incomplete)?;
    // CONFIG RESETSTAT lowers the number of flushes.
    if before.backends.iter().any(|(name, then)| backends.get(name).is_none_or(|now| now > then)) {
        return Err(incomplete(Error::new(
            "a backend of the proxy has been flushed, has restarted or has failed over",
        )));
    }
    target::check_evictions(&mut target, before.evictions)?;
    // Clients of a target that was in use may have deleted some keys.
    if !arguments.merge {
        delete_fragments(&mut target, &counts.refused)?;
        let keys_min = counts.persistent.saturating_sub(counts.refused.len() as u64);
        check_count(&mut target, &databases, keys_min)?;
    }
    report(counts.to_string());
    if !counts.refused.is_empty() {
        let keys = counted(counts.refused.len() as u64, "key");
        let state = if arguments.merge { "may be missing or incomplete" } else { "left out" };
        return Err(Error::new(format!("the target refused {keys} ({state}), and has all others")));
    }
    if counts.linked_across_slots > 0 && target::is_sharded(&mut target)? {
        return Err(Error::new(format!(
            "all samples are restored, but not the rules of {}, because on this target, the two \
             time series of a rule need the same hash slot",
            counted(counts.linked_across_slots, "key")
        )));
    }
    check_none_missing(refused + unreadable.len() as u64)
}

/// Deletes what the target has accepted of the `refused` keys, such as fields without their TTLs.
fn delete_fragments(target: &mut Deployment, refused: &BTreeSet<(u32, Vec<u8>)>) -> Result<()> {
    for (database, key) in refused {
        let mut batch = Batch::new(*database);
        batch.push(key, &[b"UNLINK", key]);
        target::check_written(key, &target.run(batch)?[0])?;
    }
    Ok(())
}

/// Fails unless the target's `databases` have `keys_min` keys together. Unlike the other checks,
/// this one also sees what has happened behind another product's proxy.
fn check_count(target: &mut Deployment, databases: &[u32], keys_min: u64) -> Result<()> {
    let mut keys = 0;
    for primary in target.primaries() {
        for database in databases {
            primary.select(*database)?;
            let size = integer(&primary.ask(&["DBSIZE"])?);
            let Some(size) = size else {
                note(format!(
                    "Warning: {} refuses DBSIZE, so its keys are not counted",
                    primary.address
                ));
                return Ok(());
            };
            keys += size as u64;
        }
    }
    if keys < keys_min {
        let keys = counted(keys, "key");
        return Err(Error::new(format!(
            "the target has {keys}, but {keys_min} without a TTL were written"
        )));
    }
    Ok(())
}

fn load_all(target: &mut Deployment, files: &[BackupFile]) -> Result<LoadCounts> {
    let progress = Progress::new("Restoring", Unit::Bytes, files.iter().map(|it| it.bytes).sum());
    let mut loader = Loader::new(target);
    for file in files {
        let mut reader = Reader::new(decode_context());
        loader.select(0)?;
        for offset in (0..file.bytes).step_by(PIECE_BYTES) {
            let piece = file.piece(offset)?;
            let now_ms = clock::wall_clock_ms();
            reader.push(&piece);
            while let Some(item) = reader.next().map_err(|error| file.damage(error))? {
                loader.load(item, &file.shard, now_ms)?;
            }
            progress.advance(piece.len() as u64);
        }
    }
    loader.finish()
}

/// Whether a file ends with the mark that `redis-cli --rdb -` leaves. An RDB cannot end like that,
/// because the byte 0xFF precedes its checksum.
fn has_end_mark(file: &File, bytes: u64) -> bool {
    let Some(start) = bytes.checked_sub(END_MARK_BYTES) else { return false };
    let mut mark = [0; END_MARK_BYTES as usize];
    file.read_exact_at(&mut mark, start).is_ok() && mark.iter().all(u8::is_ascii_hexdigit)
}

fn open(backup: &Path) -> Result<Vec<BackupFile>> {
    let opened = |path: &Path, file: io::Result<File>, shard: Option<Shard>| {
        let failed = |error| Error::of_file(path, &error);
        let file = file.and_then(rereadable).map_err(failed)?;
        let mut bytes = file.metadata().map_err(failed)?.len();
        let has_manifest = shard.is_some();
        if !has_manifest && has_end_mark(&file, bytes) {
            bytes -= END_MARK_BYTES;
        }
        let shard = Shard { file: path.display().to_string(), ..shard.unwrap_or_default() };
        Ok(BackupFile { file, bytes, shard, has_manifest })
    };
    if backup == Path::new("-") {
        let input = rustix::io::dup(io::stdin()).map(File::from).map_err(io::Error::from);
        return Ok(vec![opened(Path::new("standard input"), input, None)?]);
    }
    if !backup.is_dir() {
        return Ok(vec![opened(backup, File::open(backup), None)?]);
    }
    let of_shard = |shard: Shard| {
        let path = backup.join(&shard.file);
        opened(&path, File::open(&path), Some(shard))
    };
    Manifest::read(backup)?.shards.into_iter().map(of_shard).collect()
}

/// Copies a pipe into a temporary file, because a backup is read twice.
fn rereadable(mut file: File) -> io::Result<File> {
    if file.metadata()?.is_file() {
        return Ok(file);
    }
    let directory = std::env::temp_dir();
    let copy = tempfile::tempfile_in(&directory)
        .and_then(|mut copy| io::copy(&mut file, &mut copy).map(|_| copy));
    copy.map_err(|error| {
        io::Error::other(format!("cannot copy it to {}: {error}", directory.display()))
    })
}

fn verify_all(files: &[BackupFile]) -> Result<Contents> {
    let progress = Progress::new("Verifying", Unit::Bytes, files.iter().map(|it| it.bytes).sum());
    let mut contents = Contents::default();
    for file in files {
        let verifier = file.verify(&progress)?;
        contents.keys += verifier.keys;
        contents.databases.extend(verifier.databases);
        contents.unreadable.extend(verifier.unreadable);
        contents.catalog = Catalog::merged(&[&contents.catalog, &verifier.blueprint.catalog]);
    }
    Ok(contents)
}

impl BackupFile {
    fn damage(&self, what: impl std::fmt::Display) -> Error {
        Error::new(format!("{}: {what}", self.shard.file))
    }

    /// Returns the bytes from `offset` on, or a part of them.
    fn piece(&self, offset: u64) -> Result<Vec<u8>> {
        let mut piece = vec![0; PIECE_BYTES.min((self.bytes - offset) as usize)];
        self.file
            .read_exact_at(&mut piece, offset)
            .map_err(|error| Error::of_file(self.shard.file.as_ref(), &error))?;
        Ok(piece)
    }

    fn verify(&self, progress: &Progress) -> Result<Verifier<'_>> {
        let Shard { bytes, crc64, .. } = &self.shard;
        if self.has_manifest && self.bytes != *bytes {
            return Err(self.damage(format!(
                "the file has {} bytes, but the manifest says {bytes}",
                self.bytes
            )));
        }
        let (mut verifier, mut offset, mut has_ended) = (Verifier::new(&self.shard), 0, false);
        while !has_ended {
            // A damaged length would otherwise buffer the rest of the file.
            if offset == self.bytes || verifier.reader.claimed_bytes() > self.bytes {
                return Err(self.damage("the file is truncated or damaged"));
            }
            let piece = self.piece(offset)?;
            has_ended = verifier.push(&piece).map_err(|error| self.damage(error))?;
            offset += piece.len() as u64;
            progress.advance(piece.len() as u64);
        }
        if verifier.reader.offset() != self.bytes {
            return Err(self.damage("other bytes follow the end of the RDB"));
        }
        let stored = self.piece(self.bytes - CHECKSUM_BYTES as u64)?;
        let stored = u64::from_le_bytes(stored.try_into().expect("the rest of the file"));
        if stored == 0 || !verifier.has_checksum_field {
            return Err(self.damage("the file has no checksum, so it cannot be verified"));
        }
        if self.has_manifest && hex(stored) != *crc64 {
            return Err(self.damage("the file belongs to another backup"));
        }
        Ok(verifier)
    }
}
