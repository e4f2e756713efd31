//! Selects protocol versions and cipher suites from lists in OpenSSL's syntax. Only the suites that
//! rustls has are available: ECDHE with AES-GCM or ChaCha20. Names of other suites select nothing,
//! as in an OpenSSL built without them.
//!
//! Source: openssl-ciphers(1), "CIPHER LIST FORMAT" and "CIPHER STRINGS".

use ringfort_sort::ColdSort;
use rustls::crypto::aws_lc_rs::cipher_suite::*;
use rustls::version::{TLS12, TLS13};
use rustls::{SupportedCipherSuite, SupportedProtocolVersion};

/// The supported TLS 1.3 suites, in OpenSSL's order of preference.
static OF_TLS_13: [(&str, &SupportedCipherSuite); 3] = [
    ("TLS_AES_256_GCM_SHA384", &TLS13_AES_256_GCM_SHA384),
    ("TLS_CHACHA20_POLY1305_SHA256", &TLS13_CHACHA20_POLY1305_SHA256),
    ("TLS_AES_128_GCM_SHA256", &TLS13_AES_128_GCM_SHA256),
];
static OF_TLS_12: [(&str, &SupportedCipherSuite); 6] = [
    ("ECDHE-ECDSA-AES256-GCM-SHA384", &TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384),
    ("ECDHE-RSA-AES256-GCM-SHA384", &TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384),
    ("ECDHE-ECDSA-CHACHA20-POLY1305", &TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256),
    ("ECDHE-RSA-CHACHA20-POLY1305", &TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256),
    ("ECDHE-ECDSA-AES128-GCM-SHA256", &TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256),
    ("ECDHE-RSA-AES128-GCM-SHA256", &TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256),
];

/// Parses `tls-protocols` into the TLS versions to enable. An empty list enables 1.2 and 1.3. Older
/// versions are ignored, but listing only those is an error, as is an unknown word.
pub(crate) fn versions(list: &str) -> Result<Vec<&'static SupportedProtocolVersion>, String> {
    let mut versions = Vec::new();
    for word in list.split_whitespace() {
        match word.to_ascii_lowercase().as_str() {
            "tlsv1" | "tlsv1.1" => {}
            "tlsv1.2" => versions.push(&TLS12),
            "tlsv1.3" => versions.push(&TLS13),
            _ => {
                let advice = "Use TLSv1.2, TLSv1.3 or both";
                return Err(format!("Invalid tls-protocols: '{word}'. {advice}"));
            }
        }
    }
    match versions[..] {
        [] if list.trim().is_empty() => Ok(vec![&TLS13, &TLS12]),
        [] => Err("Invalid tls-protocols: versions before TLSv1.2 are not supported".to_owned()),
        _ => Ok(versions),
    }
}

/// Returns the cipher suites that `ciphers` selects if `version` is TLS 1.2, or that `ciphersuites`
/// selects if it is TLS 1.3, in the list's order. An empty list selects all. Fails if the list
/// selects none.
pub(crate) fn suites(
    version: &SupportedProtocolVersion,
    ciphers: &str,
    ciphersuites: &str,
) -> Result<Vec<SupportedCipherSuite>, String> {
    let (directive, list, known, names) = if *version == TLS13 {
        let names = ciphersuites.split(':').map(str::trim).collect();
        ("tls-ciphersuites", ciphersuites, &OF_TLS_13[..], names)
    } else {
        ("tls-ciphers", ciphers, &OF_TLS_12[..], chosen_by(ciphers))
    };
    let all: Vec<&str> = known.iter().map(|(name, _)| *name).collect();
    let names = if list.is_empty() { &all } else { &names };
    let found = names.iter().filter_map(|name| known.iter().find(|(own, _)| own == name));
    let found: Vec<_> = found.map(|(_, suite)| **suite).collect();
    if found.is_empty() {
        let all = all.join(", ");
        return Err(format!("{directive} '{list}' selects none of the supported {all}"));
    }
    Ok(found)
}

