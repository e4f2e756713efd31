//! The command line: `ringfort [file] [--option value …] [-]`.
//!
//! Options are converted to configuration lines and read after the file and standard input. An
//! option's values extend to the next `--`. One argument may hold both the option and its values
//! (`"--maxmemory 700mb"`).

use std::ffi::{OsStr, OsString};
use std::io::{self, Read};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use super::load::{ConfigError, ConfigSource, LoadedConfig, Loader};
use super::quote;

/// The action that the command line requests.
#[derive(Debug)]
pub enum Invocation {
    Version,
    Help,
    Serve(Box<LoadedConfig>),
    /// Run as a sentinel.
    Watch(Box<LoadedConfig>),
    /// Run as a proxy.
    Forward(Box<LoadedConfig>),
}

/// The output of `--help`.
pub const HELP: &str = "\
Ringfort is a multi-threaded, Redis-compatible in-memory data store. It runs standalone, with
replicas, or in a cluster. The same binary also runs as a sentinel or a proxy.

Usage: ringfort [/path/to/redis.conf] [--option value ...] [-]
       ringfort sentinel /path/to/sentinel.conf [--option value ...]
       ringfort /path/to/sentinel.conf --sentinel
       ringfort proxy [/path/to/proxy.conf] [--option value ...]
       ringfort check [--fix | --truncate-to-timestamp SECONDS] FILE
       ringfort cluster | import | backup | restore | pod ...
       ringfort help [SUBCOMMAND] | version | --help | --version

Every configuration directive is also an option. Options override the file. The argument - reads
directives from standard input.

Common options:
  --port N                          TCP port (default: 6379; 26379 for a sentinel)
  --bind ADDRESS ...                addresses to listen on (default: all)
  --requirepass PASSWORD            password of the default user
  --aclfile FILE                    file with ACL users, passwords and permissions
  --protected-mode no               accept remote clients even if no password is set
  --daemonize yes                   run in the background
  --logfile FILE                    log file (default: standard output)

Data node options:
  --dir DIRECTORY                   directory for RDB, AOF and cluster files
  --save 'SECONDS CHANGES ...'      RDB save points; '' disables automatic snapshots
  --maxmemory BYTES                 memory limit, such as 4gb, or 75% of the container or machine
  --maxmemory-policy POLICY         eviction policy, such as allkeys-lru (default: noeviction)
  --tier-dir DIRECTORY              keep the values that exceed maxmemory on this local SSD
  --tier-size BYTES                 most disk space for those values, such as 100gb
  --replicaof HOST PORT             replicate from this primary
  --cluster-enabled yes             enable cluster mode; then run ringfort cluster create
  --workers N                       worker threads (default: 3/4 of the CPUs; 1 below 4 CPUs)

Sentinel configuration (in its file, which must be writable):
  sentinel monitor NAME HOST PORT QUORUM

Proxy options:
  --backend cluster HOST:PORT ...   proxy a Redis Cluster, given one or more seed nodes
  --backend server HOST:PORT        shard keys over standalone servers; repeat for each server

Checking files offline:
  ringfort check FILE               validate an RDB, AOF, nodes.conf, configuration or ACL file;
                                    see ringfort check --help
  ringfort check redis://HOST:PORT  report what would not migrate from a running server

Tools for running servers (each has its own --help):
  ringfort status URL               show the problems, members and events of a deployment
  ringfort cluster ...              create a cluster, add and remove nodes, balance its slots
  ringfort import SOURCE TARGET     copy all keys from a server that refuses replication
  ringfort backup URL DIRECTORY     take a verified snapshot of a server or cluster
  ringfort restore DIRECTORY URL    load a backup into a server or cluster
  ringfort pod ...                  start and stop a server of the Helm chart safely

Examples:
  ringfort --port 7777 --maxmemory 128mb
  ringfort /etc/redis/redis.conf --loglevel verbose
  echo 'maxmemory 128mb' | ringfort -
  ringfort proxy --port 7000 --backend cluster 10.0.0.1:6379 10.0.0.2:6379
";

/// Parses the command line, including the program name, and loads the configuration it refers to.
pub fn from_args(args: impl IntoIterator<Item = OsString>) -> Result<Invocation, ConfigError> {
    let mut args = args.into_iter();
    let name = args.next().unwrap_or_default();
    from_args_and_input(&name, args, &mut io::stdin().lock())
}

/// Whether to run as a sentinel: the program name ends in `-sentinel`, or `--sentinel` is given.
fn is_sentinel(name: &OsStr, args: &[Vec<u8>]) -> bool {
    let name = Path::new(name).file_name().unwrap_or_default().as_bytes();
    name.ends_with(b"-sentinel") || args.iter().any(|arg| arg == b"--sentinel")
}

