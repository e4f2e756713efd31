//! A node's address: an IP address, or a host name if `cluster-announce-ip` is set to one. Redis
//! and Valkey treat both as text. They pass the name to clients and to each other, and resolve it
//! on every connection.

use std::fmt;
use std::net::IpAddr;

use crate::announce::{IP_BYTES_MAX, is_name};

/// A node's address. It has a fixed size, so that it can be copied.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum IpOrName {
    Ip(IpAddr),
    Name(Name),
}

/// A host name, zero-padded to the size of the address field in bus messages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Name([u8; IP_BYTES_MAX]);

impl IpOrName {
    /// Parses an IP address or a host name. Returns `None` if `text` is neither.
    pub fn parse(text: &str) -> Option<IpOrName> {
        if let Ok(ip) = text.parse() {
            return Some(IpOrName::Ip(ip));
        }
        let is_name = !text.is_empty() && text.len() <= IP_BYTES_MAX && is_name(text);
        is_name.then(|| {
            let mut name = [0; IP_BYTES_MAX];
            name[..text.len()].copy_from_slice(text.as_bytes());
            IpOrName::Name(Name(name))
        })
    }

    pub fn is_name(&self) -> bool {
        matches!(self, IpOrName::Name(_))
    }
}

impl<T: Into<IpAddr>> From<T> for IpOrName {
    fn from(ip: T) -> Self {
        IpOrName::Ip(ip.into())
    }
}

impl fmt::Display for IpOrName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            IpOrName::Ip(ip) => ip.fmt(out),
            IpOrName::Name(Name(name)) => {
                let end = name.iter().position(|byte| *byte == 0).unwrap_or(name.len());
                out.write_str(std::str::from_utf8(&name[..end]).expect("names are valid UTF-8"))
            }
        }
    }
}

impl fmt::Debug for IpOrName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_normalized_and_names_fit_the_bus_field() {
        let parse = |text: &str| {
            IpOrName::parse(text).map(|address| (address.is_name(), address.to_string()))
        };
        assert_eq!(parse("2001:DB8:0::1"), Some((false, "2001:db8::1".to_owned())));
        for name in ["db_1.example", &"a".repeat(45)] {
            assert_eq!(parse(name), Some((true, name.to_owned())));
        }
        for bad in ["", "a b", "a,b", "a\n", &"a".repeat(46)] {
            assert_eq!(parse(bad), None, "{bad:?}");
        }
    }
}
