//! The command line of a check, under its own name and under those of Redis's tools.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

pub const HELP: &str = "\
Says what is in a file, what is damaged, and what to do. It reads the file as a starting node does, but starts nothing,
and changes nothing unless an option says so.

Usage: ringfort check [--fix | --truncate-to-timestamp SECONDS] FILE

FILE is known by its content:
  a snapshot (RDB)
  an append-only file, a manifest of such files, or their folder (appendonlydir)
  a cluster's nodes.conf
  the configuration of a node, a sentinel or a proxy, or an ACL file

For append-only files, while no node uses them:
  --fix                             cuts the last file off before its damage; says how much is lost, and asks first
  --truncate-to-timestamp SECONDS   cuts off what was written after this Unix time, without asking; the file has
                                    times if it was written with aof-timestamp-enabled yes

  -h, --help                        prints this
  -v, --version                     prints the version

Exit status: 0 if the file is sound or was repaired, 1 if it is damaged or cannot be read.

Started as redis-check-rdb or redis-check-aof, or with valkey- or ringfort- in front, the program takes the arguments of
those tools and prints their verdicts.

Examples:
  ringfort check /var/lib/redis/dump.rdb
  ringfort check --fix /var/lib/redis/appendonlydir
  ringfort check /etc/redis/redis.conf
";

/// Whose part the program plays.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Tool {
    Own,
    Rdb,
    Aof,
}

pub enum Request {
    Help,
    Version,
    Check(PathBuf, Action),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Look,
    Fix,
    /// To this second of Unix time.
    GoBack(i64),
}

impl Tool {
    pub fn usage(self) -> &'static str {
        match self {
            Tool::Own => {
                "Usage: ringfort check [--fix | --truncate-to-timestamp SECONDS] FILE; more with --help"
            }
            Tool::Rdb => "Usage: redis-check-rdb <rdb-file-name>",
            Tool::Aof => {
                "Usage: redis-check-aof [--fix|--truncate-to-timestamp $timestamp] <file.manifest|file.aof>"
            }
        }
    }
}

impl Action {
    pub fn until_s(self) -> Option<i64> {
        match self {
            Action::GoBack(until_s) => Some(until_s),
            Action::Look | Action::Fix => None,
        }
    }
}

/// `None`: the command line is that of a server.
pub fn read(mut args: impl Iterator<Item = OsString>) -> Option<(Tool, Result<Request, String>)> {
    let program = PathBuf::from(args.next()?);
    let name = program.file_name().unwrap_or_default().as_bytes();
    let tool = match () {
        () if name.ends_with(b"-check-rdb") => Tool::Rdb,
        () if name.ends_with(b"-check-aof") => Tool::Aof,
        () if args.next()? == "check" => Tool::Own,
        () => return None,
    };
    let request = parse(tool, args);
    // A configuration may be called so. What starts a node with it is never a check's command line.
    let is_configuration = || Path::new("check").metadata().is_ok_and(|file| !file.is_dir());
    if tool == Tool::Own && request.is_err() && is_configuration() {
        return None;
    }
    Some((tool, request))
}

fn parse(tool: Tool, mut args: impl Iterator<Item = OsString>) -> Result<Request, String> {
    let (mut files, mut actions) = (Vec::new(), Vec::new());
    while let Some(arg) = args.next() {
        match arg.as_bytes() {
            b"-h" | b"--help" => return Ok(Request::Help),
            b"-v" | b"--version" => return Ok(Request::Version),
            b"--fix" if tool != Tool::Rdb => actions.push(Action::Fix),
            b"--truncate-to-timestamp" if tool != Tool::Rdb => {
                let seconds = args.next().and_then(|text| text.to_str()?.parse().ok());
                // Redis takes 0 for no time at all; here it would be a time before all data.
                let seconds = seconds.filter(|seconds| *seconds > 0);
                let wrong = "Invalid timestamp: --truncate-to-timestamp takes seconds of Unix time";
                actions.push(Action::GoBack(seconds.ok_or(wrong)?));
            }
            b"--" => files.extend(args.by_ref()),
            [b'-', ..] => return Err(format!("Unknown option '{}'", arg.display())),
            _ => files.push(arg),
        }
    }
    match (&files[..], &actions[..]) {
        ([], _) => Err("No file was named".to_owned()),
        ([file], []) => Ok(Request::Check(file.into(), Action::Look)),
        ([file], [action]) => Ok(Request::Check(file.into(), *action)),
        ([_], _) => Err("One of --fix and --truncate-to-timestamp at a time".to_owned()),
        _ => Err("One file at a time".to_owned()),
    }
}
