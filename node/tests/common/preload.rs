//! Injects faults into a node by replacing C library functions through `LD_PRELOAD`.

use std::path::Path;
use std::process::{self, Command};
use std::{fs, thread};

use super::Start;

/// Compiles `source`, a C file relative to the tests' directory, into a shared library unless that
/// is up to date. Returns the server builder `start` with the library in `LD_PRELOAD`.
pub fn with_preloaded(start: Start, source: &str) -> Start {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests").join(source);
    let name = source.file_stem().unwrap().to_str().unwrap();
    let library = format!("{}/{name}.so", env!("CARGO_TARGET_TMPDIR"));
    let modified = |path: &Path| fs::metadata(path).and_then(|it| it.modified()).ok();
    if modified(Path::new(&library)) < modified(&source) {
        // Build under a temporary name, because another test may be using the library.
        let new = format!("{library}.{}.{:?}", process::id(), thread::current().id());
        let built = Command::new("cc").args(["-shared", "-fPIC", "-o", &new]).arg(source).status();
        assert!(built.expect("run cc").success());
        fs::rename(new, &library).unwrap();
    }
    start.through(&["env", &format!("LD_PRELOAD={library}")])
}