fn from_args_and_input(
    name: &OsStr,
    args: impl IntoIterator<Item = OsString>,
    input: &mut dyn Read,
) -> Result<Invocation, ConfigError> {
    let mut args: Vec<Vec<u8>> = args.into_iter().map(OsString::into_vec).collect();
    match args.iter().map(Vec::as_slice).find(|arg| *arg != b"proxy") {
        Some(b"-v" | b"--version") => return Ok(Invocation::Version),
        Some(b"-h" | b"--help") => return Ok(Invocation::Help),
        _ => {}
    }
    let all_defaults = args.is_empty();
    let is_sentinel = is_sentinel(name, &args);
    args.retain(|arg| arg != b"--sentinel");
    let is_proxy = !is_sentinel && args.first().is_some_and(|first| first == b"proxy");
    if is_proxy {
        args.remove(0);
    }
    let CommandLine { file, stdin, options } = parse(&args);

    let (mut loader, invocation): (_, fn(_) -> _) = match () {
        () if is_sentinel => (Loader::for_sentinel(), Invocation::Watch),
        () if is_proxy => (Loader::for_proxy(), Invocation::Forward),
        () => (Loader::new(), Invocation::Serve),
    };
    let mut lines = 0;
    if let Some(file) = file {
        lines += loader.read_main_file(&file)?;
    }
    if stdin {
        let mut text = Vec::new();
        let unreadable = |error| ConfigError::Unreadable { path: "-".into(), error, place: None };
        input.read_to_end(&mut text).map_err(unreadable)?;
        lines += loader.read_source(&text, ConfigSource::StandardInput, 1)?;
    }
    // In error messages, Redis numbers options as if they followed the file after one blank line.
    loader.read_source(&options, ConfigSource::CommandLine, lines + 2)?;
    Ok(invocation(Box::new(LoadedConfig { all_defaults, ..loader.finish()? })))
}

#[derive(Debug, PartialEq, Eq)]
struct CommandLine {
    file: Option<PathBuf>,
    stdin: bool,
    /// The command-line options converted to configuration file text, one line per option.
    options: Vec<u8>,
}

