//! The options with which every tool connects to servers.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use ringfort_client::{AccessOptions, Endpoint};

use crate::error::{Error, Result};

#[derive(Args)]
#[command(next_help_heading = "Connection options")]
pub struct ConnectionArguments {
    #[command(flatten)]
    access: AccessArguments,
    /// How long to wait for a server that is unavailable, or for a step that makes no progress
    #[arg(long, global = true, value_name = "SECONDS", default_value_t = 60)]
    wait: u32,
}

#[derive(Args)]
#[command(next_help_heading = "Connection options")]
pub struct AccessArguments {
    /// The ACL user, if the URL has none
    #[arg(long, global = true, value_name = "NAME")]
    user: Option<OsString>,
    /// Read the password from this file, if the URL has none [default: $REDISCLI_AUTH]
    #[arg(long, global = true, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Use TLS, like a rediss:// URL
    #[arg(long, global = true)]
    tls: bool,
    /// Trust this CA, whatever host its certificates name [default: the system's CAs, with host names checked]
    #[arg(long, global = true, value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// Present this client certificate
    #[arg(long, global = true, value_name = "FILE")]
    cert: Option<PathBuf>,
    /// The client certificate's key
    #[arg(long, global = true, value_name = "FILE")]
    key: Option<PathBuf>,
}

impl ConnectionArguments {
    pub fn endpoint(&self, url: &OsStr) -> Result<Endpoint> {
        self.access.endpoint(url)
    }

    pub fn wait(&self) -> Duration {
        Duration::from_secs(self.wait.into())
    }
}

impl AccessArguments {
    pub fn endpoint(&self, url: &OsStr) -> Result<Endpoint> {
        let options = AccessOptions {
            user: self.user.clone(),
            password: password(self.password_file.as_deref(), "REDISCLI_AUTH")?,
            is_tls: self.tls,
            authorities: self.cacert.clone(),
            certificate: self.cert.clone(),
            key: self.key.clone(),
        };
        Endpoint::parse(url, &options).map_err(Error::new)
    }
}

/// Returns the contents of `file` without a final line ending, or else the environment variable.
pub fn password(file: Option<&Path>, variable: &str) -> Result<Option<OsString>> {
    let Some(file) = file else { return Ok(std::env::var_os(variable)) };
    let bytes = std::fs::read(file).map_err(|error| Error::of_file(file, &error))?;
    // Editors on Windows add a byte order mark.
    let line = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes);
    let line = line.strip_suffix(b"\n").map_or(line, |it| it.strip_suffix(b"\r").unwrap_or(it));
    Ok(Some(OsString::from_vec(line.to_vec())))
}
