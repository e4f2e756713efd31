//! Finds the current releases of Redis and Valkey, which Debian does not ship. `make tools`
//! installs them into `.tools` if micromamba is available.

use std::env;
use std::process::Command;

use super::Start;
use super::skip::skip;

#[derive(Clone, Copy, Debug)]
pub enum NewerPeer {
    /// Redis 8.8 or later: `RINGFORT_NEWER_REDIS`, or `redis-server` in `.tools` or the `PATH`.
    Redis,
    /// Valkey 9.1 or later: `RINGFORT_NEWER_VALKEY`, or `valkey-server` in `.tools` or the `PATH`.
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
        let directory = name.trim_end_matches("-server");
        let installed =
            format!("{}/../../.tools/{directory}/bin/{name}", env!("CARGO_MANIFEST_DIR"));
        let candidates =
            chosen.as_deref().map_or(vec![installed.as_str(), name], |chosen| vec![chosen]);
        let is_new_enough = |binary: &&str| version_of(binary).is_some_and(|it| it >= oldest);
        if let Some(binary) = candidates.into_iter().find(is_new_enough) {
            return Some(Start::peer(binary.into()).option("--repl-diskless-sync-delay", "0"));
        }
        let reason = format!("{variable} must name a {name} {}.{} or later", oldest[0], oldest[1]);
        assert!(chosen.is_none(), "{reason}");
        skip(&reason);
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