fn parse(args: &[Vec<u8>]) -> CommandLine {
    let mut line = CommandLine { file: None, stdin: false, options: Vec::new() };
    let mut first = 0;
    if let Some(name) = args.first().filter(|name| name.first() != Some(&b'-')) {
        line.file = Some(PathBuf::from(OsString::from_vec(name.clone())));
        first = 1;
    }
    // Whether the previous option has a value. Only then does `--` start a new option, because a
    // value may also start with `--`.
    let mut satisfied = true;
    for (at, arg) in args.iter().enumerate().skip(first) {
        let is_last = at + 1 == args.len();
        if arg == b"-" && (at == 0 || is_last) {
            line.stdin = true;
        } else if satisfied && arg.starts_with(b"--") {
            if !line.options.is_empty() {
                line.options.push(b'\n');
            }
            line.options.extend(&arg[2..]);
            line.options.push(b' ');
            satisfied = quote::split(arg).is_none_or(|words| words.len() != 1);
            let next_is_option = args.get(at + 1).is_some_and(|next| next.starts_with(b"--"));
            if !satisfied && arg.eq_ignore_ascii_case(b"--save") && (is_last || next_is_option) {
                // `--save` without a value means no save points.
                line.options.extend(b"\"\"");
                satisfied = true;
            }
        } else {
            quote::quote_into(&mut line.options, arg);
            line.options.push(b' ');
            satisfied = true;
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::scratch::Scratch;
    use crate::table::find;

    fn run(args: &[&str], input: &str) -> Result<Invocation, ConfigError> {
        run_as("ringfort", args, input)
    }

    fn run_as(name: &str, args: &[&str], input: &str) -> Result<Invocation, ConfigError> {
        from_args_and_input(name.as_ref(), args.iter().map(OsString::from), &mut input.as_bytes())
    }

    #[track_caller]
    fn serve(args: &[&str], input: &str) -> LoadedConfig {
        match run(args, input) {
            Ok(Invocation::Serve(loaded)) => *loaded,
            other => panic!("{args:?}: {other:?}"),
        }
    }

    #[track_caller]
    fn check_options(args: &[&str], expected: &str) {
        let args: Vec<Vec<u8>> = args.iter().map(|arg| arg.as_bytes().to_vec()).collect();
        assert_eq!(String::from_utf8(parse(&args).options).unwrap(), expected);
    }

    #[test]
    fn options_become_lines() {
        check_options(&["--port", "7", "--bind", "a", "b"], "port \"7\" \nbind \"a\" \"b\" ");
        check_options(&["--maxmemory 700mb", "--port", "7"], "maxmemory 700mb \nport \"7\" ");
        check_options(&["--save", "--port", "7"], "save \"\"\nport \"7\" ");
        check_options(&["--save"], "save \"\"");
        check_options(&["--logfile", "--x"], "logfile \"--x\" ");
        check_options(&["--save", ""], "save \"\" ");
    }

    #[test]
    fn options_override_file_and_standard_input() {
        let scratch = Scratch::new();
        let file = scratch.file("a.conf", "port 1\ntimeout 1\nhz 11\n");
        let file = file.to_str().unwrap();
        let config = serve(&[file, "--port", "3", "-"], "port 2\ntimeout 2\n").config;
        assert_eq!(config.network.port, 3);
        assert_eq!(config.clients.timeout_seconds, 2);
        assert_eq!(config.process.hz, 11);
    }

    #[test]
    fn one_argument_may_hold_option_and_value() {
        let config = serve(&["--maxmemory 700mb", "--save", "900 1", "--shards", "2"], "").config;
        assert_eq!(config.memory.maxmemory.bytes(), 700 << 20);
        assert_eq!(config.persistence.save.0.len(), 1);
        assert_eq!(config.threading.workers, 2);
    }

    #[test]
    fn a_wrong_option_is_numbered_as_in_redis() {
        let error = run(&["--port", "abc"], "").unwrap_err().to_string();
        assert_eq!(
            error,
            format!(
                "\n*** FATAL CONFIG FILE ERROR (Ringfort {}) ***\n\
                 Reading the configuration file, at line 2\n>>> 'port \"abc\"'\n\
                 argument couldn't be parsed into an integer\n(on the command line)\n",
                ringfort_server::RINGFORT_VERSION
            )
        );
    }

    #[test]
    fn version_and_help_flags_are_recognized() {
        assert!(matches!(run(&["--version"], ""), Ok(Invocation::Version)));
        assert!(matches!(run(&["-h"], ""), Ok(Invocation::Help)));
        assert!(matches!(run(&["proxy", "--help"], ""), Ok(Invocation::Help)));
        assert!(serve(&[], "").all_defaults);
        assert!(!serve(&["--port", "1"], "").all_defaults);
    }

    #[test]
    fn help_lists_only_existing_options() {
        let options = HELP.lines().filter_map(|line| line.strip_prefix("  --"));
        let names: Vec<&str> = options.filter_map(|option| option.split(' ').next()).collect();
        assert!(names.len() > 10);
        for name in names {
            assert!(name == "backend" || find(name.as_bytes()).is_some(), "{name}");
        }
        assert!(HELP.lines().all(|line| line.len() <= 120));
    }

    #[test]
    fn program_name_or_option_selects_sentinel_mode() {
        let text = "sentinel monitor m 10.0.0.1 1 2\n";
        for (name, args) in [
            ("ringfort", &["-", "--sentinel"][..]),
            ("ringfort", &["--sentinel", "-"]),
            ("/usr/bin/ringfort-sentinel", &["-"]),
        ] {
            let Ok(Invocation::Watch(loaded)) = run_as(name, args, text) else {
                panic!("{name} {args:?}")
            };
            assert_eq!(loaded.config.network.port, 26379);
            assert_eq!(
                loaded.own_lines[0].words,
                ["monitor", "m", "10.0.0.1", "1", "2"].map(str::as_bytes)
            );
        }
        let error = run(&["-"], text).unwrap_err().to_string();
        assert!(error.contains("unless --sentinel is given"), "{error}");
    }

    #[test]
    fn backend_lines_are_accepted_only_by_a_proxy() {
        let args = ["proxy", "-", "--backend", "timeout", "9", "--port", "7"];
        let Ok(Invocation::Forward(loaded)) = run(&args, "backend cluster a:1 b:2\n") else {
            panic!("no proxy")
        };
        let words: Vec<_> = loaded.own_lines.iter().map(|line| line.words.join(&b' ')).collect();
        assert_eq!(
            (words.join(&b", "[..]), loaded.config.network.port),
            (b"cluster a:1 b:2, timeout 9".to_vec(), 7)
        );
        assert!(run(&["-"], "backend cluster a:1\n").is_err());
    }

    proptest! {
        #[test]
        fn random_arguments_never_panic(args: Vec<Vec<u8>>) {
            let _ = parse(&args);
        }

        #[test]
        fn random_option_values_are_preserved(value in any::<Vec<u8>>()) {
            // A final `-` means standard input, not a value.
            prop_assume!(value != b"-");
            let args = [b"--requirepass".to_vec(), value.clone()];
            let options = parse(&args).options;
            let words = quote::split(quote::trim(&options)).unwrap();
            prop_assert_eq!(&words[..], [b"requirepass".to_vec(), value]);
        }
    }
}
