//! Describes CA hierarchies and has the `openssl` command issue them.

use std::collections::HashMap;
use std::path::Path;

use crate::common::tls::CertificateDirectory;

/// Where the verifying server can get a test certificate, such as its CA file or the chain that the
/// peer sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Location {
    File,
    Sent,
    Both,
    Nowhere,
}

/// Describes one X.509 certificate for a test to issue. A CA hierarchy is a list of these that ends
/// with the peer's certificate.
#[derive(Clone, Debug)]
pub struct Spec {
    subject: String,
    /// The test certificate's extensions, as lines of x509v3_config(5). Without any, the
    /// certificate has version 1.
    extensions: Vec<String>,
    pub years: (u32, u32),
    /// The test certificate's key, as `TYPE:LABEL`. Certificates with the same value share a key.
    key: String,
    /// The options of `openssl ca` that select how the test certificate is signed.
    signature: &'static str,
    issuer: Issuer,
    pub location: Location,
    /// The options of `openssl x509` that make the test certificate a `TRUSTED CERTIFICATE` in the
    /// CA file.
    pub trust: &'static str,
}

#[derive(Clone, Copy, Debug)]
enum Issuer {
    Itself,
    Previous,
    At(usize),
}

pub const PAST: (u32, u32) = (2020, 2021);
pub const FUTURE: (u32, u32) = (2110, 2120);

pub fn root() -> Spec {
    Spec { issuer: Issuer::Itself, ..ca().named("root").location(Location::File) }
}

pub fn ca() -> Spec {
    leaf().named("intermediate").with("basicConstraints = critical, CA:true")
}

pub fn leaf() -> Spec {
    Spec {
        subject: "/O=Test/CN=leaf".to_owned(),
        extensions: vec!["nsComment = version 3".to_owned()],
        years: (2020, 2120),
        key: "ec:leaf".to_owned(),
        signature: "",
        issuer: Issuer::Previous,
        location: Location::Sent,
        trust: "",
    }
}

impl Spec {
    /// Sets the test certificate's common name, and gives it a key specific to that name.
    pub fn named(self, name: &str) -> Spec {
        self.subject(&format!("/O=Test/CN={name}")).key(&format!("ec:{name}"))
    }

    pub fn subject(self, subject: &str) -> Spec {
        Spec { subject: subject.to_owned(), ..self }
    }

    /// Adds an X.509 extension, given as an x509v3_config(5) line, or replaces the one with the
    /// same name.
    pub fn with(self, line: &str) -> Spec {
        let mut spec = self.without(line.split(' ').next().unwrap());
        spec.extensions.push(line.to_owned());
        spec
    }

    pub fn without(mut self, name: &str) -> Spec {
        self.extensions.retain(|line| line.split(' ').next() != Some(name));
        self
    }

    pub fn without_key_ids(self) -> Spec {
        self.with("subjectKeyIdentifier = none").with("authorityKeyIdentifier = none")
    }

    pub fn version_1(self) -> Spec {
        Spec { extensions: Vec::new(), ..self }
    }

    pub fn years(self, years: (u32, u32)) -> Spec {
        Spec { years, ..self }
    }

    pub fn key(self, key: &str) -> Spec {
        Spec { key: key.to_owned(), ..self }
    }

    pub fn signature(self, signature: &'static str) -> Spec {
        Spec { signature, ..self }
    }

    /// Makes the certificate at `index` of the test hierarchy the issuer. By default the previous
    /// one is.
    pub fn issued_by(self, index: usize) -> Spec {
        Spec { issuer: Issuer::At(index), ..self }
    }

    pub fn location(self, location: Location) -> Spec {
        Spec { location, ..self }
    }

    pub fn trust(self, trust: &'static str) -> Spec {
        Spec { trust, ..self }
    }
}

