use proptest::prelude::*;
use ringfort_acl::Users;

use super::*;
use crate::scratch::Scratch;
use crate::table::directives;
use crate::{EvictionPolicy, LogLevel};

fn load(text: &str) -> Result<LoadedConfig, ConfigError> {
    let mut loader = Loader::new();
    loader.read_source(text.as_bytes(), ConfigSource::StandardInput, 1)?;
    loader.finish()
}

fn load_file(path: &Path) -> Result<LoadedConfig, ConfigError> {
    let mut loader = Loader::new();
    loader.read_main_file(path)?;
    loader.finish()
}

/// Asserts that loading the configuration `text` fails with a message that is the FATAL CONFIG
/// FILE ERROR heading followed by `expected`.
#[track_caller]
fn check_error(text: &str, expected: &str) {
    let error = load(text).expect_err("loading must fail").to_string();
    let heading = format!("\n*** FATAL CONFIG FILE ERROR (Ringfort {RINGFORT_VERSION}) ***\n");
    assert_eq!(error.strip_prefix(&heading), Some(expected));
}

/// Regression: the main file, an included file, the ACL file and standard input may each start
/// with a byte order mark.
#[test]
fn byte_order_mark_is_skipped_in_every_source() {
    let scratch = Scratch::new();
    scratch.file("users.acl", "\u{feff}user ann on >secret\r\n");
    scratch.file("more.conf", "\u{feff}# Users.\r\naclfile @DIR@/users.acl\r\n");
    let main = scratch.file("main.conf", "\u{feff}port 7\r\ninclude @DIR@/more.conf\r\n");
    let config = load_file(&main).unwrap().config;
    assert_eq!(config.network.port, 7);
    assert!(config.users.authenticate(b"ann", b"secret").is_some());
    assert_eq!(load("\u{feff}port 8").unwrap().config.network.port, 8);
}

/// Regression: a file with CR line endings is rejected instead of being read as one comment.
#[test]
fn cr_line_endings_are_rejected() {
    let text = "# Ours.\ruser default on >secret\r";
    let scratch = Scratch::new();
    let acl_file = format!("aclfile {}", scratch.file("users.acl", text).display());
    for text in [text, acl_file.as_str()] {
        let error = load(text).unwrap_err().to_string();
        assert!(error.contains("CR alone") && !error.contains("secret"), "{error}");
    }
    assert!(load("# Only a comment.\r\n").is_ok());
}

#[test]
fn utf_16_is_rejected_by_name() {
    for text in [b"\xff\xfe#\0\n\0", b"\xfe\xff\0#\0\n"] {
        let read = Loader::new().read_source(text, ConfigSource::StandardInput, 1);
        assert!(read.unwrap_err().to_string().contains("UTF-16"));
    }
}

#[test]
fn errors_show_line_number_and_text() {
    check_error(
        "port 7912\n  foo bar \n",
        "Reading the configuration file, at line 2\n>>> 'foo bar'\n\
             Bad directive or wrong number of arguments\n(on standard input)\n",
    );
    check_error(
        "\n# comment\nmaxmemory 10zz",
        "Reading the configuration file, at line 3\n>>> 'maxmemory 10zz'\n\
             argument must be a memory value\n(on standard input)\n",
    );
    check_error(
        "port 1 2",
        "Reading the configuration file, at line 1\n>>> 'port 1 2'\n\
             wrong number of arguments\n(on standard input)\n",
    );
    check_error(
        "cluster-announce-human-nodename \"a b\"",
        "Reading the configuration file, at line 1\n>>> 'cluster-announce-human-nodename \"a b\"'\n\
             Announced human node name contained invalid character\n(on standard input)\n",
    );
    check_error(
        "logfile \"abc",
        "Reading the configuration file, at line 1\n>>> 'logfile \"abc'\n\
             Unbalanced quotes in configuration line\n(on standard input)\n",
    );
}

#[test]
fn misspelled_directive_gets_a_suggestion() {
    for (line, suggestion) in [
        ("requirepas secret", Some("requirepass")),
        ("prot 1", Some("port")),
        ("Max_Memory_Policy noeviction", Some("maxmemory-policy")),
        ("slave-readonly no", Some("slave-read-only")),
        ("inlcude a.conf", Some("include")),
        ("include a.conf b.conf", None),
        ("encrypt-at-rest yes", None),
    ] {
        let error = load(line).expect_err(line).to_string();
        let found = error.split_once("Did you mean '").and_then(|it| it.1.split_once("'?\n"));
        assert_eq!(found.map(|(word, _)| word), suggestion, "{error}");
    }
}

