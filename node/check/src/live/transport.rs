//! A blocking byte stream to the checked server, in plain text or with TLS.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::time::Duration;

use ringfort_net::connect::connect;
use ringfort_server::os_error_text;
use ringfort_tls::{
    Cipher, ClientContext, Established, HandshakeProgress, InputEnd, PLAIN_BYTES_MAX, TlsError,
};

use super::target::{Target, TlsFiles};

/// The time limit for connecting, and for each read or write.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The CA bundles of Debian, Red Hat, SUSE and Alpine.
const SYSTEM_BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// The stream. Its errors are messages for the user.
pub struct Transport {
    socket: TcpStream,
    cipher: Option<Cipher>,
    /// The TLS records that arrived with the end of the handshake.
    unread: Vec<u8>,
}

impl Transport {
    pub fn open(target: &Target) -> Result<Transport, String> {
        let context = target.tls.as_ref().map(load_context).transpose()?;
        let socket = connect(&target.host, target.port, None, TIMEOUT);
        let socket =
            socket.map_err(|error| format!("cannot connect: {}", os_error_text(&error)))?;
        let mut socket = TcpStream::from(socket);
        socket.set_read_timeout(Some(TIMEOUT)).map_err(describe)?;
        socket.set_write_timeout(Some(TIMEOUT)).map_err(describe)?;
        socket.set_nodelay(true).map_err(describe)?;
        let Some(context) = context else {
            return Ok(Transport { socket, cipher: None, unread: Vec::new() });
        };
        let Established { cipher, unread, peer } = shake_hands(&context, &target.host, &mut socket)
            .map_err(|error| format!("the TLS handshake failed: {error}"))?;
        // Anyone can get a certificate from a public CA, so only its name identifies the server. A
        // private CA is trusted for any name, as between nodes and in redis-cli.
        let is_public = target.tls.as_ref().is_some_and(|tls| tls.authorities.is_none());
        if is_public && !peer.is_some_and(|peer| peer.is_for_host(&target.host)) {
            return Err(format!("the server's certificate is not for the host {}", target.host));
        }
        Ok(Transport { socket, cipher: Some(cipher), unread })
    }

    pub fn send(&mut self, bytes: &[u8]) -> Result<(), String> {
        let Some(cipher) = &mut self.cipher else {
            return self.socket.write_all(bytes).map_err(describe);
        };
        for part in bytes.chunks(PLAIN_BYTES_MAX) {
            let record = cipher.seal(&[part]).map_err(|error| error.to_string())?;
            self.socket.write_all(&record).map_err(describe)?;
        }
        Ok(())
    }

    /// Waits for input and returns it. The result is empty if a TLS record is still incomplete.
    pub fn receive(&mut self) -> Result<Vec<u8>, String> {
        const CLOSED: &str = "the server closed the connection";
        let mut received = std::mem::take(&mut self.unread);
        if received.is_empty() {
            received.resize(64 << 10, 0);
            match self.socket.read(&mut received) {
                Ok(0) => return Err(CLOSED.to_owned()),
                Ok(bytes) => received.truncate(bytes),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => received.clear(),
                Err(error) => return Err(describe(error)),
            }
        }
        let Some(cipher) = &mut self.cipher else { return Ok(received) };
        let opened = cipher.open(&mut received);
        let mut plain = opened.joined.map_or_else(Vec::new, |(record, at)| record[at].to_vec());
        plain.extend_from_slice(&received[opened.in_place]);
        match opened.end {
            Some(InputEnd::Failed(error)) => Err(format!("TLS failed: {error}")),
            Some(InputEnd::Closed) if plain.is_empty() => Err(CLOSED.to_owned()),
            _ => Ok(plain),
        }
    }
}

impl Drop for Transport {
    /// Ends TLS cleanly, so that the server logs no error.
    fn drop(&mut self) {
        if let Some(alert) = self.cipher.as_mut().and_then(Cipher::close) {
            let _ = self.socket.write_all(&alert);
        }
    }
}

fn load_context(files: &TlsFiles) -> Result<ClientContext, String> {
    let authorities = (files.authorities.clone())
        .or_else(|| std::env::var_os("SSL_CERT_FILE").map(PathBuf::from))
        .or_else(|| SYSTEM_BUNDLES.iter().map(PathBuf::from).find(|path| path.exists()))
        .ok_or("the system has no CA certificates; specify a CA with --cacert")?;
    ClientContext::load(authorities, files.identity.as_ref()).map_err(|error| error.0)
}

fn shake_hands(
    context: &ClientContext,
    host: &str,
    socket: &mut TcpStream,
) -> Result<Established, TlsError> {
    let mut handshake = context.connect(host)?;
    // A blocking socket reports that it would block only after its timeout.
    match handshake.advance(socket)? {
        HandshakeProgress::Done => handshake.finish(),
        HandshakeProgress::WantsRead | HandshakeProgress::WantsWrite => Err(TlsError::TimedOut),
    }
}

fn describe(error: io::Error) -> String {
    match error.kind() {
        io::ErrorKind::WouldBlock => format!("no reply within {} seconds", TIMEOUT.as_secs()),
        _ => os_error_text(&error).to_string(),
    }
}
