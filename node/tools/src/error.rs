//! The tools' error, and waiting for a temporary one to pass.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use ringfort_server::os_error_text;

use crate::progress::note;

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub struct Error {
    text: String,
    duration: ErrorDuration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ErrorDuration {
    Permanent,
    Temporary,
    /// Temporary, and a server is working on it, so there is no time limit.
    InProgress,
}

impl Error {
    pub fn new(text: impl Into<String>) -> Error {
        Error { text: text.into(), duration: ErrorDuration::Permanent }
    }

    pub fn temporary(text: impl Into<String>) -> Error {
        Error { text: text.into(), duration: ErrorDuration::Temporary }
    }

    pub fn in_progress(text: impl Into<String>) -> Error {
        Error { text: text.into(), duration: ErrorDuration::InProgress }
    }

    pub fn of_file(path: &Path, error: &io::Error) -> Error {
        Error::new(format!("{}: {}", path.display(), os_error_text(error)))
    }

    pub fn is_temporary(&self) -> bool {
        self.duration != ErrorDuration::Permanent
    }

    /// Adds a sentence, such as what to do.
    pub fn and(self, sentence: &str) -> Error {
        Error { text: format!("{}. {sentence}", self.text.trim_end_matches('.')), ..self }
    }
}

/// Repeats `attempt` while it fails temporarily, until it has made no progress for `wait`.
pub fn retry<T>(wait: Duration, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    const PAUSE_MAX: Duration = Duration::from_millis(200);
    const NOTE_INTERVAL: Duration = Duration::from_secs(5);
    let (mut progressed, mut noted) = (Instant::now(), Instant::now());
    let mut pause = Duration::from_millis(5);
    loop {
        let error = match attempt() {
            Err(error) if error.is_temporary() => error,
            outcome => return outcome,
        };
        if error.duration == ErrorDuration::InProgress {
            progressed = Instant::now();
        } else if progressed.elapsed() >= wait {
            return Err(Error::new(format!("{error} (waited {} s)", wait.as_secs())));
        }
        if noted.elapsed() >= NOTE_INTERVAL {
            note(format!("Waiting: {error}"));
            noted = Instant::now();
        }
        std::thread::sleep(pause);
        pause = PAUSE_MAX.min(pause * 3 / 2);
    }
}
