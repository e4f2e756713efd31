//! Finds the current releases of Redis and Valkey, which Debian does not ship, so tests against
//! them are optional even in CI.

use std::env;
use std::process::Command;

use super::Start;
use super::skip::report_skipped;

#[derive(Clone, Copy, Debug)]
pub enum NewerPeer {
    /// Redis 8.8 or later: `RINGFORT_NEWER_REDIS`, or `redis-server` in the `PATH`.
    Redis,
    /// Valkey 9.1 or later: `RINGFORT_NEWER_VALKEY`, or `valkey-server` in the `PATH`.
    Valkey,
}

impl NewerPeer {
    /// Returns a builder for this server, or reports the test as skipped if it is not installed.
    /// Panics if its environment variable names an unsuitable program.
    pub fn start(self) -> Option<Start> {
        let (variable, name, oldest) = match self {
            NewerPeer::Redis => ("RINGFORT_NEWER_REDIS", "redis-server", [8, 8]),
            NewerPeer::Valkey => ("RINGFORT_NEWER_VALKEY", "valkey-server", [9, 1]),
        };
        let chosen = env::var(variable).ok();
        let binary = chosen.as_deref().unwrap_or(name);
        if version_of(binary).is_some_and(|version| version >= oldest) {
            return Some(Start::peer(binary.into()).option("--repl-diskless-sync-delay", "0"));
        }
        let reason = format!("{variable} must name a {name} {}.{} or later", oldest[0], oldest[1]);
        assert!(chosen.is_none(), "{reason}");
        report_skipped(&reason);
        None
    }
}

/// Returns a server's major and minor version, or `None` if it cannot be run.
fn version_of(binary: &str) -> Option<[u32; 2]> {
    let text =
        String::from_utf8(Command::new(binary).arg("--version").output().ok()?.stdout).ok()?;
    let mut numbers = text.split_once(" v=")?.1.split('.');
    Some([numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?])
}
