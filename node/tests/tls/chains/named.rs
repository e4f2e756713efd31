//! One hierarchy for each rule, with the expected verdict and log message.

use super::comparison::{Comparison, Side, VERSIONS};
use super::hierarchy::Location::{Both, File, Nowhere, Sent};
use super::hierarchy::{FUTURE, PAST, Spec, ca, leaf, root};
use Verdict::{Accepted, OnlyRedisAccepts, Rejected};

/// The expected outcome when Redis and Ringfort verify a certificate chain. A variant's string must
/// appear in Ringfort's log message for the rejection.
#[derive(Clone, Copy, Debug)]
enum Verdict {
    Accepted,
    Rejected(&'static str),
    /// Redis accepts the certificate chain, but Ringfort rejects it and logs this reason.
    /// `docs/differences.md` lists each such difference.
    OnlyRedisAccepts(&'static str),
}

const UNKNOWN: Verdict = Rejected("not issued by a trusted CA");
const NOT_CA: Verdict = Rejected("lacks CA:TRUE");
const NO_ROOT: Verdict = Rejected("its root CA is not");
const EXTENDED_USAGE: Verdict = Rejected("extended key usage that excludes");
const USAGE: Verdict = Rejected("a key usage that excludes");
const NETSCAPE: Verdict = Rejected("nsCertType that excludes");
const OUTSIDE: Verdict = Rejected("outside the name constraints");
const UNCHECKABLE: Verdict = Rejected("cannot be checked against the name constraints");
const SETTINGS: Verdict = Rejected("trust settings that exclude");

impl Comparison {
    #[track_caller]
    fn check(&mut self, hierarchy: &[Spec], expected: Verdict) {
        self.check_sides(hierarchy, expected, expected);
    }

    #[track_caller]
    fn check_sides(&mut self, hierarchy: &[Spec], as_client: Verdict, as_primary: Verdict) {
        self.install(hierarchy);
        for version in VERSIONS {
            self.expect(hierarchy, Side::Client, version, as_client);
            self.expect(hierarchy, Side::Primary, version, as_primary);
        }
    }

    #[track_caller]
    fn expect(&self, hierarchy: &[Spec], side: Side, version: &str, expected: Verdict) {
        let (verdicts, reason) = match expected {
            Accepted => ([true, true], None),
            Rejected(reason) => ([false, false], Some(reason)),
            OnlyRedisAccepts(reason) => ([true, false], Some(reason)),
        };
        let case = format!("{side:?}, {version}, {hierarchy:?}");
        let offset = self.ours.node.log().len();
        assert_eq!(self.verdicts(side, version), verdicts, "[Redis, Ringfort] for {case}");
        if let Some(reason) = reason {
            let line = self.reason_after(offset);
            assert!(line.contains(reason), "{line} for {case}");
        }
    }

    /// Applies `change` to a root CA, and to an intermediate CA that is in the CA file or sent by
    /// the peer. Checks each chain against the expected verdicts for a client and for a primary.
    #[track_caller]
    fn check_cas(&mut self, change: impl Fn(Spec) -> Spec, client: Verdict, primary: Verdict) {
        self.check_sides(&[change(root()), ca().location(File), leaf()], client, primary);
        for location in [File, Sent] {
            self.check_sides(&[root(), change(ca().location(location)), leaf()], client, primary);
        }
    }
}

/// Regression: the extended key usage of a CA in the CA file limits the certificates below it.
#[test]
fn a_server_ca_issues_no_client_certificates() {
    let mut both = Comparison::start();
    let servers = ca().named("servers").with("extendedKeyUsage = serverAuth").location(File);
    let clients = ca().named("clients").with("extendedKeyUsage = clientAuth").location(File);
    let under = |at| [root(), servers.clone(), clients.clone().issued_by(0), leaf().issued_by(at)];
    both.check_sides(&under(1), Rejected("\"servers\" has an extended key usage"), Accepted);
    both.check_sides(&under(2), Accepted, EXTENDED_USAGE);
    for (usage, client, primary) in [
        ("serverAuth", EXTENDED_USAGE, Accepted),
        ("critical, clientAuth, serverAuth", Accepted, Accepted),
        ("anyExtendedKeyUsage", EXTENDED_USAGE, EXTENDED_USAGE),
        ("msSGC", EXTENDED_USAGE, Accepted),
    ] {
        let line = format!("extendedKeyUsage = {usage}");
        both.check_cas(|it| it.with(&line), client, primary);
        both.check_sides(&[root(), leaf().with(&line)], client, primary);
        both.check_sides(&[root().with(&line)], client, primary);
    }
}

/// Regression: the key usage and `nsCertType` of a peer's certificate must allow its role in the
/// TLS connection, client or server.
#[test]
fn a_leaf_must_be_usable_for_its_side() {
    let mut both = Comparison::start();
    for (line, client, primary) in [
        ("keyUsage = critical, digitalSignature", Accepted, Accepted),
        ("keyUsage = keyEncipherment", USAGE, Accepted),
        ("keyUsage = keyAgreement", Accepted, Accepted),
        ("keyUsage = keyCertSign, nonRepudiation", USAGE, USAGE),
        ("nsCertType = server", NETSCAPE, Accepted),
        ("nsCertType = critical, client", Accepted, NETSCAPE),
    ] {
        both.check_sides(&[root(), leaf().key("rsa:2048").with(line)], client, primary);
    }
    both.check(&[root().with("keyUsage = keyCertSign")], USAGE);
    let agrees = [root(), leaf().with("keyUsage = keyAgreement")];
    both.install(&agrees);
    both.expect(&agrees, Side::Primary, "TLSv1.2", USAGE);
    both.expect(&agrees, Side::Primary, "TLSv1.3", Accepted);
    both.expect(&agrees, Side::Client, "TLSv1.2", Accepted);
}

/// Regression: every issuer in a certificate chain must be a CA with keyCertSign and room in its
/// path length. The peer's own certificate may be a CA.
#[test]
fn issuers_must_be_allowed_to_issue() {
    let mut both = Comparison::start();
    let no_signing = Rejected("lacks keyCertSign");
    both.check_cas(|it| it.with("keyUsage = digitalSignature, cRLSign"), no_signing, no_signing);
    both.check_cas(|it| it.with("basicConstraints = CA:false"), NOT_CA, NOT_CA);
    both.check_cas(|it| it.without("basicConstraints"), NOT_CA, NOT_CA);
    both.check_cas(|it| it.with("nsCertType = emailCA"), Accepted, Accepted);
    both.check(&[root(), ca()], Accepted);
    both.check(&[root(), ca().location(Both)], Accepted);

    let limit = |length| format!("basicConstraints = CA:true, pathlen:{length}");
    for location in [File, Sent] {
        let lower = ca().named("lower").location(location);
        let upper = ca().with(&limit(0)).location(File);
        both.check(&[root().with(&limit(0)), lower.clone(), leaf()], Rejected("pathlen:0"));
        both.check(&[root(), upper, lower.clone(), leaf()], Rejected("pathlen:0"));
        both.check(&[root().with(&limit(1)), lower.clone(), leaf()], Accepted);
        both.check(&[root().with(&limit(1000)), lower, leaf()], Accepted);
    }
    both.check(&[root().with(&limit(0)), ca()], Accepted);
    let rollover = ca().named("root").key("ec:new");
    both.check(&[root().with(&limit(0)), rollover, leaf()], Accepted);

    for (line, as_root) in [
        ("keyUsage = keyCertSign", Accepted),
        ("nsCertType = sslCA", Accepted),
        ("nsCertType = emailCA", NETSCAPE),
    ] {
        let old = |spec: Spec| spec.without("basicConstraints").with(line);
        both.check(&[old(root()), leaf()], as_root);
        both.check(&[root(), old(ca()), leaf()], NOT_CA);
    }
    both.check(&[root().version_1(), ca(), leaf().version_1()], Accepted);
    both.check(&[root(), ca().version_1().location(File), leaf()], NOT_CA);
}

/// Regression: a certificate chain must reach a root in the CA file, and every certificate in it
/// must be within its validity period.
#[test]
fn a_chain_must_reach_a_valid_root() {
    let mut both = Comparison::start();
    for (years, reason) in [(PAST, "has expired"), (FUTURE, "is not valid yet")] {
        both.check_cas(|it| it.years(years), Rejected(reason), Rejected(reason));
        both.check(&[root(), leaf().years(years)], Rejected(reason));
    }
    both.check(&[root().years((1960, 9999)), leaf()], Accepted);
    both.check(&[root().location(Nowhere), ca().location(File), leaf()], NO_ROOT);
    both.check(&[root().location(Sent), ca().location(Both), leaf()], NO_ROOT);
    both.check(&[root(), ca(), ca().named("lower").location(Both), leaf()], NO_ROOT);
    both.check(&[root().location(Sent), ca(), leaf()], UNKNOWN);
    both.check(&[root().location(Nowhere), leaf().location(Both)], UNKNOWN);
    both.check(&[root(), ca().location(Nowhere), leaf()], UNKNOWN);
    both.check(&[root().location(Both), ca().location(Both), leaf()], Accepted);
    let deep = (0..8).map(|level| ca().named(&format!("level{level}")));
    both.check(&Vec::from_iter([root()].into_iter().chain(deep).chain([leaf()])), Accepted);
}

#[test]
fn the_same_issuer_is_chosen_among_several() {
    let mut both = Comparison::start();
    // Renewed CAs.
    both.check(&[root().years(PAST), root(), leaf()], Accepted);
    both.check(&[root(), ca().years(PAST), ca().issued_by(0).location(File), leaf()], Accepted);
    let stale = ca().years(PAST).location(File);
    both.check(&[root(), stale, ca().issued_by(0), leaf()], Rejected("has expired"));
    // A root that an expired root has cross-signed.
    let (old, crossed) = (root().named("old").years(PAST), ca().named("root"));
    both.check(&[old.clone(), crossed.clone(), root(), leaf()], Accepted);
    both.check(&[old, crossed, leaf()], Rejected("\"old\" has expired"));
    // Two CAs that have only signed each other.
    let cycle =
        [root().location(Nowhere), ca().location(File), ca().named("root").location(File), leaf()];
    both.check(&cycle, NO_ROOT);
    // One name with two keys.
    let rotated = root().key("ec:new");
    both.check(&[root(), rotated.clone(), leaf()], Accepted);
    both.check(&[root(), rotated, leaf().version_1()], Rejected("is not signed by the first"));
    both.check(&[root(), root().key("ed25519:new"), leaf().version_1()], Accepted);
    let by_serial = leaf().with("authorityKeyIdentifier = issuer:always");
    both.check(&[root(), by_serial.clone()], Accepted);
    both.check(&[root(), root().years((2021, 2120)).location(Nowhere), by_serial], UNKNOWN);
    // A leaf with the name of its CA.
    let namesake = leaf().subject("/O=Test/CN=root");
    both.check(&[root(), namesake.clone().with("authorityKeyIdentifier = keyid")], Accepted);
    both.check(&[root(), namesake.version_1()], Rejected("names itself as its issuer"));
    let respelled = root().subject("/O= TEST /CN=Root").location(Nowhere);
    both.check(&[root(), respelled, leaf()], Accepted);
}

/// Regression: the X.509 name constraints of every CA in a chain apply to the certificates below
/// it, including the peer's common name.
#[test]
fn names_must_satisfy_the_constraints_of_every_ca() {
    let mut both = Comparison::start();
    let constrained = |spec: Spec, list: &str| spec.with(&format!("nameConstraints = {list}"));
    let with_names = |names: &str| leaf().with(&format!("subjectAltName = {names}"));
    let with_cn = |name: &str| leaf().subject(&format!("/CN={name}"));
    const DNS: &str = "critical, permitted;DNS:example.test";
    const IP: &str = "permitted;IP:10.0.0.0/255.0.0.0";
    const URI: &str = "permitted;URI:.example.test";
    const EMAIL: &str = "permitted;email:example.test";
    for (constraints, peer, expected) in [
        (DNS, with_names("DNS:a.Example.test, DNS:example.test, IP:10.0.0.1"), Accepted),
        (DNS, with_names("DNS:a.example.test, DNS:badexample.test"), OUTSIDE),
        (DNS, with_cn("other.test"), OUTSIDE),
        (DNS, with_cn("other.test").version_1(), OUTSIDE),
        (DNS, with_cn("a.example.test/CN=other.test"), OUTSIDE),
        (DNS, with_cn("other.test").with("subjectAltName = IP:10.0.0.1"), OUTSIDE),
        (DNS, with_cn("other.test").with("subjectAltName = DNS:example.test"), Accepted),
        (DNS, with_cn("a.example.test").version_1(), Accepted),
        (DNS, with_cn("alice/CN=A. Smith/CN=*.other.test"), Accepted),
        ("permitted;DNS:.example.test", with_names("DNS:example.test"), OUTSIDE),
        ("excluded;DNS:example.test", with_cn("a.example.test"), OUTSIDE),
        (IP, with_names("IP:10.1.2.3"), Accepted),
        (IP, with_names("IP:127.0.0.1"), OUTSIDE),
        (IP, with_names("IP:::1"), OUTSIDE),
        (URI, with_names("URI:spiffe://a.example.test/redis"), Accepted),
        (URI, with_names("URI:spiffe://example.test:1/redis"), OUTSIDE),
        (URI, with_names("URI:urn:alice"), UNCHECKABLE),
        (EMAIL, with_names("email:alice@example.test"), Accepted),
        (EMAIL, with_names("email:alice@a.example.test"), OUTSIDE),
        (EMAIL, with_cn("alice/emailAddress=alice@other.test"), OUTSIDE),
        ("permitted;dirName:test", leaf(), Accepted),
        ("permitted;dirName:other", leaf(), OUTSIDE),
        ("excluded;dirName:other", with_names("dirName:other"), OUTSIDE),
        ("permitted;RID:1.2.3", with_names("RID:1.2.3"), UNCHECKABLE),
        (URI, with_names("URI:redis://me@a.example.test"), OnlyRedisAccepts("cannot be checked")),
    ] {
        both.check(&[constrained(root(), constraints), ca().location(File), peer], expected);
    }
    let outside = with_names("DNS:other.test");
    both.check(&[root(), constrained(ca(), DNS), outside], OUTSIDE);
    let named_ca = ca().with("subjectAltName = DNS:other.test");
    both.check(&[constrained(root(), DNS), named_ca, leaf()], OUTSIDE);
    both.check(&[constrained(root(), DNS), ca().named("other.test"), leaf()], Accepted);
}

/// Regression: a critical X.509 extension is accepted exactly if OpenSSL knows it, at every level
/// of a certificate chain. Malformed extensions are rejected.
#[test]
fn extensions_are_understood_or_rejected() {
    let mut both = Comparison::start();
    let (critical, malformed) = (Rejected("unsupported critical"), Rejected("malformed"));
    for (line, expected) in [
        ("1.2.3.4 = critical, ASN1:NULL", critical),
        ("2.25.329800735698586629295641978511506172918 = ASN1:NULL", Accepted),
        ("certificatePolicies = critical, 1.2.3.4", Accepted),
        ("policyConstraints = critical, requireExplicitPolicy:0", Accepted),
        ("subjectAltName = DER:30:04:02:02:01:01", malformed),
    ] {
        both.check_cas(|it| it.with(line), expected, expected);
        both.check(&[root(), leaf().with(line)], expected);
    }
    for (line, expected) in [
        ("inhibitAnyPolicy = critical, 0", Accepted),
        ("policyMappings = critical, 1.2.3:1.2.4", Accepted),
        ("crlDistributionPoints = critical, URI:http://example.test/crl", Accepted),
        ("subjectAltName = critical, DNS:bücher.test", Accepted),
        ("issuerAltName = critical, DNS:example.test", critical),
        ("subjectKeyIdentifier = critical, hash", critical),
        ("proxyCertInfo = language:id-ppl-anyLanguage", critical),
        ("keyUsage = DER:05:00", malformed),
        ("crlDistributionPoints = DER:30:02:30:00", malformed),
        ("basicConstraints = DER:30:06:01:01:ff:02:01:ff", malformed),
        ("sbgp-autonomousSysNum = AS:64496", Rejected("RFC 3779")),
    ] {
        both.check(&[root(), leaf().with(line)], expected);
    }
    let resources = "sbgp-autonomousSysNum = critical, AS:64496";
    both.check(&[root().with(resources), leaf()], Accepted);
    both.check(&[root().with(resources), leaf().with(resources)], OnlyRedisAccepts("RFC 3779"));
}

#[test]
fn weak_keys_and_signatures_are_rejected() {
    let mut both = Comparison::start();
    const KEY: &str = "weak or unsupported key";
    const SIGNATURE: &str = "weak or unsupported signature";
    both.check_cas(|it| it.key("rsa:1024"), Rejected(KEY), Rejected(KEY));
    for key in ["rsa:2048", "curve:P-384", "curve:P-521", "ed25519:root"] {
        both.check(&[root().key(key), leaf()], Accepted);
    }
    for key in ["ed448:root", "curve:secp256k1", "rsa-pss:root"] {
        both.check(&[root().key(key), leaf()], OnlyRedisAccepts(KEY));
    }
    for (signature, expected) in [
        ("-md sha1", Rejected(SIGNATURE)),
        ("-md md5", Rejected(SIGNATURE)),
        ("-md sha512", Accepted),
        ("-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest", Accepted),
        ("-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:max", OnlyRedisAccepts(SIGNATURE)),
        ("-md sha224", OnlyRedisAccepts(SIGNATURE)),
    ] {
        let rsa = root().key("rsa:2048");
        both.check(&[rsa.clone(), ca().signature(signature).location(File), leaf()], expected);
        both.check(&[rsa.signature(signature), leaf()], Accepted);
    }
}

/// Regression: `TRUSTED CERTIFICATE` PEM sections in the CA file are read, and their trusted and
/// rejected purposes apply as in OpenSSL.
#[test]
fn trust_settings_in_the_ca_file_apply() {
    let mut both = Comparison::start();
    for (trust, client, primary) in [
        ("-setalias name", Accepted, Accepted),
        ("-addtrust clientAuth", Accepted, SETTINGS),
        ("-addtrust anyExtendedKeyUsage -addreject clientAuth", SETTINGS, Accepted),
        ("-addreject anyExtendedKeyUsage", SETTINGS, SETTINGS),
        ("-addreject emailProtection", Accepted, Accepted),
    ] {
        both.check_sides(&[root().trust(trust), leaf()], client, primary);
        both.check_sides(&[root(), ca().location(Both).trust(trust), leaf()], client, primary);
        both.check_sides(&[root().trust(trust)], client, primary);
    }
    let (absent, anchor) = (root().location(Nowhere), ca().location(File));
    both.check(&[absent.clone(), anchor.clone().trust("-setalias name"), leaf()], NO_ROOT);
    let anchor = anchor.trust("-addtrust anyExtendedKeyUsage");
    both.check(&[absent.clone(), anchor.clone(), leaf()], Accepted);
    let for_email = anchor.clone().with("extendedKeyUsage = emailProtection");
    both.check(&[absent.clone(), for_email, leaf()], Accepted);
    both.check(&[absent, anchor.years(PAST), leaf()], OnlyRedisAccepts("has expired"));
}
