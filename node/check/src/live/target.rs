//! Parses the URL and the options of a server check.
//!
//! No error repeats the URL or an option's value, because they may contain a password.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::PathBuf;

use ringfort_tls::Identity;

/// The URL schemes, and whether each uses TLS.
const SCHEMES: [(&str, bool); 4] =
    [("redis://", false), ("rediss://", true), ("valkey://", false), ("valkeys://", true)];
const DEFAULT_PORT: u16 = 6379;
const DEFAULT_SAMPLE_KEYS: u64 = 10_000;

/// The server to check, and how to connect to it.
pub struct Target {
    pub host: String,
    pub port: u16,
    pub user: Option<Vec<u8>>,
    pub password: Option<Vec<u8>>,
    pub tls: Option<TlsFiles>,
    /// The number of keys to inspect in each database.
    pub sample_keys: u64,
}

#[derive(Default)]
pub struct TlsFiles {
    /// The trusted CA certificates. `None` uses the system's.
    pub authorities: Option<PathBuf>,
    pub identity: Option<Identity>,
}

pub fn is_url(arg: &OsStr) -> bool {
    SCHEMES.iter().any(|(scheme, _)| arg.as_bytes().starts_with(scheme.as_bytes()))
}

impl Target {
    /// Parses the arguments after `check`. `default_password` applies if the URL has none.
    pub fn parse(args: &[OsString], default_password: Option<OsString>) -> Result<Target, String> {
        let (mut user, mut authorities, mut certificate, mut key) = (None, None, None, None);
        let (mut urls, mut sample) = (Vec::new(), None);
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            let option = match arg.as_bytes() {
                b"--user" => &mut user,
                b"--cacert" => &mut authorities,
                b"--cert" => &mut certificate,
                b"--key" => &mut key,
                b"--sample" => &mut sample,
                [b'-', ..] => {
                    let known = "--user, --cacert, --cert, --key and --sample";
                    return Err(format!("Unknown option: the check of a server takes {known}"));
                }
                _ => {
                    urls.push(arg);
                    continue;
                }
            };
            let missing = || format!("Option {} needs a value", arg.display());
            *option = Some(args.next().ok_or_else(missing)?.clone());
        }
        let [url] = urls[..] else { return Err("Specify exactly one server URL".to_owned()) };
        let target = Target::of_url(url.as_bytes());
        let mut target = target.map_err(|reason| format!("Invalid URL: {reason}"))?;
        target.user = target.user.or(user.map(OsString::into_vec));
        let default_password = default_password.filter(|password| !password.is_empty());
        target.password = target.password.or(default_password.map(OsString::into_vec));
        if let Some(sample) = sample {
            target.sample_keys = parse_sample(&sample)?;
        }
        let identity = match (certificate, key) {
            (Some(certificate), Some(key)) => Some(Identity {
                certificate_file: certificate.into(),
                key_file: key.into(),
                pass_phrase: None,
            }),
            (None, None) => None,
            _ => return Err("--cert and --key must be given together".to_owned()),
        };
        match &mut target.tls {
            Some(tls) => *tls = TlsFiles { authorities: authorities.map(PathBuf::from), identity },
            // Ignoring the options would send the password in plain text.
            None if authorities.is_some() || identity.is_some() => {
                return Err("--cacert, --cert and --key need a rediss:// URL".to_owned());
            }
            None => {}
        }
        Ok(target)
    }

    /// Returns `host:port`, for messages.
    pub fn address(&self) -> String {
        let Target { host, port, .. } = self;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }

    fn of_url(url: &[u8]) -> Result<Target, &'static str> {
        let (rest, is_tls) = SCHEMES
            .iter()
            .find_map(|(scheme, is_tls)| Some((url.strip_prefix(scheme.as_bytes())?, *is_tls)))
            .ok_or("it must start with redis:// or rediss://")?;
        let (credentials, rest) = split_around(rest, rest.iter().rposition(|byte| *byte == b'@'));
        let rest = str::from_utf8(rest).map_err(|_| "the address is not UTF-8")?;
        // As in redis-cli, credentials without a colon are a password.
        let colon = credentials.iter().position(|byte| *byte == b':');
        let (user, password) = split_around(credentials, colon);
        // An application's URL may select a database. All databases are checked anyway.
        let (address, database) = rest.split_once('/').unwrap_or((rest, ""));
        if !database.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err("only a database number may follow the address");
        }
        let (host, port) = match address.strip_prefix('[') {
            Some(bracketed) => bracketed.split_once(']').ok_or("a closing bracket is missing")?,
            None => address.split_at(address.find(':').unwrap_or(address.len())),
        };
        if host.is_empty() {
            return Err("the host is missing");
        }
        let port = match port {
            "" => Some(DEFAULT_PORT),
            _ => port.strip_prefix(':').and_then(|port| port.parse().ok()).filter(|it| *it > 0),
        };
        Ok(Target {
            host: host.to_owned(),
            port: port.ok_or("the port must be a number from 1 to 65535")?,
            user: Some(percent_decoded(user)?).filter(|user| !user.is_empty()),
            password: Some(percent_decoded(password)?).filter(|password| !password.is_empty()),
            tls: is_tls.then(TlsFiles::default),
            sample_keys: DEFAULT_SAMPLE_KEYS,
        })
    }
}