/// Each fixture has the lines of one product's stock files, and the values that `CONFIG GET *`
/// returns, over all supported releases.
#[test]
fn stock_files_and_all_listed_directives_of_redis_and_valkey_load() {
    let redis = load(include_str!("../fixtures/redis.conf")).unwrap();
    assert_eq!(redis.unused.iter().filter(|name| **name == "array-slice-size").count(), 1);
    let valkey = load(include_str!("../fixtures/valkey.conf")).unwrap();
    assert!(valkey.unused.contains(&"events-per-io-thread"));
}

#[test]
fn newer_values_are_accepted_unless_ignoring_them_is_unsafe() {
    let value = |line: &str| {
        let name = line.split(' ').next().unwrap();
        String::from_utf8(load(line).unwrap().config.get(&[name]).remove(0).1).unwrap()
    };
    assert_eq!(value("repl-diskless-load flushdb"), "on-empty-db");
    assert_eq!(value("rdbcompression LZ4"), "yes");
    assert_eq!(value("cluster-slot-stats-enabled \"net cpu\""), "cpu net");
    assert_eq!(value("cluster-slot-stats-enabled cpu net mem"), "yes");
    assert_eq!(value("notify-keyspace-events Sh"), "hS");
    assert!(load("search.x 1").is_err());
}

#[test]
fn repeated_directives_combine_as_in_redis() {
    let config = load(
        "SAVE 900 1\nsave \"300 10\"\nclient-output-buffer-limit replica 1mb 1mb 1\n\
             client-output-buffer-limit \"pubsub 2mb 2mb 2\"\nport 1\nport 2\n\
             bind 127.0.0.1 -::1\nnotify-keyspace-events 'KEA'\nrequirepass \"a\\x20b\"\n",
    )
    .unwrap()
    .config;
    let value = |name: &str| config.get(&[name]).remove(0).1;
    assert_eq!(value("save"), b"900 1 300 10");
    assert_eq!(
        value("client-output-buffer-limit"),
        b"normal 0 0 0 slave 1048576 1048576 1 pubsub 2097152 2097152 2"
    );
    assert_eq!(value("bind"), b"127.0.0.1 -::1");
    assert_eq!(value("notify-keyspace-events"), b"AKE");
    assert_eq!(config.access.requirepass.as_option(), Some(&b"a b"[..]));
    assert_eq!(config.network.port, 2);
}

#[test]
fn sentinel_lines_and_arguments_of_built_in_modules_abort_startup() {
    for text in ["sentinel myid x", "loadmodule redisbloom.so ERROR_RATE 0.1"] {
        let error = load(text).expect_err(text).to_string();
        assert!(error.contains("Cannot start"), "{text}: {error}");
    }
}

#[test]
fn loadmodule_of_a_built_in_module_gets_a_notice() {
    let loaded = load("loadmodule /opt/librejson.so\nloadmodule ./redisbloom.so").unwrap();
    let warning = loaded.unused_warning().unwrap();
    assert!(warning.ends_with("(JSON is built in), loadmodule (filters are built in)"));
}

/// A `user default` line, which Redis adds to every file it rewrites, is accepted with or
/// without `requirepass`, and its password wins. `HASH` is the SHA-256 of "foo".
#[test]
fn default_user_line_may_repeat_requirepass() {
    const HASH: &str = "#2c26b46b68ffc68ff99b453c1d30413413422d706483bfa0f98a5e886266e7ae";
    #[track_caller]
    fn check(lines: &[&str], password: Option<&str>) {
        let config = load(&lines.join("\n").replace("HASH", HASH)).unwrap().config;
        assert_eq!(config.users, Users::new(password.map(str::as_bytes)));
    }
    check(&["user default on nopass ~* +@all"], None);
    check(&["user default on nopass sanitize-payload ~* &* +@all"], None);
    check(&["user default on nopass sanitize-payload resetchannels &* ~* +@all"], None);
    check(&["requirepass foo", "user default on HASH ~* &* +@all"], Some("foo"));
    check(&["user default on sanitize-payload HASH ~* &* +@all", "requirepass foo"], Some("foo"));
    check(&["user default on >foo allkeys allchannels allcommands"], Some("foo"));
    check(&["user default on HASH ~* &* +@all"], Some("foo"));
    check(&["requirepass bar", "user default on HASH ~* &* +@all"], Some("foo"));
}

