//! The files of an AOF directory, and whether they agree with the manifest. Nothing here writes.

use std::path::{Path, PathBuf};
use std::{fs, io};

use ringfort_replication::append_only::{AofFileKind, Manifest, ManifestEntry};
use ringfort_server::os_error_text;
use ringfort_sort::ColdSort;

/// The location and the names of an AOF's files.
#[derive(Clone, Debug)]
pub struct AofLayout {
    /// The directory that has the manifest and the files that it lists.
    pub directory: PathBuf,
    /// The value of `appendfilename`, which is the prefix of all AOF file names.
    pub file: String,
    /// The path of a single-file AOF as written before Redis 7.0, next to the AOF directory.
    pub legacy_path: PathBuf,
}

/// A file that the AOF manifest lists as a base or incremental file.
pub struct ListedFile {
    /// The file's line in the manifest.
    pub entry: ManifestEntry,
    /// Where the file is. A single-file AOF may still be outside the directory.
    pub path: PathBuf,
    /// Whether no later AOF file depends on this one. Only such a file may have an incomplete end
    /// after a crash.
    pub is_last: bool,
    /// The file's size in bytes, or the reason it cannot be loaded.
    pub bytes: Result<u64, String>,
}

impl AofLayout {
    /// Returns the layout of the AOF whose manifest is at `path`.
    pub fn of_manifest(path: &Path) -> AofLayout {
        let directory = path.parent().unwrap_or(Path::new("")).to_owned();
        let file = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        AofLayout { legacy_path: directory.join("..").join(&file), directory, file }
    }

    /// Returns the path of the file `name` in the AOF directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Returns the path of the manifest, which may not exist.
    pub fn manifest_path(&self) -> PathBuf {
        self.path(&format!("{}.manifest", self.file))
    }

    /// Returns the path of the AOF rewrite journal, which names the files that a rewrite creates,
    /// in the format of a manifest. After a crash, a file that is in the journal but not in the
    /// manifest is a leftover.
    pub fn journal_path(&self) -> PathBuf {
        self.path(&format!("temp-{}.rewrite", self.file))
    }

    /// Reads the journal of a rewrite. It is empty if its file is missing or invalid.
    pub fn journal(&self) -> Manifest {
        let text = fs::read(self.journal_path()).unwrap_or_default();
        Manifest::parse(&text).unwrap_or_default()
    }

    /// Whether a single-file AOF from before Redis 7.0 has yet to be moved into the AOF directory.
    /// A crash may have interrupted the move after the manifest was written.
    pub fn awaits_legacy_file(&self, manifest: &Manifest) -> bool {
        let was_begun = manifest.increments.is_empty()
            && manifest.base.as_ref().is_some_and(|base| base.name == self.file)
            && !self.path(&self.file).exists();
        (manifest.is_empty() || was_begun) && self.legacy_path.is_file()
    }

    /// Returns the base and incremental AOF files that the manifest lists, in load order, each with
    /// its path and its size on disk or the reason it cannot be loaded.
    pub fn listed_files(&self, manifest: &Manifest) -> Vec<ListedFile> {
        let is_legacy = self.awaits_legacy_file(manifest);
        let list = |entry: &ManifestEntry| {
            let path = if is_legacy { self.legacy_path.clone() } else { self.path(&entry.name) };
            let bytes = loadable_bytes(entry, &path)
                .map_err(|error| format!("{}: {}", path.display(), os_error_text(&error)));
            ListedFile { entry: entry.clone(), path, is_last: false, bytes }
        };
        let mut files: Vec<ListedFile> = manifest.files().map(list).collect();
        // A file that cannot be read may have held data, so it counts as not empty.
        let sizes: Vec<u64> = files.iter().map(|file| file.bytes.clone().unwrap_or(1)).collect();
        for (at, file) in files.iter_mut().enumerate() {
            file.is_last = file.entry.is_last(&sizes[at + 1..]);
        }
        files
    }

    /// The names of non-empty AOF files that are listed neither in the manifest nor in the journal
    /// of files that a rewrite created.
    pub fn unlisted_files(&self, manifest: &Manifest) -> io::Result<Vec<String>> {
        let journal = self.journal();
        let is_accounted_for = |name: &str| {
            // History is obsolete only if the manifest names the files that replaced it.
            !manifest.is_empty() && manifest.mentions(name) || journal.mentions(name)
        };
        let mut names = file_names(&self.directory)?;
        names.retain(|name| {
            let is_legacy = without_compression_suffix(name) == self.file;
            (is_legacy || appendfilename_of(name) == Some(&self.file))
                && !is_accounted_for(name)
                && self.holds_data(name)
        });
        Ok(names)
    }

    /// Fails if the AOF directory holds data but the manifest is missing or names no files. A node
    /// would otherwise serve without that data.
    pub fn require_manifest(&self, manifest: &Manifest) -> Result<(), String> {
        if !manifest.is_empty() {
            return Ok(());
        }
        let directory = self.directory.display();
        let unlisted = self.unlisted_files(manifest);
        let names = unlisted.map_err(|error| format!("{directory}: {}", os_error_text(&error)))?;
        if names.is_empty() {
            return Ok(());
        }
        Err(format!(
            "the AOF manifest {} is missing or names no files, but the directory holds {}. \
             Decompress any compressed files. Restore the manifest, or write a new one: a line \
             'file NAME seq N type b' for the newest base, then a line with 'type i' for each \
             later incremental file. To start without this data, move the files out of the \
             directory",
            self.manifest_path().display(),
            names.join(", ")
        ))
    }

    /// Whether the AOF directory has a non-empty file with this name, which creating a new file
    /// would destroy.
    pub fn holds_data(&self, name: &str) -> bool {
        let metadata = fs::symlink_metadata(self.path(name));
        metadata.is_ok_and(|metadata| !metadata.is_dir() && metadata.len() > 0)
    }
}

fn loadable_bytes(entry: &ManifestEntry, path: &Path) -> io::Result<u64> {
    let metadata = fs::metadata(path)?;
    if !metadata.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    // A base is synced before the manifest names it, and even an RDB without keys has a header.
    if metadata.len() == 0 && entry.kind == AofFileKind::Base && entry.name.ends_with(".base.rdb") {
        return Err(io::Error::other("the base RDB is empty, probably after a failed copy"));
    }
    Ok(metadata.len())
}

/// Returns the sorted file names in a directory, or an empty list if the directory does not exist.
pub fn file_names(directory: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(Path::new(".").join(directory)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let mut names = names.collect::<io::Result<Vec<String>>>()?;
    names.cold_sort();
    Ok(names)
}

/// Returns the `appendfilename` prefix of a base or incremental file name, which may have a
/// compression suffix. Returns `None` for any other name.
pub fn appendfilename_of(name: &str) -> Option<&str> {
    let name = without_compression_suffix(name);
    let suffixes = [".base.rdb", ".base.aof", ".incr.aof"];
    let stem = suffixes.iter().find_map(|suffix| name.strip_suffix(suffix));
    let (file, sequence) = stem?.rsplit_once('.')?;
    if sequence.parse::<u64>().is_ok() { Some(file) } else { None }
}

fn without_compression_suffix(name: &str) -> &str {
    let suffixes = [".gz", ".zst", ".xz", ".bz2", ".lz4", ".zip"];
    suffixes.iter().find_map(|suffix| name.strip_suffix(suffix)).unwrap_or(name)
}
