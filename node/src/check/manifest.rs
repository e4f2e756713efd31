//! The append-only files that belong together: those of a manifest, in their order, or one alone.

use std::io;
use std::path::{Path, PathBuf};

use ringfort_replication::append_only::{Entry, Kind, Manifest};

use super::append_only::AppendOnly;
use super::input::{Input, failure};
use super::report::{Damage, Report, listed};
use crate::aof::layout::{self, Layout, ListedFile};
use crate::config::read_file;

#[derive(Default)]
pub struct Files {
    /// With its path; `None` for a file that was named alone.
    manifest: Option<(PathBuf, Manifest)>,
    /// Of the manifest, or a file of it that cannot be read.
    pub damage: Option<Damage>,
    /// AOF files in the directory that the manifest does not list.
    unlisted: Vec<String>,
    pub files: Vec<AppendOnly>,
}

impl Files {
    pub fn of_manifest(path: &Path, until_s: Option<i64>) -> io::Result<Files> {
        let mut all = Files::default();
        let manifest = Manifest::parse(&read_file(path)?).unwrap_or_else(|error| {
            let advice = "A node does not start with it. Put a backup in its place, or write it anew: a line 'file NAME seq N \
                          type b' for the newest base, then one with 'type i' for each increment that followed, by rising N.";
            all.damage = Some(Damage::new(format!("{:.300}", error.to_string()), advice));
            Manifest::default()
        });
        let layout = Layout::of_manifest(path);
        if all.damage.is_none() {
            let refusal = layout.require_manifest(&manifest).err();
            all.damage = refusal.map(|what| Damage::new(what, "A node does not start with it."));
            all.unlisted = layout.unlisted_files(&manifest).unwrap_or_default();
        }
        for ListedFile { entry, path, is_last, bytes } in layout.listed_files(&manifest) {
            let read = bytes.and_then(|_| {
                let read = Input::open(&path).and_then(|input| AppendOnly::read(&input, until_s));
                read.map_err(|error| failure(&path, &error))
            });
            match read {
                Ok(mut file) => {
                    (file.is_last, file.is_base) = (is_last, entry.kind == Kind::Base);
                    file.name.clone_from(&entry.name);
                    all.files.push(file);
                }
                Err(error) => {
                    let advice = "A node does not start without it. Put it back, or a backup of the whole folder.";
                    all.damage.get_or_insert(Damage::new(error, advice));
                }
            }
        }
        all.manifest = Some((path.to_owned(), manifest));
        Ok(all)
    }

    /// A manifest beside it may know of files that build on it, and then it must not be cut.
    pub fn of_one(mut file: AppendOnly) -> Files {
        let beside = manifests_in(&file.path.with_file_name(".")).unwrap_or_default();
        file.is_last = beside.iter().all(|path| {
            let manifest = read_file(path).ok().and_then(|text| Manifest::parse(&text).ok());
            let is_followed = |listed: &ListedFile| {
                !listed.is_last && listed.path.file_name() == file.path.file_name()
            };
            let listed = Layout::of_manifest(path).listed_files(&manifest.unwrap_or_default());
            !listed.iter().any(is_followed)
        });
        Files { files: vec![file], ..Files::default() }
    }

    pub fn reports(&self) -> Vec<Report> {
        let own = self.manifest.iter().map(|(path, manifest)| {
            let mut report = Report::new(path, "a manifest of append-only files");
            report.damage = self.damage.clone();
            if !manifest.is_empty() {
                let names = |entries: &[Entry]| listed(entries.iter().map(|it| it.name.clone()));
                report.add("base", names(manifest.base.as_slice()));
                report.add("increments", names(&manifest.increments));
                let history = (!manifest.history.is_empty()).then(|| names(&manifest.history));
                report.add_all("not needed", history);
                let unlisted =
                    |name| format!("It does not list {name}, so a node ignores that file.");
                report.warnings.extend(self.unlisted.iter().map(unlisted));
            } else if self.damage.is_none() {
                report.warnings.push("It names no data: a node loads its snapshot.".to_owned());
            }
            report
        });
        own.chain(self.files.iter().map(AppendOnly::report)).collect()
    }
}

/// For a folder its manifest; a file stands for itself.
pub fn in_place_of_folder(path: &Path) -> io::Result<PathBuf> {
    if !path.is_dir() {
        return Ok(path.to_owned());
    }
    match &manifests_in(path)?[..] {
        [only] => Ok(only.clone()),
        [] => {
            for file in
                layout::file_names(path)?.iter().filter_map(|it| layout::appendfilename_of(it))
            {
                let layout = Layout::of_manifest(&path.join(format!("{file}.manifest")));
                layout.require_manifest(&Manifest::default()).map_err(|reason| {
                    io::Error::other(format!("a node does not start with it: {reason}"))
                })?;
            }
            Err(io::Error::other(
                "this folder has no manifest of append-only files. Name a file, or the folder appendonlydir",
            ))
        }
        _ => Err(io::Error::other("this folder has several manifests. Name one of them")),
    }
}

fn manifests_in(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in folder.read_dir()? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        // A temporary one was being written when its node ended, and never counted.
        if name.ends_with(".manifest") && !name.starts_with("temp-") && entry.path().is_file() {
            found.push(entry.path());
        }
    }
    Ok(found)
}
