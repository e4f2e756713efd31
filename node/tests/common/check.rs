//! Runs `ringfort check`, under any of its program names, on files in a temporary directory.

use std::fs;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::node::{TemporaryDirectory, ringfort_binary};

pub struct CheckDirectory(TemporaryDirectory);

pub struct CheckOutput {
    pub status: i32,
    /// The output of `ringfort check` or a similar tool: standard output, then standard error.
    pub text: String,
}

/// Returns the path of the fixture `name`, which is relative to `node/tests`.
pub fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(name)
}

impl CheckDirectory {
    pub fn new() -> CheckDirectory {
        CheckDirectory(TemporaryDirectory::new())
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub fn put(&self, name: &str, bytes: impl AsRef<[u8]>) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), bytes).unwrap();
    }

    pub fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.path(name)).unwrap()
    }

    /// Writes `bytes` to the file `name` and runs `ringfort check` on it.
    pub fn check(&self, name: &str, bytes: impl AsRef<[u8]>) -> CheckOutput {
        self.put(name, bytes);
        self.ours("ringfort", &["check", name], "")
    }

    /// Runs the `ringfort` binary in this temporary directory, with `name` as `argv[0]`, the
    /// `arguments`, and `input` on standard input. Returns its exit status and output.
    pub fn ours(&self, name: &str, arguments: &[&str], input: &str) -> CheckOutput {
        self.run(Command::new(ringfort_binary()).arg0(name).args(arguments), input)
    }

    pub fn run(&self, command: &mut Command, input: &str) -> CheckOutput {
        command.current_dir(self.0.path());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        // The program may have exited without prompting.
        let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
        let output = child.wait_with_output().unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        CheckOutput {
            status: output.status.code().unwrap_or_else(|| panic!("killed by a signal: {text}")),
            text,
        }
    }
}

impl CheckOutput {
    #[track_caller]
    pub fn is(&self, status: i32, parts: &[&str]) -> &CheckOutput {
        assert_eq!(self.status, status, "{}", self.text);
        for part in parts {
            assert!(self.text.contains(part), "no \"{part}\" in:\n{}", self.text);
        }
        self
    }

    #[track_caller]
    pub fn lacks(&self, part: &str) {
        assert!(!self.text.contains(part), "\"{part}\" in:\n{}", self.text);
    }
}
