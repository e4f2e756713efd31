//! Parses configuration text into a [`Config`], or an error with the file, line number and line.
//!
//! Sources are read in this order: the file (with includes expanded in place), standard input, the
//! command line. The last value of a directive wins. Relative paths are resolved against the value
//! of `dir` at that point.

mod error;
mod keywords;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::OpenOptions;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ringfort_cluster::sentinel;
use ringfort_commands::modules::Module;
use ringfort_resp::text::utf8::{check_line_endings, without_byte_order_mark};
use ringfort_server::RINGFORT_VERSION;
use rustix::fs::{Access, access};
use rustix::io::Errno;

pub use self::error::{ConfigError, ConfigLine, ConfigSource};
pub use self::keywords::is_first_word;
use self::keywords::{GUARDS, RETIRED, intended_word};
use super::directive::{INERT, MULTI, SENSITIVE};
use super::get_set::is_pattern;
use super::included::Included;
use super::table::{directives, find};
use super::users::{UserLine, defined_twice, repeated_users};
use super::{Config, Directive, quote};

/// The maximum nesting depth of `include`. It also stops include cycles.
const INCLUDE_DEPTH_MAX: usize = 16;
/// The maximum size of a configuration file.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// A fully loaded configuration.
#[derive(Debug)]
pub struct LoadedConfig {
    pub config: Config,
    /// The directives that were set but have no effect, without duplicates.
    pub unused: Vec<&'static str>,
    /// The files of the `loadmodule` lines whose modules Ringfort lacks.
    pub missing_modules: Vec<String>,
    /// A warning for each user that is defined twice, and for each included password that another
    /// line overrides.
    pub overrides: Vec<String>,
    /// Whether the command line had neither a file nor an option.
    pub all_defaults: bool,
    /// The configuration lines specific to a sentinel (`sentinel …`) or a proxy (`backend …`),
    /// without their first word.
    pub own_lines: Vec<OwnLine>,
}

#[derive(Debug)]
pub struct OwnLine {
    pub place: ConfigLine,
    pub words: Vec<Vec<u8>>,
    pub is_included: bool,
}

impl LoadedConfig {
    /// Returns the startup warning that lists the directives without effect, if any were set.
    pub fn unused_warning(&self) -> Option<String> {
        let names = self.unused.join(", ");
        (!names.is_empty()).then(|| {
            format!(
                "Directives accepted but without effect in Ringfort {RINGFORT_VERSION}: {names}"
            )
        })
    }
}

