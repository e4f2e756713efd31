//! Reads seeds from the repository's fixtures, and writes them to a corpus.

use std::fs;
use std::path::{Path, PathBuf};

/// Writes `seeds` to the directory from which cargo-fuzz starts `target`.
pub fn write_corpus(target: &str, seeds: &[Vec<u8>]) {
    let directory = path("fuzz/corpus").join(target);
    fs::create_dir_all(&directory).unwrap();
    for (number, seed) in seeds.iter().enumerate() {
        fs::write(directory.join(format!("seed-{number}")), seed).unwrap();
    }
}

/// Resolves a path that is relative to the repository's root.
pub fn path(relative: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(relative)
}

/// Reads the files in `directory` whose names end in `suffix`, sorted by name. Panics if there are
/// none, so that moving a fixture cannot silently weaken a target.
pub fn read(directory: &str, suffix: &str) -> Vec<Vec<u8>> {
    let entries = fs::read_dir(path(directory)).expect(directory);
    let mut files: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    files.retain(|file| file.to_string_lossy().ends_with(suffix));
    files.sort();
    assert!(!files.is_empty(), "{directory} has no *{suffix}");
    files.iter().map(|file| fs::read(file).unwrap()).collect()
}
