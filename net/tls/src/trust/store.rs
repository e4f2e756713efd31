//! The configured CA certificates, and the search for the issuers of a certificate.
//!
//! Like OpenSSL, the search picks one issuer at each step and never backtracks. Trying other paths
//! would admit peers that Redis rejects, and would let a peer cause exponential work.

use rustls::pki_types::UnixTime;

use super::chain::{Chain, Purpose};
use super::check_time;
use crate::certificate::Certificate;

/// The maximum length of a certificate chain: OpenSSL's default verification depth, plus the leaf
/// and the root.
const CHAIN_LENGTH_MAX: usize = 102;

#[derive(Debug)]
pub(crate) struct Store(Vec<Certificate>);

impl Store {
    pub fn new(certificates: Vec<Certificate>) -> Store {
        Store(certificates)
    }

    /// Whether the CA store has certificates, but no trust anchor at which a chain may end.
    pub fn lacks_anchor(&self) -> bool {
        let is_anchor = |certificate: &Certificate| {
            certificate.is_self_signed()
                || Purpose::BOTH.iter().any(|p| p.trust_setting(certificate) == Some(true))
        };
        !self.0.is_empty() && !self.0.iter().any(is_anchor)
    }

    /// Builds a certificate chain by following issuers from `leaf` as far as possible, without
    /// verifying anything. The local CA store takes precedence over the certificates that the peer
    /// `sent`, and once the chain has reached the store it stays there.
    pub fn build_chain<'a>(
        &'a self,
        leaf: &'a Certificate,
        sent: &'a [Certificate],
        now: UnixTime,
    ) -> Chain<'a> {
        let mut chain = Chain { certificates: vec![leaf], sent_count: 1, is_shadowed: false };
        let mut last = leaf;
        while !last.is_self_signed() && chain.certificates.len() < CHAIN_LENGTH_MAX {
            let is_new = |candidate: &&Certificate| {
                chain.certificates.iter().all(|old| old.der != candidate.der)
            };
            last = match best_issuer(last, self.0.iter(), now) {
                Some(issuer) if is_new(&issuer) => issuer,
                None if chain.sent_count == chain.certificates.len() => {
                    let unused = sent.iter().filter(is_new);
                    let Some(issuer) = best_issuer(last, unused, now) else { break };
                    chain.sent_count += 1;
                    issuer
                }
                _ => break,
            };
            chain.certificates.push(last);
        }
        // A self-signed certificate from the peer counts only if the store has an exact copy.
        if chain.sent_count == chain.certificates.len() && last.is_self_signed() {
            match best_issuer(last, self.0.iter(), now) {
                Some(copy) if copy.der == last.der => {
                    chain.sent_count -= 1;
                    chain.certificates[chain.sent_count] = copy;
                }
                other => chain.is_shadowed = other.is_some(),
            }
        }
        chain
    }
}

/// Finds the issuer of `subject` among `candidates`: the first match that is currently valid, or
/// else any match, so that the error can name it.
fn best_issuer<'a>(
    subject: &Certificate,
    candidates: impl Iterator<Item = &'a Certificate>,
    now: UnixTime,
) -> Option<&'a Certificate> {
    let matches = candidates.filter(|issuer| subject.names_as_issuer(issuer));
    matches
        .min_by_key(|issuer| (issuer.extensions.defect.is_some(), check_time(issuer, now).is_err()))
}