/// Builds a configuration by reading its sources in order.
#[derive(Default)]
pub struct Loader {
    config: Config,
    /// Every directive set so far, with the line that set it last.
    given: Vec<(&'static Directive, ConfigLine)>,
    /// The keyword that starts a sentinel's or proxy's own configuration lines (`sentinel` or
    /// `backend`), and those lines read so far. `None` for a data node.
    own: Option<(&'static str, Vec<OwnLine>)>,
    user_lines: Vec<UserLine>,
    /// The notices about `loadmodule` lines for modules that are built in.
    modules: Vec<&'static str>,
    missing_modules: Vec<String>,
    /// The directives that included files have set, each with the last such line.
    included_directives: BTreeMap<&'static str, ConfigLine>,
    /// The configuration just after the last `include` line.
    after_includes: Option<Config>,
    /// Whether the files have been read before. Opening a pipe again would wait forever.
    is_rereading: bool,
}

impl Loader {
    pub fn new() -> Loader {
        Loader::default()
    }

    /// Creates a loader with a sentinel's defaults: port 26379, and protected mode off so that
    /// other sentinels can connect.
    pub fn for_sentinel() -> Loader {
        const PORT: u16 = 26379;
        let mut loader = Loader { own: Some(("sentinel", Vec::new())), ..Loader::new() };
        loader.config.network.port = PORT;
        loader.config.access.protected_mode = false;
        loader
    }

    /// Creates a loader that accepts a proxy's `backend` lines.
    pub fn for_proxy() -> Loader {
        Loader { own: Some(("backend", Vec::new())), ..Loader::new() }
    }

    /// Reads the main configuration file and applies its directives, including those of included
    /// files. Remembers its path for CONFIG REWRITE. Returns its number of lines.
    pub fn read_main_file(&mut self, path: &Path) -> Result<usize, ConfigError> {
        let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        self.config.file = Some(path.clone());
        self.read_path(path, None, 0)
    }

    /// Applies the directives in the configuration `text`. Error messages name `source`, and number
    /// the lines from `first_line`. Returns the number of lines.
    pub fn read_source(
        &mut self,
        text: &[u8],
        source: ConfigSource,
        first_line: usize,
    ) -> Result<usize, ConfigError> {
        self.read_text(text, &source, first_line, 0)
    }

    /// Finishes loading the configuration: validates the directives against each other, builds the
    /// ACL users, and checks that the log file can be opened, creating it if necessary.
    pub fn finish(self) -> Result<LoadedConfig, ConfigError> {
        self.finish_with(|log| OpenOptions::new().append(true).create(true).open(log).map(drop))
    }

    /// Finishes loading and validating the configuration like `finish`, but only checks that the
    /// log file is writable and does not create it. Used by `ringfort check`.
    pub fn finish_dry_run(self) -> Result<LoadedConfig, ConfigError> {
        self.finish_with(|log| {
            if log.is_dir() {
                return Err(Errno::ISDIR.into());
            }
            let allowed = match (access(log, Access::WRITE_OK), log.parent()) {
                (Err(Errno::NOENT), Some(directory)) => access(directory, Access::WRITE_OK),
                (allowed, _) => allowed,
            };
            Ok(allowed?)
        })
    }

    fn finish_with(
        mut self,
        try_log: fn(&Path) -> io::Result<()>,
    ) -> Result<LoadedConfig, ConfigError> {
        // A cluster node stores its primary in `nodes.conf`, which failovers update.
        if let Some((directive, place)) =
            self.given.iter().find(|(given, _)| given.name == "replicaof")
            && directive.show(&self.config) != directive.show(&Config::default())
            && self.config.cluster.cluster_enabled
        {
            return Err(place.clone().error("replicaof directive not allowed in cluster mode"));
        }
        self.config.users = self.config.declared_users(&self.user_lines)?;
        self.config.settle();
        let mut overrides = repeated_users(&self.user_lines);
        overrides.extend(self.overridden_passwords());
        self.config.included = self.take_included()?.map(Arc::new);
        self.drop_overridden_sentinel_lines();
        // Check the log file now, while errors can still be reported on standard error.
        if let Some(path) = self.config.path_of(&self.config.process.logfile) {
            try_log(&path).map_err(|error| ConfigError::LogFile { path, error })?;
        }
        let inert = self.given.iter().filter(|(directive, _)| directive.is(INERT));
        let unused = inert.map(|(directive, _)| directive.name).chain(self.modules).collect();
        let own_lines = self.own.map(|(_, lines)| lines).unwrap_or_default();
        let Loader { config, missing_modules, .. } = self;
        Ok(LoadedConfig {
            config,
            unused,
            missing_modules,
            overrides,
            all_defaults: false,
            own_lines,
        })
    }

    /// Returns what the files that `file` includes define now, unless one of them is invalid.
    pub(super) fn read_included(file: &Path, keyword: Option<&'static str>) -> Option<Included> {
        let own = keyword.map(|keyword| (keyword, Vec::new()));
        let mut loader = Loader { own, is_rereading: true, ..Loader::new() };
        loader.read_main_file(file).ok()?;
        loader.take_included().ok()?
    }

    fn overridden_passwords(&self) -> impl Iterator<Item = String> {
        self.given.iter().filter_map(|(directive, last)| {
            let included = self.included_directives.get(directive.name)?;
            let subject = format!("'{}'", directive.name);
            let is_overridden = directive.is(SENSITIVE) && included.source != last.source;
            is_overridden.then(|| defined_twice(&subject, included, last))
        })
    }

    fn take_included(&mut self) -> Result<Option<Included>, ConfigError> {
        let Some(mut config) = self.after_includes.take() else { return Ok(None) };
        config.settle();
        let user_lines = self.user_lines.iter().filter(|line| line.is_included);
        let users = user_lines.map(|line| line.user(self.config.new_channels()));
        let own_lines =
            self.own.iter().flat_map(|(_, lines)| lines).filter(|line| line.is_included);
        let default = Config::default();
        let included = directives().filter(|each| self.included_directives.contains_key(each.name));
        Ok(Some(Included {
            directives: included.map(|each| (each.name, each.lines(&config, &default))).collect(),
            keyword: self.own.as_ref().map(|(keyword, _)| *keyword),
            users: users.collect::<Result<_, _>>()?,
            own_lines: own_lines.map(|line| line.words.clone()).collect(),
        }))
    }

    /// A sentinel stores its state in the main file. After a failover, that has the address which
    /// replaces the one of an included `sentinel monitor` line.
    fn drop_overridden_sentinel_lines(&mut self) {
        let Some(("sentinel", lines)) = &mut self.own else { return };
        let main_lines = lines.iter().filter(|line| !line.is_included);
        let subjects = main_lines.map(|line| sentinel::subject(&line.words));
        let stored: BTreeSet<_> = subjects.filter(|subject| sentinel::is_unique(subject)).collect();
        lines.retain(|line| !line.is_included || !stored.contains(&sentinel::subject(&line.words)));
        if self.config.included.is_none() {
            return;
        }
        // The stored state of a primary outlives its removal from an included file.
        let names_in = |option: &[u8]| -> BTreeSet<_> {
            let lines = lines.iter().filter(|line| {
                sentinel::subject(&line.words).first().is_some_and(|first| first == option)
            });
            lines.map(|line| sentinel::monitored_name(&line.words)).collect()
        };
        let removed = &names_in(b"config-epoch") - &names_in(b"monitor");
        lines.retain(|line| {
            line.is_included || !removed.contains(&sentinel::monitored_name(&line.words))
        });
    }

    /// Applies the file at `path`, which the `include` line at `place` names, if any. Returns its
    /// number of lines.
    fn read_path(
        &mut self,
        path: PathBuf,
        place: Option<ConfigLine>,
        depth: usize,
    ) -> Result<usize, ConfigError> {
        let text = match self.is_rereading && !path.is_file() {
            true => Err(io::ErrorKind::NotSeekable.into()),
            false => read_file(&path),
        };
        match text {
            Ok(text) => self.read_text(&text, &ConfigSource::File(path), 1, depth),
            Err(error) => Err(ConfigError::Unreadable { path, error, place }),
        }
    }

    fn read_text(
        &mut self,
        text: &[u8],
        source: &ConfigSource,
        first_line: usize,
        depth: usize,
    ) -> Result<usize, ConfigError> {
        let text = without_byte_order_mark(text);
        if let Err(reason) = check_line_endings(text) {
            // The line is not quoted, because it is the whole file with its passwords.
            let place = ConfigLine { source: source.clone(), line: first_line, text: Vec::new() };
            return Err(place.error(reason));
        }
        for (number, line) in text.split(|byte| *byte == b'\n').enumerate() {
            let line = quote::trim(line);
            if line.is_empty() || line[0] == b'#' {
                continue;
            }
            let place = || ConfigLine {
                source: source.clone(),
                line: first_line + number,
                text: line.to_vec(),
            };
            self.read_line(line, &place, depth)?;
        }
        Ok(text.iter().filter(|byte| **byte == b'\n').count())
    }

    fn read_line(
        &mut self,
        line: &[u8],
        place: &dyn Fn() -> ConfigLine,
        depth: usize,
    ) -> Result<(), ConfigError> {
        const UNBALANCED: &str = "Unbalanced quotes in configuration line";
        let wrong = |reason: Cow<'static, str>| Err(place().error(reason));
        if matches!(line, [0xff, 0xfe, ..] | [0xfe, 0xff, ..]) {
            return wrong("The text is encoded as UTF-16: save it as UTF-8".into());
        }
        let Some(mut words) = quote::split(line) else {
            return wrong(UNBALANCED.into());
        };
        if words.is_empty() {
            return Ok(());
        }
        let name = words.remove(0).to_ascii_lowercase();
        let is_included = depth > 0;

        if let Some(directive) = find(&name) {
            if directive.is(MULTI) {
                // One argument may hold all words, as in `--save "900 1"`.
                if let [only] = &words[..]
                    && !only.is_empty()
                {
                    let Some(split) = quote::split(only) else { return wrong(UNBALANCED.into()) };
                    words = split;
                }
            } else if words.len() != 1 {
                return wrong("wrong number of arguments".into());
            }
            let known = self.given.iter().position(|(given, _)| given.name == directive.name);
            if let Err(reason) = directive.set(&mut self.config, &words, known.is_some()) {
                return wrong(reason);
            }
            if is_included {
                self.included_directives.insert(directive.name, place());
            }
            match known {
                Some(known) => self.given[known].1 = place(),
                None => self.given.push((directive, place())),
            }
            return Ok(());
        }

        let is = |known: &str| name == known.as_bytes();
        if is("include") && words.len() == 1 {
            return self.include(&words[0], place, depth);
        }
        if let Some((_, lines)) = self.own.as_mut().filter(|(word, _)| is(word)) {
            lines.push(OwnLine { place: place(), words, is_included });
            return Ok(());
        }
        if RETIRED.into_iter().any(is) && words.len() == 1 {
            return Ok(());
        }
        if is("user") && !words.is_empty() {
            let name = words.remove(0);
            self.user_lines.push(UserLine { place: place(), name, rules: words, is_included });
            return Ok(());
        }
        if is("rename-command")
            && let [from, to] = &words[..]
        {
            let renames = Arc::make_mut(self.config.renames.get_or_insert_default());
            return renames.rename(from, to).or_else(|reason| wrong(reason.into()));
        }
        if is("loadmodule")
            && let [path, arguments @ ..] = &words[..]
        {
            // Packages load all their modules, used or not. Data that needs one stops the load.
            let Some(module) = Module::in_file(path) else {
                self.missing_modules.push(path.escape_ascii().to_string());
                return Ok(());
            };
            if arguments.is_empty() {
                self.modules.push(module.notice);
                return Ok(());
            }
        }
        if let Some((.., reason)) =
            GUARDS.into_iter().find(|(own, min, _)| is(own) && words.len() + 1 >= *min)
        {
            return wrong(reason.into());
        }
        if name.contains(&b'.') {
            return wrong("Module directives are not supported".into());
        }
        const UNKNOWN: &str = "Bad directive or wrong number of arguments";
        match intended_word(&name).filter(|word| !is(word)) {
            Some(word) => wrong(format!("{UNKNOWN}. Did you mean '{word}'?").into()),
            None => wrong(UNKNOWN.into()),
        }
    }

    fn include(
        &mut self,
        pattern: &[u8],
        place: &dyn Fn() -> ConfigLine,
        depth: usize,
    ) -> Result<(), ConfigError> {
        if depth == INCLUDE_DEPTH_MAX {
            return Err(place().error("Includes are nested too deeply; check for an include cycle"));
        }
        let dir = self.config.persistence.dir.as_path();
        let path = dir.join(OsStr::from_bytes(pattern));
        // A pattern may match nothing (an empty conf.d); a plain name must exist.
        let paths = if is_pattern(pattern) {
            let options = glob::MatchOptions {
                case_sensitive: true,
                require_literal_separator: true,
                require_literal_leading_dot: true,
            };
            let found = path.to_str().and_then(|path| glob::glob_with(path, options).ok());
            found.into_iter().flatten().flatten().collect()
        } else {
            vec![path]
        };
        for path in paths {
            self.read_path(path, Some(place()), depth + 1)?;
        }
        self.after_includes = Some(self.config.clone());
        Ok(())
    }
}

/// Reads a whole text file. Fails with EFBIG if it exceeds `FILE_BYTES_MAX`.
pub fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    use std::io::Read;
    let mut text = Vec::new();
    let file = std::fs::File::open(path)?;
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut text)?;
    if text.len() as u64 > FILE_BYTES_MAX {
        return Err(io::Error::from_raw_os_error(libc::EFBIG));
    }
    Ok(text)
}
