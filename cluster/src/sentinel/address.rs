//! Addresses of monitored processes, and a cache of resolved host names. The sentinel's state
//! machine does no I/O, so its caller performs the lookups and reports their results.

use std::collections::BTreeMap;
use std::net::IpAddr;

/// The address of a data node (a primary or replica) or a sentinel. Compare two with
/// [`NameCache::are_same`], because a name and an IP address may mean the same process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// The host of a data node or sentinel: an IP address in canonical form, or a host name as
    /// given.
    pub host: String,
    pub port: u16,
}

impl Address {
    pub fn new(host: impl Into<String>, port: u16) -> Address {
        let host = host.into();
        // Normalize IP addresses, which have several spellings.
        let ip = host.parse::<IpAddr>().ok();
        Address { host: ip.map_or(host, |ip| ip.to_canonical().to_string()), port }
    }
}

/// Returns the interval at which a sentinel resolves the host name of a data node or sentinel again.
/// A connection does not prove that a name is current, because its address may have been reassigned.
pub(super) fn name_age_ms(is_connected: bool) -> u64 {
    const CONNECTED_MS: u64 = 5000;
    const DISCONNECTED_MS: u64 = 1000;
    if is_connected { CONNECTED_MS } else { DISCONNECTED_MS }
}

/// A sentinel's DNS cache entry for one host name: its last IP address, when it was looked up, and
/// whether a lookup is running.
#[derive(Debug, Default)]
struct ResolvedName {
    /// The IP address that a host name last resolved to, if any. It is kept if a later lookup
    /// fails, until another name resolves to it.
    ip: Option<String>,
    has_failed: bool,
    is_being_looked_up: bool,
    looked_up_ms: Option<u64>,
}

/// The cache of resolved host names, and whether names or IP addresses are announced.
#[derive(Debug, Default)]
pub struct NameCache {
    known: BTreeMap<String, ResolvedName>,
    /// `announce-hostnames`: whether host names are announced instead of IP addresses.
    pub are_shown: bool,
}

/// Whether `host` is an IP address, and so needs no resolving.
pub fn is_ip(host: &str) -> bool {
    host.parse::<IpAddr>().is_ok()
}

impl NameCache {
    /// Returns the IP address of `host`, or `None` if it is a name without a cached address: it has
    /// never resolved, or it has stopped resolving and another name has taken its address.
    pub fn ip<'a>(&'a self, host: &'a str) -> Option<&'a str> {
        if is_ip(host) {
            return Some(host);
        }
        self.known.get(host)?.ip.as_deref()
    }

    /// Returns the host as announced to clients and other sentinels: as given if
    /// `announce-hostnames` is set, otherwise its IP address, which is empty if it is unresolved.
    pub fn shown<'a>(&'a self, address: &'a Address) -> &'a str {
        if self.are_shown { &address.host } else { self.ip(&address.host).unwrap_or_default() }
    }

    /// Returns `address` as the sentinel announces it, such as `10.0.0.1:6379` or `[::1]:6379`. The
    /// host is a name only with `announce-hostnames`.
    pub fn shown_with_port(&self, address: &Address) -> String {
        let host = self.shown(address);
        let port = address.port;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }

    /// Whether both addresses are known to refer to the same process: the ports are equal, and the
    /// hosts are equal or resolve to the same IP address.
    pub fn are_same(&self, one: &Address, other: &Address) -> bool {
        let have_same_ip = || match (self.ip(&one.host), self.ip(&other.host)) {
            (Some(one), Some(other)) => one == other,
            _ => false,
        };
        one.port == other.port && (one.host.eq_ignore_ascii_case(&other.host) || have_same_ip())
    }

    /// Whether `host` is an IP address, or a name for which a lookup has completed.
    pub fn was_looked_up(&self, host: &str) -> bool {
        is_ip(host) || self.known.get(host).is_some_and(|name| name.looked_up_ms.is_some())
    }

    /// Marks a lookup of `host` as started and returns `true`, unless it is an IP address, is
    /// already being looked up, or was looked up less than `age_ms` ago.
    pub fn begin_look_up(&mut self, host: &str, now_ms: u64, age_ms: u64) -> bool {
        if is_ip(host) {
            return false;
        }
        let name = self.known.entry(host.to_owned()).or_default();
        let is_fresh = name.looked_up_ms.is_some_and(|at_ms| now_ms < at_ms + age_ms);
        if name.is_being_looked_up || is_fresh {
            return false;
        }
        name.is_being_looked_up = true;
        true
    }

    /// Records the result of resolving `host`. `ips` is empty if the lookup has failed.
    pub fn looked_up(&mut self, host: &str, ips: &[IpAddr], now_ms: u64) {
        let ips: Vec<String> = ips.iter().map(|ip| ip.to_canonical().to_string()).collect();
        // A new container often gets the address of one whose name no longer resolves, and would be
        // mistaken for it. So that name loses its cached address.
        for (_, other) in
            self.known.iter_mut().filter(|(name, entry)| entry.has_failed && *name != host)
        {
            other.ip.take_if(|ip| ips.contains(ip));
        }
        let name = self.known.entry(host.to_owned()).or_default();
        name.is_being_looked_up = false;
        name.has_failed = ips.is_empty();
        name.looked_up_ms = Some(now_ms);
        // A resolver may rotate a name's addresses, and each change would close the connections. So
        // keep the current address while it is among them.
        if !name.has_failed && name.ip.as_ref().is_none_or(|ip| !ips.contains(ip)) {
            name.ip = ips.into_iter().next();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_lookup_keeps_the_last_address() {
        let mut names = NameCache::default();
        let by_name = Address::new("db", 1);
        let by_ip = Address::new("10.0.0.1", 1);
        assert!(!names.are_same(&by_name, &by_ip));
        assert!(!names.was_looked_up("db") && names.was_looked_up("10.0.0.1"));
        assert!(names.begin_look_up("db", 0, 1000) && !names.begin_look_up("db", 5000, 1000));
        names.looked_up("db", &["10.0.0.1".parse().unwrap()], 5000);
        assert!(names.are_same(&by_name, &by_ip));
        assert!(!names.begin_look_up("db", 5500, 1000) && names.begin_look_up("db", 6000, 1000));
        names.looked_up("db", &[], 6000);
        assert_eq!(names.shown(&by_name), "10.0.0.1");
        names.are_shown = true;
        assert_eq!(names.shown_with_port(&by_name), "db:1");
        assert_eq!(names.shown_with_port(&Address::new("::1", 7)), "[::1]:7");
        assert_eq!(Address::new("2001:0DB8::0001", 1), Address::new("2001:db8::1", 1));
    }
}
