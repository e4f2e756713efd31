//! The command line: `ringfort [file] [--option value …] [-]`.
//!
//! Options are turned into lines of a configuration and read after the file and standard input. An option's
//! values run up to the next `--`; one argument may hold option and values (`"--maxmemory 700mb"`).

use super::load::{ConfigError, Loaded, Loader, Source};
use super::quote;
use std::ffi::{OsStr, OsString};
use std::io::{self, Read};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

/// What the command line asks for.
#[derive(Debug)]
pub enum Invocation {
    Version,
    Help,
    Serve(Box<Loaded>),
    /// The same as a sentinel.
    Watch(Box<Loaded>),
    /// The same as a proxy.
    Forward(Box<Loaded>),
}

/// What `--help` prints.
pub const HELP: &str = "\
Ringfort keeps data in memory and serves it on all cores of a machine, to any client of Redis: alone, with replicas, or
in a cluster. The same program watches nodes as a sentinel, and puts many of them behind one address as a proxy.

Usage: ringfort [/path/to/redis.conf] [--option value ...] [-]
       ringfort /path/to/sentinel.conf --sentinel
       ringfort proxy [/path/to/proxy.conf] [--option value ...]
       ringfort check [--fix | --truncate-to-timestamp SECONDS] FILE
       ringfort --version | --help

Any directive of a configuration file is an option too, and counts more than the file. - reads directives from standard
input.

