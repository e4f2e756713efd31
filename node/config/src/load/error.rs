//! Errors in a configuration, and the location of the line that caused each.

use std::borrow::Cow;
use std::path::PathBuf;
use std::{fmt, io};

use ringfort_server::{RINGFORT_VERSION, os_error_text};

/// A configuration line and its location, for error messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigLine {
    pub source: ConfigSource,
    /// The line number, starting at 1.
    pub line: usize,
    pub text: Vec<u8>,
}

impl ConfigLine {
    pub(crate) fn error(self, reason: impl Into<Cow<'static, str>>) -> ConfigError {
        ConfigError::Line { place: self, reason: reason.into() }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConfigSource {
    File(PathBuf),
    StandardInput,
    CommandLine,
}

impl fmt::Display for ConfigSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ConfigSource::File(path) => write!(f, "in the file {}", path.display()),
            ConfigSource::StandardInput => f.write_str("on standard input"),
            ConfigSource::CommandLine => f.write_str("on the command line"),
        }
    }
}

/// The reason a configuration failed to load. Displays in Redis's format for standard error, which
/// tools match on.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// A configuration line is invalid or requests an unsupported feature.
    Line { place: ConfigLine, reason: Cow<'static, str> },
    /// A configuration file cannot be read; `place` is the `include` line that named it, if any.
    Unreadable { path: PathBuf, error: io::Error, place: Option<ConfigLine> },
    /// The `aclfile` is invalid; the string describes the errors.
    AclFile(String),
    /// The log file cannot be written.
    LogFile { path: PathBuf, error: io::Error },
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "\n*** FATAL CONFIG FILE ERROR (Ringfort {RINGFORT_VERSION}) ***")?;
        let place = match self {
            ConfigError::Line { place, .. } => Some(place),
            ConfigError::Unreadable { place, .. } => place.as_ref(),
            ConfigError::AclFile(_) | ConfigError::LogFile { .. } => None,
        };
        if let Some(place) = place {
            writeln!(f, "Reading the configuration file, at line {}", place.line)?;
            writeln!(f, ">>> '{}'", String::from_utf8_lossy(&place.text))?;
        }
        match self {
            ConfigError::Line { reason, .. } => writeln!(f, "{reason}")?,
            ConfigError::Unreadable { path, error, .. } => {
                let path = path.display();
                let error = os_error_text(error);
                writeln!(f, "Fatal error, can't open config file '{path}': {error}")?
            }
            ConfigError::AclFile(faults) => {
                writeln!(f, "Aborting startup because of ACL errors: {faults}")?
            }
            ConfigError::LogFile { path, error } => {
                writeln!(f, "Can't open the log file: {}", os_error_text(error))?;
                writeln!(f, "({})", path.display())?;
            }
        }
        if let Some(place) = place {
            writeln!(f, "({})", place.source)?;
        }
        Ok(())
    }
}