fn chosen_by(list: &str) -> Vec<&'static str> {
    // Disabled suites keep a position in the order, which applies if they are enabled again.
    let mut suites: Vec<(&str, bool)> = OF_TLS_12.iter().map(|(name, _)| (*name, false)).collect();
    for rule in list.split([':', ',', ';', ' ']) {
        let (rule, commands) = rule.split_once('@').unwrap_or((rule, ""));
        let words = rule.strip_prefix(['!', '-', '+']).unwrap_or(rule);
        let is_meant = |name: &str| words.split('+').all(|word| stands_for(word, name));
        match rule.bytes().next() {
            Some(b'!') => suites.retain(|(name, _)| !is_meant(name)),
            Some(b'+') => suites.cold_sort_by_key(|(name, is_on)| *is_on && is_meant(name)),
            Some(b'-') => {
                suites.cold_sort_by_key(|(name, is_on)| !(*is_on && is_meant(name)));
                suites.iter_mut().for_each(|(name, is_on)| *is_on &= !is_meant(name));
            }
            _ => {
                suites.cold_sort_by_key(|(name, is_on)| !*is_on && is_meant(name));
                suites.iter_mut().for_each(|(name, is_on)| *is_on |= is_meant(name));
            }
        }
        if commands.contains("STRENGTH") {
            suites.cold_sort_by_key(|(name, is_on)| is_on.then(|| name.contains("AES128")));
        }
    }
    suites.into_iter().filter_map(|(name, is_on)| is_on.then_some(name)).collect()
}

fn stands_for(word: &str, suite: &str) -> bool {
    match word {
        "DEFAULT" | "ALL" | "HIGH" | "TLSv1.2" => true,
        "ECDH" | "ECDHE" | "EECDH" | "kECDHE" | "kEECDH" => true,
        // Plain `RSA` is the key exchange.
        "aRSA" => suite.contains("RSA"),
        "aECDSA" => suite.contains("ECDSA"),
        "AESGCM" | "FIPS" => suite.contains("GCM"),
        "ECDSA" | "AES" | "AES128" | "AES256" | "CHACHA20" => suite.contains(word),
        name => name == suite,
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use proptest::prelude::*;

    use super::*;

    fn check_beside_openssl(list: &str) {
        let output = Command::new("openssl").args(["ciphers", "--", list]).output().unwrap();
        let theirs = String::from_utf8(output.stdout).unwrap();
        let theirs =
            theirs.trim().split(':').filter(|name| OF_TLS_12.iter().any(|own| own.0 == *name));
        assert_eq!(chosen_by(list), theirs.collect::<Vec<_>>(), "{list}");
    }

    #[test]
    fn usual_lists_choose_what_openssl_chooses() {
        check_beside_openssl("DEFAULT:!MEDIUM");
        check_beside_openssl("DEFAULT@SECLEVEL=2");
        check_beside_openssl("HIGH:!aNULL:!MD5:!RSA:!SHA256");
        check_beside_openssl("EECDH+AESGCM:EDH+AESGCM, EECDH+CHACHA20");
        check_beside_openssl("ECDHE-RSA-AES128-GCM-SHA256:AES256-SHA:ECDHE-RSA-AES256-GCM-SHA384");
    }

    proptest! {
        #[test]
        fn random_lists_choose_what_openssl_chooses(
            list in "(([-+!]?(ALL|HIGH|ECDHE|aRSA|RSA|ECDSA|AES128|AESGCM|CHACHA20|SHA384)(\\+(AES256|aRSA|AES))?|@STRENGTH):){1,6}",
        ) {
            check_beside_openssl(&list);
        }
    }

    #[test]
    fn list_that_selects_nothing_is_an_error() {
        assert!(suites(&TLS12, "AES128-SHA256", "").unwrap_err().contains("ECDHE-RSA-AES128-GCM"));
        assert!(
            suites(&TLS13, "", "TLS_AES_128_CCM_SHA256").unwrap_err().contains("tls-ciphersuites")
        );
        assert_eq!(suites(&TLS13, "AES128-SHA256", "").unwrap().len(), 3);
        assert_eq!(versions("TLSv1.1 tlsv1.2"), Ok(vec![&TLS12]));
        assert!(versions("TLSv1 TLSv1.1").is_err() && versions("TLSv1.2 SSLv3").is_err());
    }
}
