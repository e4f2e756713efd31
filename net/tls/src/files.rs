//! Loads certificates from files and directories, and detects changes to them. All functions block.

use std::fmt::Display;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use ringfort_sort::ColdSort;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use crate::certificate::Certificate;

/// OpenSSL's PEM label for a certificate followed by trust settings.
const TRUSTED_LABEL: &str = "TRUSTED CERTIFICATE";

/// A failure to load the TLS configuration. Holds the message for the operator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct LoadError(pub String);

impl LoadError {
    /// Creates the error "Failed to load `what`" for the file at `path`, with `why` as the reason.
    pub(crate) fn at(what: &str, path: &Path, why: impl Display) -> LoadError {
        LoadError(format!("Failed to load {what}: {}: {why}", path.display()))
    }
}

pub(crate) fn read(path: &Path) -> Result<String, String> {
    /// The maximum size of a TLS certificate or key file: about fifty times that of a system's CA
    /// bundle.
    const BYTES_MAX: u64 = 16 << 20;
    let found = fs::metadata(path).map_err(|error| error.to_string())?;
    // A pipe or a device may never end.
    if !found.is_file() || found.len() > BYTES_MAX {
        return Err("not a regular file, or larger than 16 MiB".to_owned());
    }
    let bytes = fs::read(path).map_err(|error| error.to_string())?;
    Ok(String::from_utf8_lossy(&bytes).trim_start_matches('\u{feff}').to_owned())
}

/// Reads all certificates from a PEM file. Fails if there is none or one is damaged.
pub(crate) fn certificates_in_file(path: &Path) -> Result<Vec<Certificate>, String> {
    let text = read(path)?;
    let found = certificate_sections(&text).enumerate().map(|(at, (label, section))| {
        let damaged = || format!("certificate number {} is damaged or truncated", at + 1);
        parse_section(label, section).ok_or_else(damaged)
    });
    let found: Vec<_> = found.collect::<Result<_, _>>()?;
    if found.is_empty() {
        Err("the file has no certificate in PEM format".to_owned())
    } else {
        Ok(found)
    }
}

/// Iterates over the label and text of each PEM section that holds a certificate.
fn certificate_sections(text: &str) -> impl Iterator<Item = (&str, &str)> {
    const BEGIN: &str = "-----BEGIN ";
    let starts = text.match_indices(BEGIN).map(|(at, _)| at);
    starts.filter(|at| *at == 0 || text[..*at].ends_with(['\n', '\r'])).filter_map(|at| {
        let rest = &text[at + BEGIN.len()..];
        let (label, _) = rest.split_once("-----")?;
        let end = rest.find(BEGIN).map_or(text.len(), |next| at + BEGIN.len() + next);
        let is_certificate = ["CERTIFICATE", "X509 CERTIFICATE", TRUSTED_LABEL].contains(&label);
        is_certificate.then(|| (label, &text[at..end]))
    })
}

fn parse_section(label: &str, section: &str) -> Option<Certificate> {
    // The PEM reader knows only the standard label.
    let der = CertificateDer::from_pem_slice(section.replace(label, "CERTIFICATE").as_bytes());
    match label {
        TRUSTED_LABEL => Certificate::parse_with_trust_settings(&der.ok()?),
        _ => Certificate::parse(der.ok()?),
    }
}

/// Reads the certificates that OpenSSL would find in a CA directory. OpenSSL opens `HASH.0`,
/// `HASH.1` and so on until one is missing, where `HASH` is the hash of the wanted subject (see
/// openssl-rehash(1)).
pub(crate) fn certificates_in_directory(directory: &Path) -> Result<Vec<Certificate>, String> {
    let files = hashed_files(directory).map_err(|error| error.to_string())?;
    let hashes = files.iter().filter_map(|file| file.file_name()?.to_str()?.strip_suffix(".0"));
    let mut found = Vec::new();
    for hash in hashes {
        let numbered = (0..).map(|number| directory.join(format!("{hash}.{number}")));
        for file in numbered.take_while(|file| file.exists()) {
            let certificates = certificates_in_file(&file).unwrap_or_default();
            // A link keeps its name when its target is replaced by another CA.
            if certificates.iter().any(|certificate| certificate.subject.file_hash() == hash) {
                found.extend(certificates);
            }
        }
    }
    Ok(found)
}

fn hashed_files(directory: &Path) -> std::io::Result<Vec<PathBuf>> {
    let is_hashed = |name: &str| {
        name.split_once('.').is_some_and(|(hash, number)| {
            hash.len() == 8
                && u32::from_str_radix(hash, 16).is_ok()
                && number.parse::<u32>().is_ok()
        })
    };
    let entries = fs::read_dir(directory)?.flatten();
    let hashed = entries.filter(|entry| entry.file_name().to_str().is_some_and(is_hashed));
    let mut files: Vec<_> = hashed.map(|entry| entry.path()).collect();
    files.cold_sort();
    Ok(files)
}

/// The inode, size and change time of a set of files. The value changes when a file is written,
/// replaced or removed, or a symlink is retargeted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileStamps(Vec<Option<(u64, u64, i64, i64)>>);

impl FileStamps {
    pub(crate) fn of<'p>(
        files: impl Iterator<Item = &'p PathBuf>,
        directory: Option<&Path>,
    ) -> FileStamps {
        let stamp = |path: &PathBuf| {
            fs::metadata(path)
                .ok()
                .map(|file| (file.ino(), file.size(), file.ctime(), file.ctime_nsec()))
        };
        let in_directory =
            directory.and_then(|directory| hashed_files(directory).ok()).unwrap_or_default();
        FileStamps(files.map(stamp).chain(in_directory.iter().map(stamp)).collect())
    }
}
