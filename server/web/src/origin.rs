//! Rejects requests that another website could send through the browser of someone who can reach
//! this node.
//!
//! There are three kinds of such requests:
//!
//! - DNS rebinding: the site points its own name at this address and becomes same-origin. So `Host`
//!   must be an IP address or a name that the operator configured.
//! - `fetch`, which the `Origin` or `Sec-Fetch-Site` header reveals.
//! - Embedding, for example as an image, which may be undetectable over plain HTTP. The response
//!   headers hide the result from the site, and requests with side effects need a header that
//!   embedded resources cannot send.

use std::net::{Ipv4Addr, Ipv6Addr};

use crate::request::{Request, Resource};
use crate::response::{Refusal, Status};

/// Returns 403 Forbidden if the request may come from another site. `hosts` are the node's allowed
/// names, in which `*.example.org` matches any subdomain.
pub fn check(request: &Request, resource: Resource, hosts: &[String]) -> Result<(), Refusal> {
    let refuse = |text: &str| Err(Refusal::new(Status::Forbidden, text));
    if request.host.as_ref().is_some_and(|host| !is_own(without_port(host), hosts)) {
        return refuse(
            "Unknown name in the Host header. Use the node's IP address, or add the name to \
             the http-hosts directive.",
        );
    }
    let is_other = |url: &String| {
        let both = authority_of(url).zip(request.host.as_ref());
        !both.is_some_and(|(authority, host)| authority.eq_ignore_ascii_case(host))
    };
    let is_led_here = request.referer.as_ref().is_some_and(is_other)
        || !matches!(request.fetch_site.as_deref(), None | Some("same-origin" | "none"));
    // Allow links to the dashboard: its HTML is the same on every node and cannot be framed.
    if request.origin.as_ref().is_some_and(is_other) || is_led_here && resource != Resource::Page {
        return refuse("Cross-site requests are not allowed.");
    }
    if matches!(resource, Resource::Profile { .. }) && !request.has_ringfort_header {
        return refuse("A profile request requires the header 'X-Ringfort: 1'.");
    }
    Ok(())
}

fn is_own(name: &str, hosts: &[String]) -> bool {
    let name = name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase();
    let in_brackets = name.strip_prefix('[').and_then(|name| name.strip_suffix(']'));
    let is_named_by = |host: String| match host.strip_prefix('*') {
        Some(end) => name.ends_with(end),
        None => name == host,
    };
    name == "localhost"
        || name.parse::<Ipv4Addr>().is_ok()
        || in_brackets.is_some_and(|address| address.parse::<Ipv6Addr>().is_ok())
        || hosts.iter().map(|host| host.trim_end_matches('.').to_ascii_lowercase()).any(is_named_by)
}

fn without_port(host: &str) -> &str {
    let parts = host.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
    parts.map_or(host, |(name, _)| name)
}

/// Returns the host and port of a URL. Both `http` and `https` are accepted, because a reverse
/// proxy may add TLS.
fn authority_of(url: &str) -> Option<&str> {
    url.strip_prefix("http://").or(url.strip_prefix("https://"))?.split('/').next()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::tests::get;

    fn is_answered(target: &str, headers: &[&str]) -> bool {
        let request = get(target, headers).unwrap();
        let hosts = ["Cache.example".to_owned(), "*.fleet.example".to_owned()];
        check(&request, request.resource().unwrap(), &hosts).is_ok()
    }

    #[test]
    fn host_must_be_an_address_or_a_configured_name() {
        let is_ours = |host: &str| is_answered("/", &[&format!("Host: {host}")]);
        for host in
            ["127.0.0.1:1", "[::1]", "[::1]:1", "LOCALHOST", "cache.example.:1", "a.fleet.example"]
        {
            assert!(is_ours(host), "{host}");
        }
        for host in [
            "",
            "other.example",
            "127.0.0.1.example",
            "localhost.example",
            "afleet.example",
            "localhost:1@a",
        ] {
            assert!(!is_ours(host), "{host}");
        }
    }

    #[test]
    fn other_sites_may_only_link_to_the_dashboard() {
        for (header, page, figures) in [
            ("Origin: http://localhost:1", true, true),
            ("Origin: http://localhost:2", false, false),
            ("Origin: http://localhost:1.example", false, false),
            ("Origin: null", false, false),
            ("Referer: http://localhost:1/?a", true, true),
            ("Referer: https://wiki.example/localhost:1", true, false),
            ("Sec-Fetch-Site: none", true, true),
            ("Sec-Fetch-Site: same-site", true, false),
            ("Sec-Fetch-Site: cross-site", true, false),
        ] {
            let headers = ["Host: localhost:1", "X-Ringfort: 1", header];
            let found =
                ["/", "/state", "/metrics", "/profile"].map(|path| is_answered(path, &headers));
            assert_eq!(found, [page, figures, figures, figures], "{header}");
        }
    }

    #[test]
    fn profile_requires_the_custom_header() {
        assert!(!is_answered("/profile", &["Host: localhost"]));
    }
}
