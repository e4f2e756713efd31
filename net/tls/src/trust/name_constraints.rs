//! Checks the names of a certificate against the name constraints of all CAs above it.
//!
//! Source: RFC 5280 section 4.2.1.10, NAME_CONSTRAINTS_check(3).

use std::mem::discriminant;

use super::rejection::RejectionReason;
use crate::certificate::{Certificate, GeneralName, NameConstraints};

/// OpenSSL's limit on the work of checking X.509 name constraints: the number of names times the
/// number of constraints.
const COMPARISONS_MAX: usize = 1 << 20;

/// The otherName type of an internationalized email address (RFC 8398).
const UTF8_MAILBOX: &str = "1.3.6.1.5.5.7.8.9";

pub(super) fn check(path: &[&Certificate], depth: usize) -> Result<(), RejectionReason> {
    // A CA's new key is not subject to the constraints that the CA imposes on others.
    if depth > 0 && path[depth].is_self_issued() {
        return Ok(());
    }
    for ca in &path[depth + 1..] {
        let Some(constraints) = &ca.extensions.name_constraints else { continue };
        match names_of(path[depth], depth == 0).and_then(|names| allows_all(constraints, &names)) {
            Some(true) => {}
            Some(false) => {
                return Err(RejectionReason::OutsideNameConstraints(ca.subject.to_string()));
            }
            None => return Err(RejectionReason::UncheckableName(ca.subject.to_string())),
        }
    }
    Ok(())
}

/// Collects the names of a certificate that X.509 name constraints apply to: its alternative names,
/// subject and email addresses, and for a leaf without a DNS name, common names that look like one.
/// Returns `None` if one is malformed.
fn names_of(certificate: &Certificate, is_leaf: bool) -> Option<Vec<GeneralName>> {
    let subject = &certificate.subject;
    let mut names = certificate.extensions.alternative_names.clone();
    // Without a DNS name, clients fall back to the common name.
    if is_leaf && !names.iter().any(|name| matches!(name, GeneralName::Dns(_))) {
        for name in subject.common_names() {
            let name = Some(name?.trim_end_matches('\0')).filter(|name| !name.contains('\0'))?;
            if looks_like_dns_name(name) {
                names.push(GeneralName::Dns(name.into()));
            }
        }
    }
    for address in subject.email_addresses() {
        names.push(GeneralName::Email(address?.into()));
    }
    if !subject.is_empty() {
        names.push(GeneralName::Directory(subject.clone()));
    }
    Some(names)
}

/// Whether `name` looks like a DNS name. A single label, such as a user name, does not.
fn looks_like_dns_name(name: &str) -> bool {
    let is_label = |label: &str| {
        !label.is_empty()
            && label.trim_matches('-') == label
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    name.contains('.') && name.split('.').all(is_label)
}

/// Returns whether a CA's X.509 name constraints allow all `names`. Returns `None` if a name cannot
/// be compared with a constraint of its type, or if there are too many comparisons.
fn allows_all(constraints: &NameConstraints, names: &[GeneralName]) -> Option<bool> {
    let lists = [&constraints.permitted, &constraints.excluded];
    if names.len() * (lists[0].len() + lists[1].len()) > COMPARISONS_MAX {
        return None;
    }
    for name in names {
        let [permitted, excluded] = lists.map(|subtrees| {
            let relevant = subtrees.iter().filter(|subtree| applies_to(&subtree.base, name));
            let matches =
                relevant.map(
                    |subtree| if subtree.has_bounds { None } else { contains(&subtree.base, name) },
                );
            matches.collect::<Option<Vec<bool>>>()
        });
        let permitted = permitted?;
        if !(permitted.is_empty() || permitted.contains(&true)) || excluded?.contains(&true) {
            return Some(false);
        }
    }
    Some(true)
}

fn applies_to(base: &GeneralName, name: &GeneralName) -> bool {
    match (base, name) {
        (GeneralName::Email(_), GeneralName::Other(oid)) => oid == UTF8_MAILBOX,
        (GeneralName::Other(one), GeneralName::Other(other)) => one == other,
        (GeneralName::Opaque(one), GeneralName::Opaque(other)) => one == other,
        _ => discriminant(base) == discriminant(name),
    }
}

fn contains(base: &GeneralName, name: &GeneralName) -> Option<bool> {
    use GeneralName::*;
    match (base, name) {
        (Directory(base), Directory(name)) => Some(name.starts_with(base)),
        (Dns(base), Dns(name)) => Some(strip_suffix(name, base).is_some_and(|labels| {
            base.is_empty() || labels.is_empty() || base[0] == b'.' || labels.ends_with(b".")
        })),
        (Email(base), Email(name)) => {
            let (local, host) = split_address(name)?;
            if name.contains(&0) {
                return None;
            }
            Some(match split_address(base) {
                Some((wanted, base)) => {
                    (wanted.is_empty() || wanted == local) && host.eq_ignore_ascii_case(base)
                }
                // Unlike in a URI, OpenSSL requires no label before the dot.
                None if base.starts_with(b".") => strip_suffix(host, base).is_some(),
                None => host.eq_ignore_ascii_case(base),
            })
        }
        (Uri(base), Uri(name)) => Some(contains_host(base, host_of(name)?.as_bytes())),
        (Ip(base), Ip(name)) if [8, 32].contains(&base.len()) && [4, 16].contains(&name.len()) => {
            let (network, mask) = base.split_at(base.len() / 2);
            let is_same = |at: usize| (network[at] ^ name[at]) & mask[at] == 0;
            Some(network.len() == name.len() && (0..name.len()).all(is_same))
        }
        _ => None,
    }
}

/// Whether the `host` of a URI matches the X.509 name constraint `base`. A base is one host, or all
/// its subdomains if it starts with a dot.
fn contains_host(base: &[u8], host: &[u8]) -> bool {
    strip_suffix(host, base).is_some_and(|labels| labels.is_empty() != base.starts_with(b"."))
}

/// Removes `suffix` from `name`, ignoring ASCII case.
fn strip_suffix<'a>(name: &'a [u8], suffix: &[u8]) -> Option<&'a [u8]> {
    let (start, end) = name.split_at(name.len().checked_sub(suffix.len())?);
    end.eq_ignore_ascii_case(suffix).then_some(start)
}

fn split_address(address: &[u8]) -> Option<(&[u8], &[u8])> {
    let at = address.iter().rposition(|byte| *byte == b'@')?;
    Some((&address[..at], &address[at + 1..]))
}

/// Returns the host of a URI of the form `scheme://host[:port][/path]`, and rejects all others.
/// OpenSSL's versions disagree about the host of a URI with user information, an IPv6 address, or a
/// colon in the path but no port.
fn host_of(uri: &[u8]) -> Option<&str> {
    let rest = str::from_utf8(uri).ok()?.split_once(':')?.1.strip_prefix("//")?;
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    let host = match authority.split_once(':') {
        Some((host, port)) => port.parse::<u16>().ok().map(|_| host)?,
        None => (!path.contains(':')).then_some(authority)?,
    };
    (!host.is_empty() && !host.contains(['[', '?', '#']) && !rest.contains(['@', '\0']))
        .then_some(host)
}
