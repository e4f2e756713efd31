//! Reads seeds from the repository's fixtures, and writes them to a corpus.

use std::fs;
use std::path::{Path, PathBuf};

/// Writes each of `seeds` to its own file in the corpus directory of the fuzz target named
/// `target`, where cargo-fuzz finds its initial inputs.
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

/// Returns the contents of the files in `directory` whose names end in `suffix`, sorted by name.
/// `directory` is relative to the repository's root. Panics if there are none, so that moving a
/// fixture cannot silently weaken a fuzz target.
pub fn read(directory: &str, suffix: &str) -> Vec<Vec<u8>> {
    let entries = fs::read_dir(path(directory)).expect(directory);
    let mut files: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    files.retain(|file| file.to_string_lossy().ends_with(suffix));
    files.sort();
    assert!(!files.is_empty(), "{directory} has no *{suffix}");
    files.iter().map(|file| fs::read(file).unwrap()).collect()
}
