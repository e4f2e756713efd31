//! What the included files have defined at startup, so that a rewrite does not copy it into the
//! main file. Such a copy would override every later change of those files, such as a new password.
//!
//! A value that differs from the one in those files now may be one that an operator has just changed
//! there. So it is written only if it also differs from the one at startup.

use std::collections::BTreeMap;

use ringfort_acl::User;
use ringfort_cluster::sentinel;

use super::directive::RewriteLine;
use super::table::find;
use super::{Config, Loader};

type Words = Vec<Vec<u8>>;

#[derive(Debug, Clone, PartialEq)]
pub struct Included {
    /// The value of each included directive after the last `include` line.
    pub(super) directives: BTreeMap<&'static str, Vec<RewriteLine>>,
    pub(super) users: Vec<User>,
    /// `sentinel` or `backend`, if the role has such lines.
    pub(super) keyword: Option<&'static str>,
    /// The words after the keyword of each such line.
    pub(super) own_lines: Vec<Words>,
}

impl Config {
    /// Returns a copy of this configuration, in which a value also counts as included if those files
    /// have it now. `own_lines` are a sentinel's current lines. Does blocking I/O.
    pub(super) fn with_current_includes(&self, own_lines: &[Words]) -> Config {
        let mut config = self.clone();
        let (Some(file), Some(included)) = (&self.file, &mut config.included) else {
            return config;
        };
        let Some(current) = Loader::read_included(file, included.keyword) else { return config };
        let included = std::sync::Arc::make_mut(included);
        let default = Config::default();
        for (name, lines) in current.directives {
            if find(name.as_bytes()).is_some_and(|found| found.lines(self, &default) == lines) {
                included.directives.insert(name, lines);
            }
        }
        let is_in_use = |user: &User| self.users.iter().any(|own| own == user);
        included.users.extend(current.users.into_iter().filter(is_in_use));
        let current_lines = current.own_lines.into_iter();
        included.own_lines.extend(current_lines.filter(|line| own_lines.contains(line)));
        config
    }
}

impl Included {
    /// Returns the last included `sentinel` line that sets the same thing as `words`.
    pub(super) fn sentinel_line_like(&self, words: &[Vec<u8>]) -> Option<&[Vec<u8>]> {
        let subject = sentinel::subject(words);
        let found = self.own_lines.iter().rfind(|line| sentinel::subject(line) == subject);
        found.map(Vec::as_slice)
    }

