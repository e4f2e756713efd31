//! Interprets the first word of the command line, which is a subcommand or a configuration file.
//!
//! `help`, `version` and `sentinel` are spellings of options. An existing file of such a name is
//! still a configuration file.

use std::ffi::{OsStr, OsString};
use std::fmt;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

const SUBCOMMANDS: [&str; 11] = [
    "backup", "check", "cluster", "help", "import", "pod", "proxy", "restore", "sentinel",
    "status", "version",
];

/// A first word that is neither a subcommand nor a file, and does not look like a file's name.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub struct UnknownSubcommand(String);

impl fmt::Display for UnknownSubcommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = &self.0;
        writeln!(
            f,
            "ringfort: '{word}' is neither a subcommand nor an existing configuration file."
        )?;
        match intended_subcommand(word) {
            Some(name) => write!(f, "Did you mean 'ringfort {name}'?"),
            None => write!(
                f,
                "The subcommands are: {}.\nWithout one, ringfort starts a server. See 'ringfort help'.",
                SUBCOMMANDS.join(", ")
            ),
        }
    }
}

/// Returns the command line `args`, which includes the program name, with `help`, `version` or
/// `sentinel` replaced by its option.
pub fn expand_subcommand(
    args: impl IntoIterator<Item = OsString>,
) -> Result<Vec<OsString>, UnknownSubcommand> {
    let is_file = |word: &OsStr| Path::new(word).metadata().is_ok_and(|file| !file.is_dir());
    expand(args.into_iter().collect(), is_file)
}

fn expand(
    mut args: Vec<OsString>,
    is_file: impl Fn(&OsStr) -> bool,
) -> Result<Vec<OsString>, UnknownSubcommand> {
    let [program, word, ..] = args.as_slice() else { return Ok(args) };
    if has_fixed_role(program) || !is_plain_word(word) || is_file(word) {
        return Ok(args);
    }
    let name = subcommand(word)?;
    let asks_for_help = args.get(2).is_some_and(|next| next == "help" && !is_file(next));
    if asks_for_help && matches!(name, "check" | "proxy" | "sentinel") {
        args.swap(1, 2);
        return expand(args, is_file);
    }
    match name {
        "help" => {
            args.remove(1);
            let topic = args.get(1).filter(|topic| is_plain_word(topic));
            let topic = topic.map(|topic| subcommand(topic)).transpose()?;
            // The general help covers these.
            if matches!(topic, None | Some("help" | "proxy" | "sentinel" | "version")) {
                args.truncate(1);
            }
            args.push("--help".into());
        }
        "version" => args[1] = "--version".into(),
        "sentinel" => {
            args.remove(1);
            args.push("--sentinel".into());
        }
        _ => {}
    }
    Ok(args)
}

/// Whether the program runs under a name such as `redis-check-rdb`, which takes no subcommand.
fn has_fixed_role(program: &OsStr) -> bool {
    let roles = ["-sentinel", "-check-rdb", "-check-aof"];
    roles.iter().any(|role| program.as_bytes().ends_with(role.as_bytes()))
}

/// Whether `word` has no sign of an option, a path or a pattern.
fn is_plain_word(word: &OsStr) -> bool {
    let bytes = word.as_bytes();
    let starts_with_letter = bytes.first().is_some_and(u8::is_ascii_alphabetic);
    starts_with_letter && bytes.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'-')
}

fn subcommand(word: &OsStr) -> Result<&'static str, UnknownSubcommand> {
    let known = SUBCOMMANDS.into_iter().find(|name| word == *name);
    known.ok_or_else(|| UnknownSubcommand(word.to_string_lossy().into_owned()))
}

fn intended_subcommand(word: &str) -> Option<&'static str> {
    let word = word.to_ascii_lowercase();
    let edits_max = word.len().div_ceil(4);
    let ranked = SUBCOMMANDS.map(|name| (strsim::osa_distance(name, &word), name));
    let (edits, name) = ranked.into_iter().min()?;
    (edits <= edits_max).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Expands `line` in a directory that contains `files`.
    fn expanded(line: &str, files: &[&str]) -> String {
        let args = line.split(' ').map(OsString::from).collect();
        match expand(args, |word| files.iter().any(|file| word == *file)) {
            Ok(args) => args.join(OsStr::new(" ")).into_string().unwrap(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn words_become_their_options() {
        for (line, expected) in [
            ("ringfort help", "ringfort --help"),
            ("ringfort help sentinel", "ringfort --help"),
            ("ringfort help --port 1", "ringfort --help"),
            ("ringfort help cluster create", "ringfort cluster create --help"),
            ("ringfort proxy help", "ringfort --help"),
            ("ringfort check help", "ringfort check --help"),
            ("ringfort version", "ringfort --version"),
            ("ringfort sentinel a.conf --port 1", "ringfort a.conf --port 1 --sentinel"),
        ] {
            assert_eq!(expanded(line, &[]), expected);
        }
    }

    #[test]
    fn other_command_lines_are_unchanged() {
        for line in [
            "ringfort",
            "ringfort -",
            "ringfort --port 1",
            "ringfort missing.conf",
            "ringfort ./help",
            "ringfort cluster check",
            "ringfort-sentinel sentinel",
            "/usr/bin/redis-check-rdb dump",
        ] {
            assert_eq!(expanded(line, &[]), line);
        }
    }

    #[test]
    fn an_existing_file_is_a_configuration_file() {
        for word in ["help", "sentinel", "version", "clutser"] {
            let line = format!("ringfort {word} --port 1");
            assert_eq!(expanded(&line, &[word]), line);
        }
    }

    #[test]
    fn a_mistyped_subcommand_gets_a_suggestion() {
        for (words, name) in [
            ("clutser create", "cluster"),
            ("sentinal a.conf", "sentinel"),
            ("chek", "check"),
            ("HELP", "help"),
            ("help bakcup", "backup"),
        ] {
            let message = expanded(&format!("ringfort {words}"), &[]);
            assert!(message.ends_with(&format!("Did you mean 'ringfort {name}'?")), "{message}");
        }
        assert!(expanded("ringfort start", &[]).contains("The subcommands are: backup, check,"));
    }
}