#[test]
fn invalid_users_and_renames_abort_startup() {
    for (lines, reason) in [
        ("user default on nopass ~* &* +@all\nrequirepass foo", "allows login without a password"),
        ("user ann\nuser ann on", "Duplicate user"),
        ("user ann >secret +nosuch", "Error in user declaration '+nosuch': Unknown command"),
        ("user ann #2c26", "exactly 64 characters"),
        ("user ann (+get", "Unmatched parenthesis"),
        ("user 'a b'", "Spaces not allowed"),
        ("user ann\naclfile users.acl", "move this line"),
        ("aclfile /nosuch/users.acl", "'/nosuch/users.acl': No such file"),
        ("rename-command nosuch x", "No such command"),
        ("rename-command get ''\nrename-command get x", "No such command"),
        ("rename-command get SET", "already exists"),
    ] {
        let error = load(lines).expect_err(lines).to_string();
        assert!(error.contains(reason) && !error.contains("secret"), "{lines}: {error}");
    }
}

#[test]
fn disabled_features_do_not_abort_startup() {
    assert!(load("aclfile ''\ntls-port 0\ncluster-enabled no\nreplicaof no one").is_ok());
}

#[test]
fn replicaof_is_rejected_in_cluster_mode() {
    check_error(
        "replicaof 127.0.0.1 7000\ncluster-enabled yes\n",
        "Reading the configuration file, at line 1\n>>> 'replicaof 127.0.0.1 7000'\n\
             replicaof directive not allowed in cluster mode\n(on standard input)\n",
    );
    assert!(load("cluster-enabled yes\nreplicaof no one").is_ok());
}

#[test]
fn directives_without_effect_are_named_once() {
    let loaded = load("io-threads 4\nactiverehashing no\nio-threads 2\nport 7").unwrap();
    assert_eq!(loaded.unused, ["io-threads", "activerehashing"]);
    assert!(loaded.unused_warning().unwrap().ends_with(": io-threads, activerehashing"));
    assert!(load("port 7").unwrap().unused_warning().is_none());
}

#[test]
fn includes_are_expanded_in_place() {
    let scratch = Scratch::new();
    scratch.file("b.conf", "port 2\ntimeout 2\n");
    let main = scratch.file("a.conf", "port 1\ninclude @DIR@/b.conf\ntimeout 3\n");
    let config = load_file(&main).unwrap().config;
    assert_eq!((config.network.port, config.clients.timeout_seconds), (2, 3));
    assert_eq!(config.file, Some(main));
}

#[test]
fn include_globs_may_be_empty_and_apply_in_order() {
    let scratch = Scratch::new();
    scratch.file("2.inc", "port 2");
    scratch.file("1.inc", "port 1");
    let main = scratch.file("a.conf", "dir @DIR@\ninclude *.inc\ninclude none/*.conf\n");
    assert_eq!(load_file(&main).unwrap().config.network.port, 2);
}

#[test]
fn errors_in_included_files_name_that_file() {
    let scratch = Scratch::new();
    scratch.file("b.conf", "\nnonsense\n");
    let main = scratch.file("a.conf", "include @DIR@/b.conf\n");
    let error = load_file(&main).unwrap_err().to_string();
    assert!(error.contains("at line 2\n>>> 'nonsense'\n"), "{error}");
    assert!(error.ends_with("/b.conf)\n"), "{error}");
}

#[test]
fn include_cycle_is_an_error() {
    let scratch = Scratch::new();
    let main = scratch.file("a.conf", "include @DIR@/a.conf\n");
    assert!(load_file(&main).unwrap_err().to_string().contains("nested too deeply"));
}

#[test]
fn missing_files_are_errors() {
    let scratch = Scratch::new();
    let main = scratch.file("a.conf", "include @DIR@/none.conf\n");
    let error = load_file(&main).unwrap_err().to_string();
    assert!(error.contains("can't open config file"), "{error}");
    assert!(error.contains("No such file or directory\n"), "{error}");
    assert!(load_file(&scratch.path().join("none.conf")).is_err());
}

#[test]
fn relative_paths_resolve_against_the_previous_dir() {
    let scratch = Scratch::new();
    std::fs::create_dir(scratch.path().join("sub")).unwrap();
    let main = scratch.file("a.conf", "dir @DIR@\ndir sub\nlogfile x.log\n");
    let config = load_file(&main).unwrap().config;
    assert_eq!(config.persistence.dir.as_path(), scratch.path().join("sub"));
    assert!(scratch.path().join("sub/x.log").exists());
    let main = scratch.file("a.conf", "logfile @DIR@/none/x.log\n");
    let error = load_file(&main).unwrap_err().to_string();
    assert!(error.contains("Can't open the log file: No such file"), "{error}");
    let main = scratch.file("a.conf", "dir @DIR@/a.conf\n");
    assert!(load_file(&main).unwrap_err().to_string().contains("Not a directory"));
}

