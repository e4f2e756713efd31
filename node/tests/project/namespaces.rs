//! Runs a program in its own network and PID namespaces, so that its ports are free and no process
//! outlives the test.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::process::{Command, Stdio};

use crate::common::node::{TemporaryDirectory, built_binary};
use crate::common::skip::skip;

/// Runs the shell `script` in an empty directory, with `ringfort` in the PATH. Panics with its
/// output if a command fails.
pub(super) fn run_isolated(script: &str) {
    let directory = TemporaryDirectory::new();
    let script = format!("set -e\nip link set lo up\n{script}");
    fs::write(directory.path().join("script.sh"), script).unwrap();
    let path = format!(
        "{}:{}",
        built_binary().parent().unwrap().display(),
        std::env::var("PATH").unwrap()
    );
    let output = directory.path().join("output");
    // Root avoids a user namespace, where its rings would count against the locked memory limit.
    let is_root = fs::metadata("/proc/self").unwrap().uid() == 0;
    let as_user: &[&str] = if is_root { &[] } else { &["--user", "--map-root-user"] };
    let run = |arguments: &[&str]| {
        let file = File::create(&output).unwrap();
        let status = Command::new("unshare")
            .args(as_user)
            .args(["--net", "--pid", "--fork", "--kill-child", "--mount-proc"])
            .args(arguments)
            .env("PATH", &path)
            .env("TMPDIR", directory.path())
            .current_dir(directory.path())
            .stdin(Stdio::null())
            .stdout(file.try_clone().unwrap())
            .stderr(file)
            .status();
        status.unwrap().success()
    };
    if !run(&["true"]) {
        skip("this system does not allow namespaces");
        return;
    }
    let is_done = run(&["timeout", "240", "bash", "script.sh"]);
    assert!(is_done, "{}", String::from_utf8_lossy(&fs::read(&output).unwrap()));
}
