//! Parses the command line of `ringfort check`, `redis-check-rdb` and `redis-check-aof`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use super::live::Target;

pub const HELP: &str = "\
Reports the contents of a file, any damage, and how to fix it. Uses the same parsers as server
startup, but starts no server and modifies the file only if an option asks for it. Given a
URL, reports what would not migrate from that Redis or Valkey server, with read-only commands.

Usage: ringfort check [--fix | --truncate-to-timestamp SECONDS] FILE
       ringfort check [SERVER OPTIONS] redis[s]://[[USER]:PASSWORD@]HOST[:PORT]

The type of FILE is detected automatically:
  RDB snapshot
  append-only file (AOF), AOF manifest, or AOF directory (appendonlydir)
  cluster nodes.conf, or the quorum state of synchronous replication (quorum.conf)
  node, sentinel or proxy configuration, or ACL file

Repair options (AOF only; stop the node first):
  --fix                             truncate the last file at its first error; shows how many
                                    bytes are lost and asks for confirmation
  --truncate-to-timestamp SECONDS   remove writes after this Unix time, without confirmation; the
                                    file must have been written with aof-timestamp-enabled yes

Server options (rediss:// uses TLS; REDISCLI_AUTH may hold the password):
  --user NAME                       the ACL user, if the URL has none
  --cacert FILE                     trust this CA, whatever host its certificate names; by default,
                                    the system's CAs are trusted and the host name must match
  --cert FILE --key FILE            present a client certificate
  --sample KEYS                     the number of keys to inspect per database, or 'all'
                                    (default: 10000)

Other options:
  -h, --help                        print this help
  -v, --version                     print the version

Exit status: 0 if the file is valid or was repaired, 1 if it is damaged or cannot be read.
For a server: 0 without blockers, 1 with a blocker, 2 if it could not be checked completely.

When invoked as redis-check-rdb or redis-check-aof (or with the prefix valkey- or ringfort-), the
program accepts the arguments of those tools and prints their result lines.

Examples:
  ringfort check /var/lib/redis/dump.rdb
  ringfort check --fix /var/lib/redis/appendonlydir
  ringfort check /etc/redis/redis.conf
  ringfort check redis://10.0.0.5:6379
";

/// The tool that the program acts as: `ringfort check`, `redis-check-rdb` or `redis-check-aof`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum CheckTool {
    Own,
    Rdb,
    Aof,
}

pub enum CheckRequest {
    Help,
    Version,
    Check(PathBuf, CheckAction),
    Server(Box<Target>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum CheckAction {
    Look,
    Fix,
    /// Truncate the AOF to this Unix time, in seconds.
    TruncateToTimestamp(i64),
}

impl CheckTool {
    pub fn usage(self) -> &'static str {
        match self {
            CheckTool::Own => {
                "Usage: ringfort check [OPTIONS] FILE | redis://HOST:PORT (see --help)"
            }
            CheckTool::Rdb => "Usage: redis-check-rdb <rdb-file-name>",
            CheckTool::Aof => {
                "Usage: redis-check-aof [--fix|--truncate-to-timestamp $timestamp] <file.manifest|file.aof>"
            }
        }
    }
}

impl CheckAction {
    pub fn until_s(self) -> Option<i64> {
        match self {
            CheckAction::TruncateToTimestamp(until_s) => Some(until_s),
            CheckAction::Look | CheckAction::Fix => None,
        }
    }
}

/// Parses the command line, including the program name, into the file check tool to act as and its
/// request or a usage error. Returns `None` if the command line starts a server instead.
pub fn read(
    mut args: impl Iterator<Item = OsString>,
) -> Option<(CheckTool, Result<CheckRequest, String>)> {
    let program = PathBuf::from(args.next()?);
    let name = program.file_name().unwrap_or_default().as_bytes();
    let tool = match () {
        () if name.ends_with(b"-check-rdb") => CheckTool::Rdb,
        () if name.ends_with(b"-check-aof") => CheckTool::Aof,
        () if args.next()? == "check" => CheckTool::Own,
        () => return None,
    };
    let args: Vec<OsString> = args.collect();
    let asks_for_help = args.iter().any(|arg| arg == "-h" || arg == "--help");
    let request = if tool == CheckTool::Own
        && !asks_for_help
        && args.iter().any(|it| ringfort_client::is_url(it))
    {
        let target = Target::parse(&args, std::env::var_os("REDISCLI_AUTH"));
        target.map(|target| CheckRequest::Server(Box::new(target)))
    } else {
        parse(tool, args.into_iter())
    };
    // A configuration file may be named `check`. A command line that starts a node with that file
    // is never a valid check command line.
    let is_configuration = || Path::new("check").metadata().is_ok_and(|file| !file.is_dir());
    if tool == CheckTool::Own && request.is_err() && is_configuration() {
        return None;
    }
    Some((tool, request))
}

fn parse(
    tool: CheckTool,
    mut args: impl Iterator<Item = OsString>,
) -> Result<CheckRequest, String> {
    let (mut files, mut actions) = (Vec::new(), Vec::new());
    while let Some(arg) = args.next() {
        match arg.as_bytes() {
            b"-h" | b"--help" => return Ok(CheckRequest::Help),
            b"-v" | b"--version" => return Ok(CheckRequest::Version),
            b"--fix" if tool != CheckTool::Rdb => actions.push(CheckAction::Fix),
            b"--truncate-to-timestamp" if tool != CheckTool::Rdb => {
                let seconds = args.next().and_then(|text| text.to_str()?.parse().ok());
                // Redis treats 0 as "no timestamp". Here it would mean a time before all data, so
                // reject it.
                let seconds = seconds.filter(|seconds| *seconds > 0);
                let wrong =
                    "Invalid timestamp: --truncate-to-timestamp takes a Unix time in seconds";
                actions.push(CheckAction::TruncateToTimestamp(seconds.ok_or(wrong)?));
            }
            b"--" => files.extend(args.by_ref()),
            [b'-', ..] => return Err(format!("Unknown option '{}'", arg.display())),
            _ => files.push(arg),
        }
    }
    match (&files[..], &actions[..]) {
        ([], _) => Err("No file specified".to_owned()),
        ([file], []) => Ok(CheckRequest::Check(file.into(), CheckAction::Look)),
        ([file], [action]) => Ok(CheckRequest::Check(file.into(), *action)),
        ([_], _) => Err(
            "--fix and --truncate-to-timestamp are mutually exclusive and may be given only once"
                .to_owned(),
        ),
        _ => Err("Only one file can be checked at a time".to_owned()),
    }
}