/// Builds a file like those that distributions ship, with long comments and every directive.
fn large_sample() -> String {
    let mut text = String::from("# A sample.\n\n");
    let other = [
        ("dir", "/tmp"),
        ("logfile", "\"\""),
        ("pidfile", "/tmp/none/ringfort.pid"),
        ("maxmemory-policy", "allkeys-lru"),
        ("loglevel", "verbose"),
        ("workers", "2"),
    ];
    for directive in directives() {
        for line in 0..12 {
            text.push_str(&format!("# {line}: {} is explained here.\n", directive.name));
        }
        let value = other.iter().find(|(name, _)| *name == directive.name);
        let value = value.map_or(directive.default, |(_, value)| value);
        let quoted = if value.is_empty() { "\"\"" } else { value };
        let quoted = if value.contains('{') { format!("\"{value}\"") } else { quoted.into() };
        text.push_str(&format!("{} {quoted}\n\n", directive.name));
    }
    text
}

#[test]
fn a_file_with_every_directive_is_read() {
    let text = large_sample();
    assert!(text.len() > 100_000);
    let config = load(&text).unwrap().config;
    assert_eq!(config.memory.maxmemory_policy, EvictionPolicy::AllkeysLru);
    assert_eq!(config.process.loglevel, LogLevel::Verbose);
    assert_eq!(config.threading.workers, 2);
}

/// Debian's stock `/etc/redis/redis.conf` loads, unless this user may not read it. Requires the
/// redis-server package, which `make test` installs.
#[test]
fn the_stock_file_of_debian_is_accepted() {
    let path = Path::new("/etc/redis/redis.conf");
    let missing = "is Debian's redis-server installed (`make tools`)?";
    let directory = std::fs::metadata("/etc/redis").expect(missing);
    match load_file(path) {
        Ok(loaded) => {
            let config = loaded.config;
            assert!(config.process.daemonize && config.access.protected_mode);
            assert_eq!(config.network.port, 6379);
            assert_eq!(config.process.pidfile.as_bytes(), b"/run/redis/redis-server.pid");
            assert!(loaded.unused.contains(&"aof-rewrite-incremental-fsync"));
            assert!(!loaded.unused.contains(&"appendfsync"));
        }
        // On Debian only root and redis can read the file. Other users must get a permission
        // error.
        Err(error) => {
            assert!(directory.is_dir());
            assert!(error.to_string().contains("Permission denied"), "{error}");
        }
    }
}

proptest! {
    #[test]
    fn random_bytes_never_panic(text: Vec<u8>) {
        let mut loader = Loader::new();
        let _ = loader.read_source(&text, ConfigSource::StandardInput, 1);
    }

    #[test]
    fn random_values_for_every_directive_never_panic(
        values in proptest::collection::vec("[ -~]{0,12}", 0..4),
        words in proptest::collection::vec(
            proptest::sample::select(vec![
                "0", "-1", "yes", "no", "1gb", "99999999999999999999", "100%", "x", "\"\"",
                "normal", "1 2", "''", "0777", "1e300", "{title}", "KEA",
            ]),
            0..5,
        ),
    ) {
        for directive in directives() {
            // Skip `dir`, because parsing it accesses the file system.
            if directive.name == "dir" {
                continue;
            }
            for value in [values.join(" "), words.join(" ")] {
                let mut loader = Loader::new();
                let line = format!("{} {value}", directive.name);
                if loader.read_source(line.as_bytes(), ConfigSource::StandardInput, 1).is_ok() {
                    let _ = directive.show(&loader.config);
                }
            }
        }
    }

    /// Every accepted value parses to the same value after CONFIG REWRITE.
    #[test]
    fn random_accepted_values_round_trip_through_rewrite(
        name in proptest::sample::select(
            directives().map(|directive| directive.name).collect::<Vec<_>>(),
        ),
        words in proptest::collection::vec(
            prop_oneof![
                proptest::sample::select(vec![
                    "yes", "no", "1", "0", "20%", "3gb", "700", "normal", "save", "now", "local",
                    "everysec", "K", "AKEn", "auto", "",
                ]).prop_map(|word: &str| word.as_bytes().to_vec()),
                any::<Vec<u8>>(),
            ],
            1..5,
        ),
    ) {
        if name == "dir" || name == "logfile" {
            return Ok(());
        }
        let mut line = name.as_bytes().to_vec();
        for word in &words {
            line.push(b' ');
            quote::quote_into(&mut line, word);
        }
        let mut loader = Loader::new();
        if loader.read_source(&line, ConfigSource::StandardInput, 1).is_ok() {
            let directive = find(name.as_bytes()).unwrap();
            let mut again = Loader::new();
            for line in directive.lines(&loader.config, &Config::default()) {
                again.read_source(&line.text, ConfigSource::StandardInput, 1).unwrap();
            }
            prop_assert_eq!(directive.show(&again.config), directive.show(&loader.config));
        }
    }
}
