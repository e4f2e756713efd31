//! Parses the arguments of a server check.
//!
//! No error repeats the URL or an option's value, because they may contain a password.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use ringfort_client::{AccessOptions, Endpoint};

const DEFAULT_SAMPLE_KEYS: u64 = 10_000;

pub struct Target {
    /// The server to check. All databases are checked, even if its URL selects one.
    pub endpoint: Endpoint,
    /// The number of keys to inspect in each database.
    pub sample_keys: u64,
}

impl Target {
    /// Parses the arguments after `check`. `password` applies if the URL has none.
    pub fn parse(args: &[OsString], password: Option<OsString>) -> Result<Target, String> {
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
        let [authorities, certificate, key] =
            [authorities, certificate, key].map(|it| it.map(PathBuf::from));
        let options =
            AccessOptions { user, password, is_tls: false, authorities, certificate, key };
        let endpoint = Endpoint::parse(url, &options)?;
        let sample_keys = sample.as_deref().map_or(Ok(DEFAULT_SAMPLE_KEYS), parse_sample)?;
        Ok(Target { endpoint, sample_keys })
    }
}

fn parse_sample(text: &OsStr) -> Result<u64, &'static str> {
    let keys =
        if text == "all" { Some(u64::MAX) } else { text.to_str().and_then(|it| it.parse().ok()) };
    keys.filter(|keys| *keys > 0).ok_or("--sample takes a positive number of keys, or 'all'")
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStringExt;

    use super::*;

    /// Asserts the address, user and password that `line` gives, or a part of its error.
    #[track_caller]
    fn check(line: &str, expected: Result<&str, &str>) {
        let args: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        let text = |bytes: &Option<Vec<u8>>| String::from_utf8(bytes.clone().unwrap_or_default());
        let parsed = Target::parse(&args, Some("default".into())).map(|it| {
            let Endpoint { address, access, .. } = it.endpoint;
            [address.to_string(), text(&access.user).unwrap(), text(&access.password).unwrap()]
                .join(",")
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
        let access = Target::parse(&[url], None).unwrap().endpoint.access;
        assert_eq!((access.user, access.password), (Some(vec![0xe0]), Some(vec![0xe1, 0xe2])));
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