In any role:
  --port N                          where clients come (default: 6379, a sentinel's 26379)
  --bind ADDRESS ...                the addresses to listen on (default: all)
  --requirepass PASSWORD            what clients have to send with AUTH
  --aclfile FILE                    users, with their passwords and rights
  --protected-mode no               lets other machines in without a password
  --daemonize yes                   runs in the background
  --logfile FILE                    where the log goes (default: standard output)

A node that holds data:
  --dir FOLDER                      where its files are
  --save 'SECONDS CHANGES ...'      when it saves by itself; '' for never
  --maxmemory BYTES                 memory limit, as in 4gb, or 75% of the container or machine
  --maxmemory-policy POLICY         what goes when that is full, as in allkeys-lru (default: noeviction)
  --replicaof HOST PORT             follows that node
  --cluster-enabled yes             is to join a cluster, with redis-cli --cluster create
  --shards N                        how many cores hold data (default: 1 below 4 CPUs, else 3/4 of the CPUs)

A sentinel, in its file, which it writes to:
  sentinel monitor NAME HOST PORT QUORUM

A proxy:
  --backend cluster HOST:PORT ...   stands before a cluster
  --backend server HOST:PORT        stands before single nodes, each with its part of the keys; once for each

Checking a file, without starting anything:
  ringfort check FILE               what is in a snapshot, an append-only file, nodes.conf or a configuration, what is
                                    damaged, and what to do; more with ringfort check --help

Examples:
  ringfort --port 7777 --maxmemory 128mb
  ringfort /etc/redis/redis.conf --loglevel verbose
  echo 'maxmemory 128mb' | ringfort -
  ringfort proxy --port 7000 --backend cluster 10.0.0.1:6379 10.0.0.2:6379
";

/// Reads the command line, the program's name first, and the files it leads to.
pub fn from_args(args: impl IntoIterator<Item = OsString>) -> Result<Invocation, ConfigError> {
    let mut args = args.into_iter();
    let name = args.next().unwrap_or_default();
    from_args_and_input(&name, args, &mut io::stdin().lock())
}

/// Whether the program is to be a sentinel: it is called one, or told so.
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
    match args.first().map(|first| &**first) {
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

    let mut loader = match () {
        () if is_sentinel => Loader::for_sentinel(),
        () if is_proxy => Loader::for_proxy(),
        () => Loader::new(),
    };
    let mut lines = 0;
    if let Some(file) = file {
        lines += loader.read_main_file(&file)?;
    }
    if stdin {
        let mut text = Vec::new();
        input.read_to_end(&mut text).map_err(|error| ConfigError::Unreadable {
            path: PathBuf::from("-"),
            error,
            place: None,
        })?;
        lines += loader.read_source(&text, Source::StandardInput, 1)?;
    }
    // Redis numbers options as if they stood in the file, one line below its end.
    loader.read_source(&options, Source::CommandLine, lines + 2)?;
    let mut loaded = loader.finish()?;
    loaded.all_defaults = all_defaults;
    let loaded = Box::new(loaded);
    Ok(match () {
        () if is_sentinel => Invocation::Watch(loaded),
        () if is_proxy => Invocation::Forward(loaded),
        () => Invocation::Serve(loaded),
    })
}

#[derive(Debug, PartialEq, Eq)]
struct CommandLine {
    file: Option<PathBuf>,
    stdin: bool,
    /// One line per option.
    options: Vec<u8>,
}

fn parse(args: &[Vec<u8>]) -> CommandLine {
    let mut line = CommandLine { file: None, stdin: false, options: Vec::new() };
    let mut first = 0;
    if let Some(name) = args.first().filter(|name| name.first() != Some(&b'-')) {
        line.file = Some(PathBuf::from(OsString::from_vec(name.clone())));
        first = 1;
    }
    // Whether the option before has its value, so that `--` begins another; a value may begin with it too.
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
                // A list of save points that came out empty.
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
    use super::*;
    use crate::config::scratch::Scratch;
    use crate::config::table::find;
    use proptest::prelude::*;

    fn run(args: &[&str], input: &str) -> Result<Invocation, ConfigError> {
        run_as("ringfort", args, input)
    }

    fn run_as(name: &str, args: &[&str], input: &str) -> Result<Invocation, ConfigError> {
        from_args_and_input(name.as_ref(), args.iter().map(OsString::from), &mut input.as_bytes())
    }

    #[track_caller]
    fn serve(args: &[&str], input: &str) -> Loaded {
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
    fn options_count_after_file_and_standard_input() {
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
        assert_eq!(config.sharding.shards, 2);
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
    fn version_and_help_are_told_apart_from_serving() {
        assert!(matches!(run(&["--version"], ""), Ok(Invocation::Version)));
        assert!(matches!(run(&["-h"], ""), Ok(Invocation::Help)));
        assert!(serve(&[], "").all_defaults);
        assert!(!serve(&["--port", "1"], "").all_defaults);
    }

    #[test]
    fn help_names_options_that_there_are() {
        let options = HELP.lines().filter_map(|line| line.strip_prefix("  --"));
        let names: Vec<&str> = options.filter_map(|option| option.split(' ').next()).collect();
        assert!(names.len() > 10);
        for name in names {
            assert!(name == "backend" || find(name.as_bytes()).is_some(), "{name}");
        }
        assert!(HELP.lines().all(|line| line.len() <= 120));
    }

    #[test]
    fn a_sentinel_is_one_by_name_or_by_option() {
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
            assert_eq!(loaded.own_lines[0].words, ["monitor", "m", "10.0.0.1", "1", "2"]);
        }
        let error = run(&["-"], text).unwrap_err().to_string();
        assert!(error.contains("'sentinel' does not work"), "{error}");
    }

    #[test]
    fn a_proxy_is_told_where_its_nodes_are() {
        let args = ["proxy", "-", "--backend", "timeout", "9", "--port", "7"];
        let Ok(Invocation::Forward(loaded)) = run(&args, "backend cluster a:1 b:2\n") else {
            panic!("no proxy")
        };
        let words: Vec<_> = loaded.own_lines.iter().map(|line| line.words.join(" ")).collect();
        assert_eq!(
            (words.join(", "), loaded.config.network.port),
            ("cluster a:1 b:2, timeout 9".to_owned(), 7)
        );
        assert!(run(&["-"], "backend cluster a:1\n").is_err());
    }

    proptest! {
        #[test]
        fn random_arguments_never_panic(args: Vec<Vec<u8>>) {
            let _ = parse(&args);
        }

        #[test]
        fn random_values_reach_the_directive_whole(value in any::<Vec<u8>>()) {
            // That is standard input.
            prop_assume!(value != b"-");
            let args = [b"--requirepass".to_vec(), value.clone()];
            let options = parse(&args).options;
            let words = quote::split(quote::trim(&options)).unwrap();
            prop_assert_eq!(&words[..], [b"requirepass".to_vec(), value]);
        }
    }
}
