//! Reads the files of an AOF: all files of a manifest in order, or a single file.

use std::io;
use std::path::{Path, PathBuf};

use ringfort_config::read_file;
use ringfort_persistence::aof::layout::{self, AofLayout, ListedFile};
use ringfort_replication::append_only::{AofFileKind, Manifest, ManifestEntry};

use super::append_only::AofReport;
use super::input::{CheckedFile, failure};
use super::report::{Damage, Report, listed};

#[derive(Default)]
pub struct AofFiles {
    /// The path and contents of the AOF manifest; `None` if a single AOF file is checked.
    manifest: Option<(PathBuf, Manifest)>,
    /// An error in the manifest, or a listed file that cannot be read.
    pub damage: Option<Damage>,
    /// AOF files in the directory that the manifest does not list.
    unlisted: Vec<String>,
    pub files: Vec<AofReport>,
}

impl AofFiles {
    pub fn of_manifest(path: &Path, until_s: Option<i64>) -> io::Result<AofFiles> {
        let mut all = AofFiles::default();
        let manifest = Manifest::parse(&read_file(path)?).unwrap_or_else(|error| {
            let advice = "A node does not start with this manifest. Restore a backup, or write a \
                          new one: a line 'file NAME seq N type b' for the newest base, then a \
                          line with 'type i' for each later incremental file, in ascending order \
                          of N.";
            all.damage = Some(Damage::new(format!("{:.300}", error.to_string()), advice));
            Manifest::default()
        });
        let layout = AofLayout::of_manifest(path);
        if all.damage.is_none() {
            let refusal = layout.require_manifest(&manifest).err();
            all.damage =
                refusal.map(|what| Damage::new(what, "A node does not start with this manifest."));
            all.unlisted = layout.unlisted_files(&manifest).unwrap_or_default();
        }
        for ListedFile { entry, path, is_last, bytes } in layout.listed_files(&manifest) {
            let read = bytes.and_then(|_| {
                let read =
                    CheckedFile::open(&path).and_then(|input| AofReport::read(&input, until_s));
                read.map_err(|error| failure(&path, &error))
            });
            match read {
                Ok(mut file) => {
                    (file.is_last, file.is_base) = (is_last, entry.kind == AofFileKind::Base);
                    file.name.clone_from(&entry.name);
                    file.is_of_member |= all.files.iter().any(|earlier| earlier.is_of_member);
                    all.files.push(file);
                }
                Err(error) => {
                    let advice = "A node does not start without this file. Restore it, or a backup of the \
                         whole directory.";
                    all.damage.get_or_insert(Damage::new(error, advice));
                }
            }
        }
        all.manifest = Some((path.to_owned(), manifest));
        Ok(all)
    }

    /// Returns the set of checked AOF files that consists of just `file`. If a manifest in the same
    /// directory lists later files that depend on it, the file is marked as not last, so that it is
    /// never truncated.
    pub fn of_one(mut file: AofReport) -> AofFiles {
        let beside = manifests_in(&file.path.with_file_name(".")).unwrap_or_default();
        file.is_last = beside.iter().all(|path| {
            let manifest = read_file(path).ok().and_then(|text| Manifest::parse(&text).ok());
            let is_followed = |listed: &ListedFile| {
                !listed.is_last && listed.path.file_name() == file.path.file_name()
            };
            let listed = AofLayout::of_manifest(path).listed_files(&manifest.unwrap_or_default());
            !listed.iter().any(is_followed)
        });
        AofFiles { files: vec![file], ..AofFiles::default() }
    }

    pub fn reports(&self) -> Vec<Report> {
        let own = self.manifest.iter().map(|(path, manifest)| {
            let mut report = Report::new(path, "an AOF manifest");
            report.damage = self.damage.clone();
            if !manifest.is_empty() {
                let names =
                    |entries: &[ManifestEntry]| listed(entries.iter().map(|it| it.name.clone()));
                report.add("base", names(manifest.base.as_slice()));
                report.add("increments", names(&manifest.increments));
                let history = (!manifest.history.is_empty()).then(|| names(&manifest.history));
                report.add_all("obsolete", history);
                let unlisted = |name| {
                    format!("The manifest does not list {name}, so a node ignores that file.")
                };
                report.warnings.extend(self.unlisted.iter().map(unlisted));
            } else if self.damage.is_none() {
                let empty = "The manifest lists no files: a node loads its RDB snapshot instead.";
                report.warnings.push(empty.to_owned());
            }
            report
        });
        own.chain(self.files.iter().map(AofReport::report)).collect()
    }
}

/// Returns the path of the AOF manifest in `path` if that is a directory, and otherwise `path`
/// itself. Fails if the directory has no manifest or several.
pub fn resolve_manifest(path: &Path) -> io::Result<PathBuf> {
    if !path.is_dir() {
        return Ok(path.to_owned());
    }
    match &manifests_in(path)?[..] {
        [only] => Ok(only.clone()),
        [] => {
            for file in
                layout::file_names(path)?.iter().filter_map(|it| layout::appendfilename_of(it))
            {
                let layout = AofLayout::of_manifest(&path.join(format!("{file}.manifest")));
                layout.require_manifest(&Manifest::default()).map_err(|reason| {
                    io::Error::other(format!("a node does not start with this directory: {reason}"))
                })?;
            }
            Err(io::Error::other(
                "this directory has no manifest. Specify a file or the AOF directory (appendonlydir)",
            ))
        }
        _ => Err(io::Error::other("this directory has several manifests. Specify one of them")),
    }
}

fn manifests_in(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in directory.read_dir()? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        // Skip temporary manifests: the node exited while writing them, so they never took effect.
        if name.ends_with(".manifest") && !name.starts_with("temp-") && entry.path().is_file() {
            found.push(entry.path());
        }
    }
    Ok(found)
}
