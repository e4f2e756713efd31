//! The folder of the append-only files, with its manifest. All of it blocks: not for a core.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};

use ringfort_core::rdb::Builder;
use ringfort_replication::append_only::{Entry, Manifest, Transcript, scan};

use crate::config::Config;
use crate::data::file_sink::rename;
use crate::startup::temporary_files;

#[derive(Clone, Debug)]
pub struct Folder {
    directory: PathBuf,
    /// `appendfilename`, with which the names of all files begin.
    pub file: String,
}

impl Folder {
    pub fn of(config: &Config) -> Folder {
        let persistence = &config.persistence;
        Folder {
            directory: persistence.appenddirname.as_path().to_owned(),
            file: persistence.appendfilename.to_string(),
        }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    fn manifest_path(&self) -> PathBuf {
        self.path(&format!("{}.manifest", self.file))
    }

    /// The file of a server before Redis 7.0, which lies beside the folder.
    fn single_path(&self) -> &Path {
        Path::new(&self.file)
    }

    /// What is there to be read, if anything: for who does not.
    pub fn found(&self) -> Option<PathBuf> {
        let paths = [self.manifest_path(), self.single_path().to_owned()];
        paths.into_iter().find(|path| path.exists())
    }

    pub fn read(&self) -> Result<Manifest, String> {
        let path = self.manifest_path();
        let manifest = match fs::read(&path) {
            Ok(text) => Manifest::parse(&text).map_err(|error| {
                crate::warning!("*** FATAL AOF MANIFEST FILE ERROR ***");
                if error.line > 0 {
                    crate::warning!("Reading the manifest file, at line {}", error.line);
                    crate::warning!(">>> '{}'", error.text);
                }
                format!("{}: {error}", path.display())
            })?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Manifest::default(),
            Err(error) => return Err(format!("{}: {error}", path.display())),
        };
        self.take_over_single(manifest)
    }

    /// A file of a server before Redis 7.0 becomes the base of a new folder. Can be cut off anywhere, and is then done again.
    fn take_over_single(&self, manifest: Manifest) -> Result<Manifest, String> {
        let single = self.single_path();
        let was_begun = manifest.increments.is_empty()
            && manifest.base.as_ref().is_some_and(|base| base.name == self.file)
            && !self.path(&self.file).exists();
        if !single.is_file() || !(manifest.is_empty() || was_begun) {
            return Ok(manifest);
        }
        let manifest = Manifest::of_single_file(&self.file);
        let moved = self.write(&manifest).and_then(|()| rename(single, &self.path(&self.file)));
        moved.map_err(|error| {
            format!("Error trying to move the old AOF file {}: {error}", self.file)
        })?;
        crate::notice!(
            "Successfully migrated an old-style AOF file ({}) into the AOF directory ({}).",
            self.file,
            self.directory.display()
        );
        Ok(manifest)
    }

    /// Puts a manifest in the place of the last, at once and for good.
    pub fn write(&self, manifest: &Manifest) -> io::Result<()> {
        self.make()?;
        let temporary = self.path(&format!("temp-{}.manifest", self.file));
        let mut file = File::create(&temporary)?;
        file.write_all(manifest.to_string().as_bytes())?;
        file.sync_all()?;
        rename(&temporary, &self.manifest_path())
    }

    pub fn make(&self) -> io::Result<()> {
        match fs::create_dir(&self.directory) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            // Its name is on the disk when the folder above it is.
            made => made.and_then(|()| File::open(".")?.sync_all()),
        }
    }

    /// A new increment. What lies there under its name belongs to no manifest, but a thread may still be writing to it.
    pub fn create(&self, increment: &Entry) -> io::Result<File> {
        self.make()?;
        self.remove(increment);
        File::create_new(self.path(&increment.name))
    }

    /// A file that is not needed, and does no harm if it stays.
    pub fn remove(&self, entry: &Entry) {
        let _ = fs::remove_file(self.path(&entry.name));
    }

    /// Opens the last increment to go on behind what it has, which are so many bytes.
    pub fn reopen(&self, increment: &Entry) -> io::Result<(File, u64)> {
        let file = OpenOptions::new().append(true).open(self.path(&increment.name))?;
        let bytes = file.metadata()?.len();
        Ok((file, bytes))
    }

    /// Makes a base of commands from a snapshot, which is read with `builder`. `now_s`: the time, if the file is to have it.
    /// Error: it could not, or `is_unwanted` has said so.
    pub fn write_commands(
        &self,
        base: &Entry,
        snapshot: &Temporary,
        builder: Builder,
        now_s: Option<i64>,
        is_unwanted: impl Fn() -> bool,
    ) -> io::Result<()> {
        /// Read at a time.
        const READ_BYTES: usize = 256 << 10;
        /// So much is synced at a time: whoever syncs another file may have to wait for that.
        const SYNCED_BYTES: u64 = 32 << 20;
        let mut snapshot = BufReader::with_capacity(READ_BYTES, File::open(snapshot.path())?);
        let temporary = Temporary::new();
        let mut file = File::create(temporary.path())?;
        file.write_all(now_s.map(scan::stamp).unwrap_or_default().as_bytes())?;
        let mut transcript = Transcript::new(builder);
        let (mut written, mut unsynced_bytes) = (Ok(()), 0);
        loop {
            let bytes = snapshot.fill_buf()?;
            if bytes.is_empty() {
                break;
            }
            if is_unwanted() {
                return Err(io::Error::other("given up"));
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

    pub fn bytes<'e>(&self, files: impl IntoIterator<Item = &'e Entry>) -> u64 {
        let bytes = |entry: &Entry| fs::metadata(self.path(&entry.name)).map_or(0, |it| it.len());
        files.into_iter().map(bytes).sum()
    }

    /// Deletes what rewrites have replaced. After a failure the next rewrite or start tries again.
    pub fn delete_history(&self, manifest: &mut Manifest) {
        let history = std::mem::take(&mut manifest.history);
        if history.is_empty() {
            return;
        }
        for entry in &history {
            crate::notice!("Removing the history file {} in the background", entry.name);
            self.remove(entry);
        }
        if let Err(error) = self.write(manifest) {
            crate::warning!("Error removing history files of the AOF: {error}");
        }
    }
}

/// The name of a file that is removed with this value, if it is there and has got no other name.
pub struct Temporary(PathBuf);

impl Temporary {
    pub fn new() -> Temporary {
        Temporary(temporary_files::name())
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}