    /// Returns a sentinel's `lines`, and one for each included option that has its default now.
    pub(super) fn with_unset_options(&self, lines: &[Words]) -> Vec<Words> {
        let mut lines = lines.to_vec();
        for included in &self.own_lines {
            let subject = sentinel::subject(included);
            let name = sentinel::monitored_name(included);
            let is_monitored = lines.iter().any(|line| sentinel::monitored_name(line) == name);
            let is_set = lines.iter().any(|line| sentinel::subject(line) == subject);
            if is_monitored && !is_set {
                lines.extend(sentinel::unset_line(&subject));
            }
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::scratch::Scratch;
    use crate::table::directives;
    use crate::{LoadedConfig, Loader, SetContext, rewrite_sentinel};

    /// A main file, in which `INCLUDE` stands for the line that includes a second one.
    struct Files(Scratch);

    impl Files {
        fn new(main: &str, included: &str) -> Files {
            let scratch = Scratch::new();
            let include = format!("include {}", scratch.file("included.conf", included).display());
            scratch.file("main.conf", &main.replace("INCLUDE", &include));
            Files(scratch)
        }

        fn load_with(&self, mut loader: Loader) -> LoadedConfig {
            loader.read_main_file(&self.0.path().join("main.conf")).unwrap();
            loader.finish().unwrap()
        }

        fn load(&self) -> Config {
            self.load_with(Loader::new()).config
        }

        fn edit(&self, included: &str) {
            self.0.file("included.conf", included);
        }

        fn main(&self) -> String {
            fs::read_to_string(self.0.path().join("main.conf")).unwrap()
        }
    }

    fn value(config: &Config, name: &str) -> String {
        String::from_utf8(config.get(&[name]).pop().unwrap().1).unwrap()
    }

    fn user(config: &Config, name: &str) -> Option<User> {
        config.users.iter().find(|user| user.name() == name.as_bytes()).cloned()
    }

    /// Regression: a rewrite must not keep a revoked password or user alive, even if the included
    /// file has changed just before it.
    #[test]
    fn changes_to_an_included_file_apply_after_a_rewrite() {
        let files =
            Files::new("INCLUDE\n", "user ann on >old\nuser bob on >b\nmasterauth old\nsave 9 9\n");
        let running = files.load();
        files.edit("user ann on >new\nmasterauth new\nsave 7 7\n");
        let expected = files.load();
        running.rewrite().unwrap();
        let restarted = files.load();
        assert_eq!(user(&restarted, "ann"), user(&expected, "ann"));
        assert_eq!(user(&restarted, "bob"), None);
        assert_eq!(value(&restarted, "masterauth"), "new");
        assert_eq!(value(&restarted, "save"), "7 7");
    }

    #[test]
    fn no_included_directive_is_copied_and_each_can_be_overridden() {
        let default = Config::default();
        let mut text = Vec::new();
        for directive in directives() {
            let lines = directive.lines(&default, &default);
            let unset = format!("{} \"{}\"", directive.name, directive.default).into_bytes();
            text.extend(lines.is_empty().then_some(unset));
            text.extend(lines.into_iter().map(|line| line.text));
        }
        let files = Files::new("INCLUDE\n", str::from_utf8(&text.join(&b'\n')).unwrap());
        let config = files.load();
        assert_eq!(config.included.as_ref().unwrap().directives.len(), directives().count());
        for directive in directives() {
            assert_eq!(directive.show(&config), directive.show(&default), "{directive:?}");
        }
        let before = files.main();
        config.rewrite().unwrap();
        assert_eq!(files.main(), before);
    }

    /// Regression: a promoted node must not become a replica again because of an included line.
    #[test]
    fn a_changed_value_overrides_the_included_one_until_it_is_changed_back() {
        let files = Files::new("hz 20\nINCLUDE\n", "replicaof a 1\nhz 30\nsave 9 9\nbind ::1\n");
        let original = files.load();
        let mut config = original.clone();
        config.replication.replicaof.0 = None;
        config.network.bind = Config::default().network.bind;
        config.set(&[("hz", "10"), ("save", "1 1")], SetContext::default()).unwrap();
        config.rewrite().unwrap();
        let restarted = files.load();
        assert_eq!(
            ["replicaof", "hz", "save"].map(|name| value(&restarted, name)),
            ["", "10", "1 1"]
        );
        assert_eq!(restarted.network.bind, config.network.bind);
        original.rewrite().unwrap();
        files.edit("");
        assert_eq!(["replicaof", "hz"].map(|name| value(&files.load(), name)), ["", "20"]);
    }

    /// Regression: a password that is rotated both in the file and at run time must not be copied.
    #[test]
    fn a_value_that_the_included_file_has_got_too_is_not_copied() {
        let files = Files::new("INCLUDE\n", "masterauth old\nuser ann on >old\n");
        let mut config = files.load();
        files.edit("masterauth new\nuser ann on >new\nuser bob on >b\nhz 20\n");
        config.set(&[("masterauth", "new"), ("hz", "20")], SetContext::default()).unwrap();
        config.users = files.load().users;
        config.rewrite().unwrap();
        assert!(["masterauth", "user", "hz"].iter().all(|name| !files.main().contains(name)));
    }

    #[test]
    fn a_rewrite_does_not_wait_for_an_included_pipe() {
        let files = Files::new("INCLUDE\n", "masterauth secret\n");
        let config = files.load();
        let path = files.0.path().join("included.conf");
        fs::remove_file(&path).unwrap();
        rustix::fs::mkfifoat(rustix::fs::CWD, &path, rustix::fs::Mode::RUSR).unwrap();
        config.rewrite().unwrap();
        assert!(!files.main().contains("masterauth"));
    }

    #[test]
    fn an_overridden_password_is_reported() {
        let files = Files::new("INCLUDE\nrequirepass old\nhz 5\n", "requirepass new\nhz 6\n");
        let loaded = files.load_with(Loader::new());
        let [warning] = &loaded.overrides[..] else { panic!("{:?}", loaded.overrides) };
        assert!(warning.starts_with("'requirepass' is defined twice"), "{warning}");
    }

    #[test]
    fn a_sentinel_keeps_a_default_that_replaces_an_included_option() {
        let included = "sentinel monitor m 10.0.0.1 1 2\nsentinel auth-pass m old\n\
                        sentinel parallel-syncs m 1\n";
        let files = Files::new("INCLUDE\n", included);
        let config = files.load_with(Loader::for_sentinel()).config;
        let lines = ["monitor m 10.0.0.1 1 2".split(' ').map(Vec::from).collect()];
        rewrite_sentinel(&config, &sentinel::NAMES, &lines, None).unwrap();
        assert!(files.main().ends_with("REWRITE\nsentinel auth-pass m \"\"\n"), "{}", files.main());
    }

    /// Regression: the state of a primary that is no longer included must not stop the next start.
    #[test]
    fn a_sentinel_drops_the_state_of_a_primary_that_is_no_longer_included() {
        let main = "INCLUDE\nsentinel config-epoch m 0\nsentinel known-replica m 10.0.0.2 1\n\
                    sentinel auth-pass mistyped x\n";
        let loaded = Files::new(main, "").load_with(Loader::for_sentinel());
        let lines: Vec<_> = loaded.own_lines.iter().map(|line| line.words.join(&b' ')).collect();
        assert_eq!(lines, [b"auth-pass mistyped x"]);
    }

    #[test]
    fn a_handwritten_override_stays() {
        let files = Files::new("INCLUDE\nhz 30\n", "hz 30\n");
        files.load().rewrite().unwrap();
        files.edit("hz 40\n");
        assert_eq!(value(&files.load(), "hz"), "30");
    }

    #[test]
    fn a_deleted_user_stays_locked_out_and_both_definitions_are_named() {
        let files = Files::new("INCLUDE\n", "\nuser ann on >secret +@all\n");
        let mut config = files.load();
        config.users.remove(b"ann");
        config.rewrite().unwrap();
        let loaded = files.load_with(Loader::new());
        let line = String::from_utf8(user(&loaded.config, "ann").unwrap().line()).unwrap();
        assert!(
            line.starts_with("user ann off") && line.ends_with("-@all") && !line.contains('#'),
            "{line}"
        );
        let [warning] = &loaded.overrides[..] else { panic!("{:?}", loaded.overrides) };
        assert!(warning.contains("'ann' is defined twice: at line 2 in the file"), "{warning}");
        assert!(warning.contains("included.conf") && warning.contains("main.conf"), "{warning}");
    }

    #[test]
    fn a_rewrite_removes_the_copies_that_an_earlier_release_has_made() {
        let lines = "user ann on >secret\nmasterauth secret\n";
        let files = Files::new(&format!("INCLUDE\n# Generated by CONFIG REWRITE\n{lines}"), lines);
        files.load().rewrite().unwrap();
        assert!(!files.main().contains("user") && !files.main().contains("masterauth"));
    }

    /// Regression: an included `sentinel monitor` line must not stop the next start, nor undo a
    /// failover.
    #[test]
    fn a_sentinel_stores_only_what_differs_from_its_included_files() {
        let files =
            Files::new("INCLUDE\n", "sentinel monitor m 10.0.0.1 1 2\nsentinel auth-pass m old\n");
        let store = |monitor: &str| -> Vec<String> {
            let words = |line: &str| line.split(' ').map(Vec::from).collect();
            let config = files.load_with(Loader::for_sentinel()).config;
            let lines = [words(monitor), words("auth-pass m old")];
            rewrite_sentinel(&config, &sentinel::NAMES, &lines, None).unwrap();
            let lines = files.load_with(Loader::for_sentinel()).own_lines;
            lines.iter().map(|line| String::from_utf8(line.words.join(&b' ')).unwrap()).collect()
        };
        assert_eq!(store("monitor m 10.0.0.1 1 2"), ["monitor m 10.0.0.1 1 2", "auth-pass m old"]);
        assert!(!files.main().contains("sentinel"));
        assert_eq!(store("monitor m 10.0.0.2 1 2"), ["auth-pass m old", "monitor m 10.0.0.2 1 2"]);
    }
}
