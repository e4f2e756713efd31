//! The AOF directory and its manifest. File operations here block, so they must not run on a
//! worker.
//!
//! The manifest lists a **base** file, the **incremental** files with the later commands, and as
//! **history** the files that a rewrite has replaced. A rewrite's **journal** lists the files that
//! it is creating, so that they can be deleted after a crash.
//!
//! A file is deleted only if it is provably obsolete: a manifest lists it as history, or the
//! journal of a rewrite names it and no manifest does. A new file never takes the name of a
//! non-empty one.
//!
//! A node locks the AOF before it first loads or writes it. A rewrite deletes the files that the
//! node has loaded or written, which would lose data if another process had added to them. So the
//! node keeps the lock even after `appendonly no`.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use ringfort_config::disk::{self, rename};
use ringfort_process::{directory_lock, temporary_files};
use ringfort_replication::append_only::{Manifest, ManifestEntry, RdbToCommands, scan};
use ringfort_server::lock;
use ringfort_store::rdb::DecodeContext;

use crate::aof::layout::AofLayout;
use crate::{Context, PersistenceError};

/// The directories in which this process has locked its AOF, by device and inode. After
/// `CONFIG SET dir` there are several, until a rewrite has moved the AOF.
pub(super) type LockedDirectories = Mutex<HashMap<(u64, u64), File>>;

/// Creates, locks and deletes the files of this node's AOF.
#[derive(Clone, Debug)]
pub struct AofDirectory {
    /// The location and the names of the files.
    pub layout: AofLayout,
    /// The absolute paths of the AOF files that this process has loaded or written; see
    /// [`AppendOnly::known_files`](super::AppendOnly).
    known_files: Arc<Mutex<HashSet<PathBuf>>>,
    locked: Arc<LockedDirectories>,
}

impl AofDirectory {
    /// Returns the directory that the worker's configuration names. This does no I/O.
    pub fn of(cx: &impl Context) -> AofDirectory {
        let persistence = &cx.config().persistence;
        let file = persistence.appendfilename.to_string();
        let directory = persistence.appenddirname.as_path().to_owned();
        AofDirectory {
            layout: AofLayout { directory, legacy_path: PathBuf::from(&file), file },
            known_files: Arc::clone(&cx.persistence().shared.append_only.known_files),
            locked: Arc::clone(&cx.persistence().shared.append_only.locked),
        }
    }

    /// Locks the AOF against other processes, if its directory exists and is not locked yet.
    fn lock(&self) -> io::Result<()> {
        // A simulated crash closes no files, so the restarted node would be refused.
        #[cfg(feature = "simulation")]
        if ringfort_net::simulation::now_us().is_some() {
            return Ok(());
        }
        if !self.layout.directory.is_dir() {
            return Ok(());
        }
        let directory = File::open(&self.layout.directory)?;
        let metadata = directory.metadata()?;
        if let Entry::Vacant(entry) = lock(&self.locked).entry((metadata.dev(), metadata.ino())) {
            directory_lock::lock_name(&directory, &self.layout.file)?;
            entry.insert(directory);
        }
        Ok(())
    }

    /// Locks the AOF that the node would write if the working directory were `dir`.
    pub fn lock_in(mut self, dir: &Path) -> io::Result<()> {
        self.layout.directory = dir.join(&self.layout.directory);
        self.lock()
    }

    /// Unlocks the directories that the AOF has left after `CONFIG SET dir`. Their files become
    /// unknown, because another process may now change them.
    pub fn unlock_others(&self) {
        let Ok(path) = std::path::absolute(&self.layout.directory) else { return };
        let Ok(metadata) = fs::metadata(&path) else { return };
        lock(&self.known_files).retain(|file| file.starts_with(&path));
        lock(&self.locked).retain(|id, _| *id == (metadata.dev(), metadata.ino()));
    }

