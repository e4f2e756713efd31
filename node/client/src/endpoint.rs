//! A server's address and credentials, from a URL and options.
//!
//! No error repeats the URL or an option's value, because they may contain a password.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::PathBuf;
use std::time::Duration;

use ringfort_tls::Identity;

use crate::Address;

/// The URL schemes, and whether each uses TLS.
const SCHEMES: [(&str, bool); 4] =
    [("redis://", false), ("rediss://", true), ("valkey://", false), ("valkeys://", true)];
const DEFAULT_PORT: u16 = 6379;
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// A server that the user has named.
#[derive(Clone)]
pub struct Endpoint {
    pub address: Address,
    pub database: Option<u32>,
    pub access: Access,
}

/// How to connect to a server, and to the other nodes of its deployment.
#[derive(Clone)]
pub struct Access {
    pub user: Option<Vec<u8>>,
    pub password: Option<Vec<u8>>,
    pub(crate) tls: Option<TlsSettings>,
    /// The time limit for connecting, and for each read or write.
    pub(crate) timeout: Duration,
    /// Whether to ask the server to keep the access times of the keys that are read.
    pub keeps_idle_times: bool,
}

impl Access {
    pub fn with_timeout(&self, timeout: Duration) -> Access {
        Access { timeout, ..self.clone() }
    }

    pub fn with_credentials(&self, user: Option<Vec<u8>>, password: Option<Vec<u8>>) -> Access {
        Access { user, password, ..self.clone() }
    }
}

#[derive(Clone)]
pub(crate) struct TlsSettings {
    /// The trusted CA certificates. `None` uses the system's.
    pub authorities: Option<PathBuf>,
    pub identity: Option<Identity>,
    /// The host that the user has named. Hosted clusters show its certificate on every node.
    pub named_host: String,
}

/// The settings that accompany a URL. The URL's own credentials take precedence.
#[derive(Default)]
pub struct AccessOptions {
    pub user: Option<OsString>,
    pub password: Option<OsString>,
    /// Use TLS even if the address is not a `rediss://` URL.
    pub is_tls: bool,
    pub authorities: Option<PathBuf>,
    pub certificate: Option<PathBuf>,
    pub key: Option<PathBuf>,
}

pub fn is_url(arg: &OsStr) -> bool {
    SCHEMES.iter().any(|(scheme, _)| arg.as_bytes().starts_with(scheme.as_bytes()))
}

impl Endpoint {
    /// Parses `[redis[s]://][[USER]:PASSWORD@]HOST[:PORT][/DATABASE]`.
    pub fn parse(url: &OsStr, options: &AccessOptions) -> Result<Endpoint, String> {
        let endpoint = Endpoint::of_url(url.as_bytes(), options.is_tls);
        let mut endpoint = endpoint.map_err(|reason| format!("Invalid URL: {reason}"))?;
        let access = &mut endpoint.access;
        let bytes = |it: &Option<OsString>| it.clone().map(OsString::into_vec);
        access.user = access.user.take().or(bytes(&options.user));
        let default_password = bytes(&options.password).filter(|password| !password.is_empty());
        access.password = access.password.take().or(default_password);
        let identity = match (options.certificate.clone(), options.key.clone()) {
            (Some(certificate_file), Some(key_file)) => {
                Some(Identity { certificate_file, key_file, pass_phrase: None })
            }
            (None, None) => None,
            _ => return Err("--cert and --key must be given together".to_owned()),
        };
        match &mut access.tls {
            Some(tls) => (tls.authorities, tls.identity) = (options.authorities.clone(), identity),
            // Ignoring the options would send the password in plain text.
            None if options.authorities.is_some() || identity.is_some() => {
                return Err("--cacert, --cert and --key need a rediss:// URL".to_owned());
            }
            None => {}
        }
        Ok(endpoint)
    }

    fn of_url(url: &[u8], is_tls: bool) -> Result<Endpoint, &'static str> {
        let scheme = SCHEMES
            .iter()
            .find_map(|(scheme, is_tls)| Some((url.strip_prefix(scheme.as_bytes())?, *is_tls)));
        if scheme.is_none() && url.windows(3).any(|it| it == b"://") {
            return Err("it must start with redis:// or rediss://");
        }
        let (rest, has_tls_scheme) = scheme.unwrap_or((url, false));
        let (credentials, rest) = split_around(rest, rest.iter().rposition(|byte| *byte == b'@'));
        let rest = str::from_utf8(rest).map_err(|_| "the address is not UTF-8")?;
        // As in redis-cli, credentials without a colon are a password.
        let colon = credentials.iter().position(|byte| *byte == b':');
        let (user, password) = split_around(credentials, colon);
        let (address, database) = rest.split_once('/').unwrap_or((rest, ""));
        let database = (!database.is_empty()).then(|| database.parse()).transpose();
        let database = database.map_err(|_| "only a database number may follow the address")?;
        let (host, port) = match address.strip_prefix('[') {
            Some(bracketed) => bracketed.split_once(']').ok_or("a closing bracket is missing")?,
            None => address.split_at(address.find(':').unwrap_or(address.len())),
        };
        if host.is_empty() {
            return Err("the host is missing");
        }
        // Other clients take options, such as a password, in this place.
        if host.contains(['?', ',', '=', ';']) {
            return Err(
                "no options may follow the host; put a password before it, as in :PASSWORD@HOST",
            );
        }
        let port = match port {
            "" => Some(DEFAULT_PORT),
            _ => port.strip_prefix(':').and_then(|port| port.parse().ok()).filter(|it| *it > 0),
        };
        let port = port.ok_or("the port must be a number from 1 to 65535")?;
        let tls = TlsSettings { authorities: None, identity: None, named_host: host.to_owned() };
        let access = Access {
            user: Some(percent_decoded(user)?).filter(|user| !user.is_empty()),
            password: Some(percent_decoded(password)?).filter(|password| !password.is_empty()),
            tls: (is_tls || has_tls_scheme).then_some(tls),
            timeout: DEFAULT_TIMEOUT,
            keeps_idle_times: false,
        };
        Ok(Endpoint { address: Address { host: host.to_owned(), port }, database, access })
    }
}

/// Returns the bytes before and after the index `separator`. Without one, the first part is empty.
fn split_around(bytes: &[u8], separator: Option<usize>) -> (&[u8], &[u8]) {
    match separator {
        Some(at) => (&bytes[..at], &bytes[at + 1..]),
        None => (&[], bytes),
    }
}

fn percent_decoded(text: &[u8]) -> Result<Vec<u8>, &'static str> {
    let (mut bytes, mut decoded) = (text.iter().copied(), Vec::new());
    while let Some(byte) = bytes.next() {
        if byte != b'%' {
            decoded.push(byte);
            continue;
        }
        let mut digit = || {
            let digit = bytes.next().and_then(|byte| char::from(byte).to_digit(16));
            digit.ok_or("a percent sign in the credentials must be written as %25")
        };
        decoded.push((digit()? * 16 + digit()?) as u8);
    }
    Ok(decoded)
}
