//! Test certificates, created with the `openssl` command as users create theirs. All functions
//! panic on failure.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::{env, fs, process};

use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use crate::private_key;
use crate::{Established, HandshakeProgress, Identity, PeerKind, TlsContext, TlsError, TlsOptions};

/// A temporary directory of `NAME.crt` and `NAME.key` files. It is deleted on drop.
pub struct CertificateDirectory(PathBuf);

/// The properties of a test certificate to issue.
#[derive(Clone, Copy)]
pub struct CertificateSpec<'a> {
    /// The name of the issuing certificate, or `None` for a self-signed one.
    pub issuer: Option<&'a str>,
    /// The test certificate's common name. `None` uses the name of its file.
    pub common_name: Option<&'a str>,
    /// Extensions in the syntax of x509v3_config(5). Without any, OpenSSL up to 3.1 creates a
    /// version 1 certificate.
    pub extensions: &'a str,
    /// A test certificate's validity period as two calendar years: from January 1 of the first to
    /// January 1 of the second.
    pub years: (u32, u32),
    /// The test certificate's key type, as the argument of OpenSSL's `-newkey`.
    pub key: &'a str,
}

/// The default properties of a test certificate: issued by the test CA `ca`, and valid for either
/// side of a localhost connection.
pub const USUAL: CertificateSpec = CertificateSpec {
    issuer: Some("ca"),
    common_name: None,
    extensions: "subjectAltName = DNS:localhost, IP:127.0.0.1",
    years: (2020, 2120),
    key: "ec -pkeyopt ec_paramgen_curve:P-256",
};
pub const AUTHORITY: CertificateSpec = CertificateSpec {
    issuer: None,
    extensions: "basicConstraints = critical, CA:true\nkeyUsage = keyCertSign, digitalSignature",
    ..USUAL
};
pub const EXPIRED: CertificateSpec = CertificateSpec { years: (2020, 2021), ..USUAL };

/// The configuration for `openssl ca`, the only command that accepts explicit dates in all
/// versions.
const CONFIGURATION: &str = "[ca]\ndefault_ca = own\n[own]\ndatabase = index\nnew_certs_dir = .\nrand_serial = yes\n\
    unique_subject = no\ndefault_md = default\npolicy = names\n[names]\ncommonName = supplied\n";

impl CertificateDirectory {
    /// Creates the directory with a CA named `ca`, and the certificates `node` and `client` issued
    /// by it.
    pub fn create() -> CertificateDirectory {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let name = format!("ringfort-tls-{}-{}", process::id(), NEXT.fetch_add(1, Relaxed));
        let directory = CertificateDirectory(env::temp_dir().join(name));
        fs::create_dir_all(&directory.0).unwrap();
        directory.write("index", "");
        directory.write("ca.conf", CONFIGURATION);
        directory.issue("ca", AUTHORITY);
        directory.issue("node", USUAL);
        directory.issue("client", USUAL);
        directory
    }

    pub fn issue(&self, name: &str, wish: CertificateSpec) {
        let CertificateSpec { key, years: (from, to), .. } = wish;
        let subject = wish.common_name.unwrap_or(name);
        self.openssl(&format!(
            "req -new -newkey {key} -nodes -subj /CN={subject} -keyout {name}.key -out request"
        ));
        let signer = match wish.issuer {
            Some(issuer) => format!("-cert {issuer}.crt -keyfile {issuer}.key"),
            None => format!("-selfsign -keyfile {name}.key"),
        };
        self.write("extensions", wish.extensions);
        let extensions = if wish.extensions.is_empty() { "" } else { "-extfile extensions" };
        self.openssl(&format!(
            "ca -config ca.conf -batch -notext -in request -out {name}.crt {signer} {extensions} \
             -startdate {from}0101000000Z -enddate {to}0101000000Z"
        ));
    }

