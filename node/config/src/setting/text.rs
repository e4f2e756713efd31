//! Text and password values, and validators for text directives.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use crate::directive::{Reason, RewriteLine, Setting, ValueSyntax};

/// The value of a text directive. It may hold any bytes, not only UTF-8.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Text(Vec<u8>);

impl Text {
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn as_path(&self) -> &Path {
        Path::new(OsStr::from_bytes(&self.0))
    }

    /// Returns the text, or `None` if it is empty.
    pub fn as_option(&self) -> Option<&[u8]> {
        (!self.0.is_empty()).then_some(&*self.0)
    }
}

impl From<&[u8]> for Text {
    fn from(bytes: &[u8]) -> Text {
        Text(bytes.to_vec())
    }
}

impl std::fmt::Display for Text {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        String::from_utf8_lossy(&self.0).fmt(f)
    }
}

impl std::fmt::Debug for Text {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}", String::from_utf8_lossy(&self.0))
    }
}

impl Setting for Text {
    fn parse(_: &Self, kind: &ValueSyntax, words: &[Vec<u8>]) -> Result<Self, Reason> {
        if let ValueSyntax::Text { check: Some(check), .. } = kind {
            check(&words[0])?;
        }
        Ok(Text(words[0].clone()))
    }

    fn show(&self, _: &ValueSyntax) -> Vec<u8> {
        self.0.clone()
    }

    fn lines(&self, kind: &ValueSyntax, name: &str, default: &Self) -> Vec<RewriteLine> {
        if self.is_empty() && matches!(kind, ValueSyntax::Text { unset_when_empty: true, .. }) {
            return Vec::new();
        }
        vec![RewriteLine::quoted(name, &self.0, self != default)]
    }
}

/// The value of a password directive. `Debug` output hides it, but CONFIG GET and CONFIG REWRITE do
/// not.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Secret(Text);

impl Secret {
    /// The password if one is set.
    pub fn as_option(&self) -> Option<&[u8]> {
        self.0.as_option()
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.0.is_empty() { "(none)" } else { "(secret)" })
    }
}

impl Setting for Secret {
    fn parse(current: &Self, kind: &ValueSyntax, words: &[Vec<u8>]) -> Result<Self, Reason> {
        Text::parse(&current.0, kind, words).map(Secret)
    }

    fn show(&self, kind: &ValueSyntax) -> Vec<u8> {
        self.0.show(kind)
    }

    fn lines(&self, kind: &ValueSyntax, name: &str, default: &Self) -> Vec<RewriteLine> {
        self.0.lines(kind, name, &default.0)
    }
}

/// Validators for directives whose text has a restricted format.
pub mod check {
    use ringfort_cluster::announce::{HOST_NAME_BYTES_MAX, IP_BYTES_MAX, is_host_name, is_name};
    use ringfort_series::options::DefaultRule;

    use super::Reason;

    /// Fails with `reason` unless `is_valid`.
    fn require(is_valid: bool, reason: &'static str) -> Result<(), Reason> {
        if is_valid { Ok(()) } else { Err(reason.into()) }
    }

    pub fn compaction_policy(policy: &[u8]) -> Result<(), Reason> {
        let reason =
            "each rule must be aggregator:duration:retention[:alignment], such as avg:1M:7d";
        require(DefaultRule::parse_all(policy).is_some(), reason)
    }

    pub fn db_filename(name: &[u8]) -> Result<(), Reason> {
        require(is_base_name(name), "dbfilename can't be a path, just a filename")
    }

    pub fn append_filename(name: &[u8]) -> Result<(), Reason> {
        require(!name.is_empty(), "appendfilename can't be empty")?;
        require(is_base_name(name), "appendfilename can't be a path, just a filename")
    }

    pub fn append_dirname(name: &[u8]) -> Result<(), Reason> {
        require(!name.is_empty(), "appenddirname can't be empty")?;
        require(is_base_name(name), "appenddirname can't be a path, just a dirname")
    }