    /// Returns the path of the file `name` in the AOF directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.layout.path(name)
    }

    /// Returns the path of an existing manifest or legacy (single-file) AOF, so that a node that
    /// starts with `appendonly no` can warn that it is not loaded.
    pub fn found(&self) -> Option<PathBuf> {
        let paths = [self.layout.manifest_path(), self.layout.legacy_path.clone()];
        paths.into_iter().find(|path| path.exists())
    }

    /// Reads the AOF manifest. Returns an empty one if the file does not exist.
    pub fn read(&self) -> Result<Manifest, PersistenceError> {
        let path = self.layout.manifest_path();
        match fs::read(&path) {
            Ok(text) => Manifest::parse(&text).map_err(|error| {
                ringfort_server::warning!("The AOF manifest has an error");
                if error.line > 0 {
                    ringfort_server::warning!("The error is in line {}, which reads:", error.line);
                    ringfort_server::warning!("'{}'", error.text);
                }
                PersistenceError::in_file(&path, PersistenceError::Manifest(error))
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Manifest::default()),
            Err(error) => Err(PersistenceError::in_file(&path, error)),
        }
    }

    /// Reads the manifest for a load and validates it against the directory. A legacy single-file
    /// AOF is migrated first.
    pub fn read_for_loading(&self) -> Result<Manifest, PersistenceError> {
        self.lock().map_err(|error| PersistenceError::in_file(&self.layout.directory, error))?;
        let manifest = self.read()?;
        self.layout.require_manifest(&manifest).map_err(PersistenceError::Layout)?;
        match self.layout.awaits_legacy_file(&manifest) {
            true => self.migrate_legacy_file(),
            false => Ok(manifest),
        }
    }

    /// Moves a legacy single-file AOF into a new directory as its base. The manifest is written
    /// first. If a crash prevents the move, the next startup finds the base missing and repeats
    /// both steps.
    fn migrate_legacy_file(&self) -> Result<Manifest, PersistenceError> {
        let AofLayout { directory, file, legacy_path } = &self.layout;
        let manifest = Manifest::of_single_file(file);
        let moved = self.write(&manifest).and_then(|()| rename(legacy_path, &self.path(file)));
        moved.map_err(|error| PersistenceError::MovingLegacyAof { name: file.clone(), error })?;
        ringfort_server::notice!(
            "Moved the single-file AOF {file} to the directory {}",
            directory.display()
        );
        Ok(manifest)
    }

    /// Replaces the AOF manifest atomically and durably.
    pub fn write(&self, manifest: &Manifest) -> io::Result<()> {
        self.make()?;
        let temporary = self.path(&format!("temp-{}.manifest", self.layout.file));
        write_synced(&temporary, manifest)?;
        rename(&temporary, &self.layout.manifest_path())
    }

    /// Creates the directory if necessary, and locks the AOF.
    pub fn make(&self) -> io::Result<()> {
        match fs::create_dir(&self.layout.directory) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            made => made.and_then(|()| disk::sync_directory_of(&self.layout.directory))?,
        }
        self.lock()
    }

    /// Checks that an AOF rewrite could begin if the working directory were `dir`, by creating the
    /// AOF directory, reading its manifest and writing test files.
    pub fn probe(mut self, dir: &Path) -> io::Result<()> {
        self.layout.directory = dir.join(&self.layout.directory);
        self.make()?;
        self.read().map_err(io::Error::other)?;
        // A base is written in the working directory and then moved.
        for directory in [dir, &self.layout.directory] {
            let probe = Temporary(directory.join(temporary_files::name()));
            File::create_new(probe.path())?.write_all(b"\n")?;
        }
        Ok(())
    }

    /// Advances the sequence numbers of the AOF `manifest` past the names of existing files that
    /// hold data, so that new files do not overwrite them.
    pub fn skip_taken_names(&self, manifest: &mut Manifest) {
        manifest.skip_taken_names(&self.layout.file, |name| self.layout.holds_data(name));
    }

    /// Creates an incremental AOF file. An empty file with that name is unlinked, not reused: the
    /// background thread that wrote an earlier AOF may still have it open and write to it.
    pub fn create(&self, increment: &ManifestEntry) -> io::Result<File> {
        self.make()?;
        if !self.layout.holds_data(&increment.name) {
            self.remove(increment);
        }
        let file = File::create_new(self.path(&increment.name))?;
        self.mark_known(increment);
        Ok(file)
    }

    /// Deletes an obsolete AOF file. Errors are ignored, because a leftover file is harmless.
    fn remove(&self, entry: &ManifestEntry) {
        lock(&self.known_files).remove(&self.absolute_path(entry));
        let _ = fs::remove_file(self.path(&entry.name));
    }

    /// Records that this process has loaded or written this AOF file, so that a rewrite may delete
    /// it as obsolete.
    pub fn mark_known(&self, entry: &ManifestEntry) {
        lock(&self.known_files).insert(self.absolute_path(entry));
    }

    /// Returns whether this process has loaded or written this AOF file.
    pub fn is_known(&self, entry: &ManifestEntry) -> bool {
        lock(&self.known_files).contains(&self.absolute_path(entry))
    }

    /// Returns an AOF file's absolute path, because `CONFIG SET dir` changes the meaning of a
    /// relative one.
    fn absolute_path(&self, entry: &ManifestEntry) -> PathBuf {
        let path = self.path(&entry.name);
        std::path::absolute(&path).unwrap_or(path)
    }

    /// Records in a journal the files that an AOF rewrite is about to create and that no manifest
    /// lists yet, so that they can be deleted after a crash.
    pub fn open_journal(
        &self,
        base: &ManifestEntry,
        increment: Option<&ManifestEntry>,
    ) -> io::Result<()> {
        let mut journal = Manifest::default();
        journal.base = Some(base.clone());
        journal.increments.extend(increment.cloned());
        write_synced(&self.layout.journal_path(), &journal)
    }

    /// Deletes the files that an AOF rewrite's journal names and the manifest does not, which are
    /// leftovers of a failure or crash. Then deletes the journal.
    pub fn close_journal(&self) {
        let path = self.layout.journal_path();
        // Without the lock, the journal belongs to a running rewrite of another process.
        if !path.exists() || self.lock().is_err() {
            return;
        }
        let Ok(manifest) = self.read() else { return };
        let journal = self.layout.journal();
        let leftovers = journal.files().filter(|entry| !manifest.mentions(&entry.name));
        leftovers.for_each(|entry| self.remove(entry));
        // After a failure the next rewrite or startup tries again.
        let _ = fs::remove_file(&path).and_then(|()| disk::sync_directory_of(&path));
    }

    /// Returns the non-empty AOF files in `manifest` that this process never loaded or wrote, and
    /// saves a copy of the manifest if there are any. Call this before replacing the manifest;
    /// those files must not become history, which is deleted.
    pub fn preserve_unknown(&self, manifest: &Manifest) -> io::Result<Vec<ManifestEntry>> {
        let is_unknown =
            |entry: &&ManifestEntry| !self.is_known(entry) && self.layout.holds_data(&entry.name);
        let unknown: Vec<ManifestEntry> = manifest.files().filter(is_unknown).cloned().collect();
        if !unknown.is_empty() {
            let path = self.layout.manifest_path();
            let old = File::open(&path)?;
            let mode = old.metadata()?.permissions().mode();
            let copy = disk::save_copy(&disk::with_suffix(&path, ".replaced"), mode, old)?;
            ringfort_server::warning!(
                "The rewrite replaces an AOF that this node never loaded. Its files are kept, and \
                 {} lists them. Delete them if their data is not needed",
                copy.display()
            );
        }
        Ok(unknown)
    }

    /// Opens an incremental AOF file for appending. Returns the file and its size in bytes.
    pub fn reopen(&self, increment: &ManifestEntry) -> io::Result<(File, u64)> {
        let file = OpenOptions::new().append(true).open(self.path(&increment.name))?;
        let bytes = file.metadata()?.len();
        Ok((file, bytes))
    }

    /// Converts an RDB snapshot, parsed with `builder`, into the AOF base file `base` in command
    /// format. `now_s` is the timestamp to annotate, if any. Fails on an I/O or format error, or
    /// once `is_unwanted` returns true.
    pub fn write_commands(
        &self,
        base: &ManifestEntry,
        snapshot: &Temporary,
        builder: DecodeContext,
        now_s: Option<i64>,
        is_unwanted: impl Fn() -> bool,
    ) -> io::Result<()> {
        /// The size in bytes of the buffer for reading an RDB snapshot that is converted into an
        /// AOF base.
        const READ_BYTES: usize = 256 << 10;
        /// Fsync the new AOF base after this many bytes, because a large fsync can stall those of
        /// other files.
        const SYNCED_BYTES: u64 = 32 << 20;
        let mut snapshot = BufReader::with_capacity(READ_BYTES, File::open(snapshot.path())?);
        let temporary = Temporary::new();
        let mut file = File::create(temporary.path())?;
        file.write_all(now_s.map(scan::stamp).unwrap_or_default().as_bytes())?;
        let mut transcript = RdbToCommands::new(builder);
        let mut written = Ok(());
        let mut unsynced_bytes = 0;
        loop {
            let bytes = snapshot.fill_buf()?;
            if bytes.is_empty() {
                break;
            }
            if is_unwanted() {
                return Err(io::Error::other("cancelled"));
            }
            let pushed = transcript.push(bytes, |commands| {
                if written.is_ok() {
                    written = file.write_all(commands);
                    unsynced_bytes += commands.len() as u64;
                }
            });
            pushed.map_err(io::Error::other)?;
            std::mem::replace(&mut written, Ok(()))?;
            if unsynced_bytes >= SYNCED_BYTES {
                file.sync_data()?;
                unsynced_bytes = 0;
            }
            let read = bytes.len();
            snapshot.consume(read);
        }
        transcript.finish().map_err(io::Error::other)?;
        file.sync_all()?;
        rename(temporary.path(), &self.path(&base.name))
    }

    /// Returns the total size of `files`. A missing file counts as empty.
    pub fn bytes<'e>(&self, files: impl IntoIterator<Item = &'e ManifestEntry>) -> u64 {
        let bytes = |entry: &ManifestEntry| {
            fs::metadata(self.path(&entry.name)).map_or(0, |metadata| metadata.len())
        };
        files.into_iter().map(bytes).sum()
    }

    /// Deletes the AOF files that rewrites have replaced (the history in `manifest`), and writes
    /// the manifest without them. After a failure, the next rewrite or startup retries.
    pub fn delete_history(&self, manifest: &mut Manifest) {
        let history = std::mem::take(&mut manifest.history);
        if history.is_empty() {
            return;
        }
        // A manifest that was edited by hand may list a file both as history and as data.
        for entry in history.iter().filter(|entry| !manifest.mentions(&entry.name)) {
            ringfort_server::notice!("Deleting the obsolete AOF file {}", entry.name);
            self.remove(entry);
        }
        if let Err(error) = self.write(manifest) {
            ringfort_server::warning!("Error removing history files of the AOF: {error}");
        }
    }
}

fn write_synced(path: &Path, manifest: &Manifest) -> io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(manifest.to_string().as_bytes())?;
    file.sync_all()
}

/// A temporary file path. The file is removed on drop unless it has been renamed.
pub struct Temporary(PathBuf);

impl Temporary {
    /// Chooses a name in the working directory, without creating the file.
    pub fn new() -> Temporary {
        Temporary(temporary_files::name())
    }

    /// Returns the file's path.
    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}