    /// Runs `openssl` with these space-separated arguments in this directory, and returns its
    /// output.
    pub fn openssl(&self, words: &str) -> String {
        self.openssl_with(words.split_whitespace())
    }

    /// Like [`CertificateDirectory::openssl`], for arguments that contain spaces.
    pub fn openssl_with<'a>(&self, arguments: impl Iterator<Item = &'a str>) -> String {
        let mut command = Command::new("openssl");
        let output = command.args(arguments).current_dir(&self.0).output().unwrap();
        assert!(
            output.status.success(),
            "{command:?}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8(output.stdout).unwrap()
    }

    pub fn path(&self, file: &str) -> String {
        self.0.join(file).into_os_string().into_string().unwrap()
    }

    pub fn text(&self, file: &str) -> String {
        fs::read_to_string(self.0.join(file)).unwrap()
    }

    pub fn write(&self, file: &str, text: &str) {
        fs::write(self.0.join(file), text).unwrap();
    }

    /// Returns TLS options that present the test certificate `name` and trust the test CA.
    pub fn options(&self, name: &str) -> TlsOptions {
        let [certificate_file, key_file] =
            ["crt", "key"].map(|extension| self.0.join(format!("{name}.{extension}")));
        TlsOptions {
            identity: Identity { certificate_file, key_file, pass_phrase: None },
            authorities_file: Some(self.0.join("ca.crt")),
            session_lifetime_s: 300,
            ..TlsOptions::default()
        }
    }

    pub fn context(&self, name: &str) -> TlsContext {
        TlsContext::load(self.options(name)).unwrap()
    }
}

impl Drop for CertificateDirectory {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Makes `context` present the DER certificates `chain` and sign with the PEM `key`, even if they
/// are malformed or do not match.
pub fn present(context: &mut TlsContext, chain: &[Vec<u8>], key: &str) {
    let key = any_supported_type(&private_key::parse(key, None).unwrap()).unwrap();
    let chain = chain.iter().map(|der| der.clone().into()).collect();
    let shown = Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key)));
    Arc::make_mut(&mut context.outgoing).client_auth_cert_resolver = shown.clone();
    Arc::make_mut(&mut context.for_clients).cert_resolver = shown;
}

/// Creates a stock rustls client on `socket`, which shares no record layer code with this crate. It
/// performs the handshake on first use.
pub fn client<S: Read + Write>(context: &TlsContext, socket: S) -> ClientStream<S> {
    let name = "localhost".try_into().unwrap();
    ClientStream::new(
        rustls::ClientConnection::new(context.outgoing.clone(), name).unwrap(),
        socket,
    )
}

pub type ClientStream<S> = rustls::StreamOwned<rustls::ClientConnection, S>;

/// One end of an in-memory connection.
#[derive(Default)]
pub struct Wire {
    pub input: VecDeque<u8>,
    pub output: Vec<u8>,
}

impl Wire {
    pub fn exchange(&mut self, other: &mut Wire) {
        self.input.extend(other.output.drain(..));
        other.input.extend(self.output.drain(..));
    }
}

impl Read for Wire {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.input.is_empty() {
            Err(io::ErrorKind::WouldBlock.into())
        } else {
            self.input.read(buffer)
        }
    }
}

impl Write for Wire {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.output.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Performs a handshake in memory. Returns the client's and the server's result, or the first error
/// that either side reports.
pub fn perform_handshake(
    client: &TlsContext,
    server: &TlsContext,
    callers: PeerKind,
) -> Result<[Established; 2], TlsError> {
    let mut client = client.connect("localhost")?;
    let mut server = server.accept(callers)?;
    let mut near = Wire::default();
    let mut far = Wire::default();
    loop {
        let progress = [client.advance(&mut near)?, server.advance(&mut far)?];
        near.exchange(&mut far);
        if progress == [HandshakeProgress::Done; 2] {
            let mut client = client.finish()?;
            client.unread.extend(near.input);
            return Ok([client, server.finish()?]);
        }
    }
}