    fn is_base_name(name: &[u8]) -> bool {
        !name.iter().any(|byte| matches!(byte, b'/' | b'\\'))
    }

    /// Whether `name` is valid UTF-8 and passes `test`.
    fn passes(name: &[u8], test: fn(&str) -> bool) -> bool {
        std::str::from_utf8(name).is_ok_and(test)
    }

    pub fn hostname(name: &[u8]) -> Result<(), Reason> {
        require(name.len() <= HOST_NAME_BYTES_MAX, "Hostnames must be less than 256 characters")?;
        require(
            passes(name, is_host_name),
            "Hostnames may only contain alphanumeric characters, hyphens or dots",
        )
    }

    pub fn node_name(name: &[u8]) -> Result<(), Reason> {
        require(passes(name, is_name), "Announced human node name contained invalid character")
    }

    /// Validates `cluster-announce-ip`, which may be an address or a host name.
    pub fn announced_ip(name: &[u8]) -> Result<(), Reason> {
        require(name.len() <= IP_BYTES_MAX, "cluster-announce-ip is too long")?;
        require(passes(name, is_name), "cluster-announce-ip contains invalid character")
    }

    /// Validates `availability-zone`: rejects characters that would end its field in `nodes.conf`.
    pub fn availability_zone(name: &[u8]) -> Result<(), Reason> {
        require(passes(name, is_name), "Availability zone contained invalid character")
    }

    pub fn ipv4(address: &[u8]) -> Result<(), Reason> {
        let is_address = passes(address, |text| text.parse::<std::net::Ipv4Addr>().is_ok());
        require(address.is_empty() || is_address, "Invalid IPv4 address")
    }

    pub fn ipv6(address: &[u8]) -> Result<(), Reason> {
        let is_address = passes(address, |text| text.parse::<std::net::Ipv6Addr>().is_ok());
        require(address.is_empty() || is_address, "Invalid IPv6 address")
    }

    /// Validates `proc-title-template`: braces must be balanced and enclose known variables.
    pub fn proc_title_template(template: &[u8]) -> Result<(), Reason> {
        const VARIABLES: [&[u8]; 7] = [
            b"title",
            b"listen-addr",
            b"server-mode",
            b"port",
            b"tls-port",
            b"unixsocket",
            b"config-file",
        ];
        let mut rest = template;
        while let Some(open) = rest.iter().position(|byte| *byte == b'{') {
            let inside = &rest[open + 1..];
            let close = inside.iter().position(|byte| *byte == b'}');
            match close {
                Some(close) if VARIABLES.contains(&&inside[..close]) => rest = &inside[close + 1..],
                _ => return Err("template format is invalid or contains unknown variables".into()),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directive::{OPTIONAL_TEXT, TEXT};

    #[test]
    fn an_unset_text_is_left_out_of_the_file() {
        let unset = Text::default();
        assert_eq!(unset.lines(&OPTIONAL_TEXT, "pidfile", &unset), []);
        assert_eq!(
            unset.lines(&TEXT, "logfile", &unset),
            [RewriteLine::new("logfile", b"\"\"", false)]
        );
    }

    #[test]
    fn a_secret_is_not_printed() {
        let secret = Secret(Text::from(&b"hunter2"[..]));
        assert!(!format!("{secret:?}").contains("hunter2"));
    }

    #[test]
    fn process_title_template_accepts_only_known_variables() {
        assert!(check::proc_title_template(b"{title} {listen-addr} x").is_ok());
        assert!(check::proc_title_template(b"{foo}").is_err());
        assert!(check::proc_title_template(b"{title").is_err());
    }

    #[test]
    fn file_names_are_not_paths() {
        assert!(check::db_filename(b"dump.rdb").is_ok());
        assert!(check::db_filename(b"../dump.rdb").is_err());
        assert!(check::append_filename(b"").is_err());
    }
}
