//! Injects faults into a node with small C programs, mostly libraries for `LD_PRELOAD`.

use std::path::Path;
use std::process::{self, Command};
use std::{fs, thread};

use super::Start;

/// Returns the server builder `start` with the library built from `source` in `LD_PRELOAD`.
pub fn with_preloaded(start: Start, source: &str) -> Start {
    let library = compiled(source, ".so", &["-shared", "-fPIC"]);
    start.through(&["env", &format!("LD_PRELOAD={library}")])
}

/// Compiles `source`, a C file relative to the tests' directory, unless its output is up to date.
/// Returns the output's path, which ends in `suffix`.
pub fn compiled(source: &str, suffix: &str, flags: &[&str]) -> String {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join(source);
    let name = source.file_stem().unwrap().to_str().unwrap();
    let output = format!("{}/{name}{suffix}", env!("CARGO_TARGET_TMPDIR"));
    let modified = |path: &Path| fs::metadata(path).and_then(|it| it.modified()).ok();
    if modified(Path::new(&output)) < modified(&source) {
        // Build under a temporary name, because another test may be using the output.
        let new = format!("{output}.{}.{:?}", process::id(), thread::current().id());
        let built = Command::new("cc").args(flags).args(["-o", &new]).arg(source).status();
        assert!(built.expect("run cc").success());
        fs::rename(new, &output).unwrap();
    }
    output
}