fn parse_sample(text: &OsStr) -> Result<u64, &'static str> {
    let keys =
        if text == "all" { Some(u64::MAX) } else { text.to_str().and_then(|it| it.parse().ok()) };
    keys.filter(|keys| *keys > 0).ok_or("--sample takes a positive number of keys, or 'all'")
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Asserts the address, user and password that `line` gives, or a part of its error.
    #[track_caller]
    fn check(line: &str, expected: Result<&str, &str>) {
        let args: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        let text = |bytes: &Option<Vec<u8>>| String::from_utf8(bytes.clone().unwrap_or_default());
        let parsed = Target::parse(&args, Some("default".into())).map(|it| {
            [it.address(), text(&it.user).unwrap(), text(&it.password).unwrap()].join(",")
        });
        match (parsed, expected) {
            (Err(error), Err(part)) => {
                assert!(error.contains(part) && !error.contains("secret"), "{error}")
            }
            (parsed, _) => assert_eq!(parsed.as_deref().map_err(String::as_str), expected),
        }
    }

    #[test]
    fn url_gives_the_address_and_the_credentials() {
        check("redis://host", Ok("host:6379,,default"));
        check("valkeys://[::1]:7/3", Ok("[::1]:7,,default"));
        check("redis://secret@host/", Ok("host:6379,,secret"));
        check("redis://ann:a%2fb:@/@host:7", Ok("host:7,ann,a/b:@/"));
        check("redis://ann:@host", Ok("host:6379,ann,default"));
        check("--user bob redis://:secret@host", Ok("host:6379,bob,secret"));
    }

    /// Regression: a URL's credentials may have bytes that are not UTF-8, encoded or not.
    #[test]
    fn credentials_are_bytes() {
        let url = OsString::from_vec(b"redis://\xe0:\xe1%E2@host".to_vec());
        let target = Target::parse(&[url], None).unwrap();
        assert_eq!((target.user, target.password), (Some(vec![0xe0]), Some(vec![0xe1, 0xe2])));
    }

    #[test]
    fn errors_do_not_repeat_the_password() {
        check("redis://:secret@", Err("the host is missing"));
        check("redis://ann:secret", Err("the port must be"));
        check("redis://[::1", Err("bracket"));
        check("redis://:secret%@host", Err("%25"));
        check("redis://host/0?password=secret", Err("only a database number"));
        check("--pass=secret redis://host", Err("Unknown option"));
        check("redis://host secret", Err("exactly one"));
        check("redis://host --sample 0", Err("positive number"));
        check("redis://host --user", Err("needs a value"));
        check("redis://host --cacert ca.crt", Err("need a rediss:// URL"));
        check("rediss://host --cert own.crt", Err("together"));
    }
}
