//! Runs the test suites of other projects, which `make tools` downloads.

use std::process::Command;

use super::node::TemporaryDirectory;

const SUITES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/suites");

/// Copies the downloaded third-party test suite `suite` to a temporary directory and returns it,
/// because the suites write next to their files.
pub fn copy_of(suite: &str) -> TemporaryDirectory {
    let directory = TemporaryDirectory::new();
    let copied = Command::new("cp")
        .args(["-r", &format!("{SUITES}/{suite}/.")])
        .arg(directory.path())
        .status();
    assert!(copied.unwrap().success(), "see `make tools`");
    directory
}

/// Runs the program and arguments in `line`, split at spaces, in `directory`. Asserts that it
/// succeeds, and returns its output.
pub fn run_in(directory: &TemporaryDirectory, line: &str) -> String {
    let mut command = Command::new("timeout");
    let output = command
        .arg("600")
        .args(line.split(' '))
        .env("TERM", "dumb")
        .current_dir(directory.path())
        .output()
        .unwrap();
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{line}: {}\n{printed}", output.status);
    printed
}