const CONFIGURATION: &str = "[ca]\ndefault_ca = own\n[own]\ndatabase = index\nnew_certs_dir = .\n\
    rand_serial = yes\nunique_subject = no\ndefault_md = default\npolicy = any\n[any]\n";

/// OpenSSL configuration sections that the test certificates' extensions can refer to.
const SECTIONS: &str = "\n[test]\nO = test\n[other]\nO = Other\n";

/// A cache of the test certificates issued so far, from their parameters to their file names. Each
/// distinct certificate is issued only once, because starting `openssl` takes most of the time.
#[derive(Default)]
pub struct Issued(HashMap<String, String>);

impl Issued {
    /// Issues the certificates of `hierarchy`. Writes the CA file `trusted.crt`, the chain that the
    /// peer sends as `peer.crt`, and its key as `peer.key`.
    pub fn write(&mut self, directory: &CertificateDirectory, hierarchy: &[Spec]) {
        let mut files: Vec<String> = Vec::new();
        let (mut trusted, mut sent) = (String::new(), String::new());
        for (index, spec) in hierarchy.iter().enumerate() {
            let signer = match spec.issuer {
                Issuer::Itself => None,
                Issuer::Previous => Some(index - 1),
                Issuer::At(index) => Some(index),
            };
            let signer = match signer {
                Some(at) => format!("-cert {} -keyfile {}.key", files[at], hierarchy[at].key),
                None => format!("-selfsign -keyfile {}.key", spec.key),
            };
            let file = self.issue(directory, spec, &signer);
            if matches!(spec.location, Location::File | Location::Both) {
                trusted += &match spec.trust {
                    "" => directory.text(&file),
                    options => directory.openssl(&format!("x509 -in {file} -trustout {options}")),
                };
            }
            if matches!(spec.location, Location::Sent | Location::Both)
                || index == hierarchy.len() - 1
            {
                sent.insert_str(0, &directory.text(&file));
            }
            files.push(file);
        }
        // A CA file must not be empty.
        directory.write(
            "trusted.crt",
            &if trusted.is_empty() { directory.text("ca.crt") } else { trusted },
        );
        directory.write("peer.crt", &sent);
        directory
            .write("peer.key", &directory.text(&format!("{}.key", hierarchy.last().unwrap().key)));
    }

    fn issue(&mut self, directory: &CertificateDirectory, spec: &Spec, signer: &str) -> String {
        let Spec { subject, key, signature, years: (from, to), .. } = spec;
        let extensions = spec.extensions.join("\n");
        let options = format!(
            "-in {key}.csr {signer} {signature} -startdate {from}0101000000Z -enddate \
             {to}0101000000Z {}",
            if extensions.is_empty() { "" } else { "-extfile extensions" }
        );
        let file = format!("{}.crt", self.0.len());
        let entry = self.0.entry(format!("{subject} {options} {extensions}"));
        let file = entry.or_insert_with(|| {
            create_key(directory, key);
            directory.write("index", "");
            directory.write("hierarchy.conf", CONFIGURATION);
            directory.write("extensions", &(extensions + SECTIONS));
            let command = format!(
                "ca -config hierarchy.conf -batch -notext -preserveDN -utf8 -out {file} {options}"
            );
            directory.openssl_with(command.split_whitespace().chain(["-subj", subject]));
            file
        });
        file.clone()
    }
}

fn create_key(directory: &CertificateDirectory, key: &str) {
    if Path::new(&directory.path(&format!("{key}.csr"))).exists() {
        return;
    }
    let algorithm = match key.split_once(':').unwrap() {
        ("ec", _) => "ec -pkeyopt ec_paramgen_curve:P-256".to_owned(),
        ("curve", name) => format!("ec -pkeyopt ec_paramgen_curve:{name}"),
        ("rsa", _) => key.to_owned(),
        (other, _) => other.to_owned(),
    };
    directory.openssl(&format!(
        "req -new -newkey {algorithm} -nodes -subj /CN=unused -keyout {key}.key -out {key}.csr"
    ));
}
