//! Certificates from files and folders, and whether those have changed. All of it blocks.

use std::fmt::{self, Display};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use crate::certificate::Certificate;

/// Why options cannot be followed; displays as a sentence for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadError(pub String);

impl LoadError {
    /// `what` was expected at `path`.
    pub(crate) fn at(what: &str, path: &Path, why: impl Display) -> LoadError {
        LoadError(format!("Failed to load {what}: {}: {why}", path.display()))
    }
}

impl Display for LoadError {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.write_str(&self.0)
    }
}

impl std::error::Error for LoadError {}

pub(crate) fn read(path: &Path) -> Result<String, String> {
    /// Fifty times the authorities of a system.
    const BYTES_MAX: u64 = 16 << 20;
    let found = fs::metadata(path).map_err(|error| error.to_string())?;
    // A pipe or a device may never end.
    if !found.is_file() || found.len() > BYTES_MAX {
        return Err("it is not a regular file, or too long".to_owned());
    }
    let bytes = fs::read(path).map_err(|error| error.to_string())?;
    Ok(String::from_utf8_lossy(&bytes).trim_start_matches('\u{feff}').to_owned())
}

/// At least one.
pub(crate) fn certificates_in_file(path: &Path) -> Result<Vec<Certificate>, String> {
    let text = read(path)?;
    let found = CertificateDer::pem_slice_iter(text.as_bytes()).enumerate().map(|(at, der)| {
        let damaged = || format!("its certificate number {} is damaged or cut off", at + 1);
        der.ok().and_then(Certificate::parse).ok_or_else(damaged)
    });
    let found: Vec<_> = found.collect::<Result<_, _>>()?;
    if found.is_empty() { Err("it has no certificate in PEM form".to_owned()) } else { Ok(found) }
}

/// As for OpenSSL, only files count that `openssl rehash` has named (`5ad8a5d6.0`): others in the folder were not trusted before.
pub(crate) fn certificates_in_folder(folder: &Path) -> Result<Vec<Certificate>, String> {
    let files = hashed_files(folder).map_err(|error| error.to_string())?;
    // Links outlast the files that they name.
    let found = files.iter().flat_map(|file| certificates_in_file(file).unwrap_or_default());
    Ok(found.collect())
}

fn hashed_files(folder: &Path) -> std::io::Result<Vec<PathBuf>> {
    let is_hashed = |name: &str| {
        name.split_once('.').is_some_and(|(hash, number)| {
            hash.len() == 8
                && u32::from_str_radix(hash, 16).is_ok()
                && number.parse::<u32>().is_ok()
        })
    };
    let entries = fs::read_dir(folder)?.flatten();
    let hashed = entries.filter(|entry| entry.file_name().to_str().is_some_and(is_hashed));
    let mut files: Vec<_> = hashed.map(|entry| entry.path()).collect();
    files.sort();
    Ok(files)
}

/// What the file system says of some files. It differs when one was written, replaced or removed, or a link leads elsewhere.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stamps(Vec<Option<(u64, u64, i64, i64)>>);

impl Stamps {
    pub(crate) fn of<'p>(
        files: impl Iterator<Item = &'p PathBuf>,
        folder: Option<&Path>,
    ) -> Stamps {
        let stamp = |path: &PathBuf| {
            fs::metadata(path).ok().map(|it| (it.ino(), it.size(), it.ctime(), it.ctime_nsec()))
        };
        let in_folder = folder.and_then(|folder| hashed_files(folder).ok()).unwrap_or_default();
        Stamps(files.map(stamp).chain(in_folder.iter().map(stamp)).collect())
    }
}
