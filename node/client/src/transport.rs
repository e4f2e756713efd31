//! A blocking byte stream to a server, in plain text or with TLS.

use std::io::{self, Write};
use std::net::{IpAddr, TcpStream};
use std::path::PathBuf;
use std::time::Duration;

use ringfort_net::connect::connect;
use ringfort_server::os_error_text;
use ringfort_tls::{
    Cipher, ClientContext, Established, HandshakeProgress, InputEnd, PLAIN_BYTES_MAX, TlsError,
};
use rustix::buffer::spare_capacity;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::{SendFlags, send};

use crate::endpoint::TlsSettings;
use crate::{Access, Address, Failure};

const CLOSED: &str = "the server closed the connection";

/// The start of the message for a timeout.
pub const NO_REPLY: &str = "no reply within";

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
    peer_ip: IpAddr,
    timeout: Duration,
    /// The bytes that arrived with the end of the handshake, or while a send was waiting.
    unread: Vec<u8>,
}

impl Transport {
    pub fn open(address: &Address, access: &Access) -> Result<Transport, Failure> {
        let tls = access.tls.as_ref();
        let context = tls.map(load_context).transpose().map_err(Failure::Denied)?;
        let mut transport = Transport::connect(address, access.timeout).map_err(|error| {
            Failure::Fatal(format!("cannot connect: {}", os_error_text(&error)))
        })?;
        let Some((context, tls)) = context.zip(tls) else { return Ok(transport) };
        let Established { cipher, unread, peer } =
            shake_hands(&context, &address.host, &mut transport.socket)
                .map_err(|error| tls_failure("the TLS handshake failed", &error))?;
        // Anyone can get a certificate from a public CA, so only its name identifies the server. A
        // private CA is trusted for any name, as between nodes and in redis-cli.
        let hosts = [&address.host, &tls.named_host];
        let is_named = peer.is_some_and(|peer| hosts.iter().any(|host| peer.is_for_host(host)));
        if tls.authorities.is_none() && !is_named {
            let text = format!("the server's certificate is not for the host {}", address.host);
            return Err(Failure::Denied(text));
        }
        (transport.cipher, transport.unread) = (Some(cipher), unread);
        Ok(transport)
    }

    fn connect(address: &Address, timeout: Duration) -> io::Result<Transport> {
        let socket = TcpStream::from(connect(&address.host, address.port, None, timeout)?);
        socket.set_read_timeout(Some(timeout))?;
        socket.set_write_timeout(Some(timeout))?;
        socket.set_nodelay(true)?;
        let peer_ip = socket.peer_addr()?.ip();
        Ok(Transport { socket, cipher: None, peer_ip, timeout, unread: Vec::new() })
    }

    pub fn peer_ip(&self) -> IpAddr {
        self.peer_ip
    }

    pub fn send(&mut self, bytes: &[u8]) -> Result<(), String> {
        let Some(cipher) = &mut self.cipher else { return self.write(bytes) };
        let mut records = Vec::new();
        for part in bytes.chunks(PLAIN_BYTES_MAX) {
            records.extend_from_slice(&cipher.seal(&[part]).map_err(|error| error.to_string())?);
        }
        self.write(&records)
    }

    /// Keeps reading while it waits, because a server may stop reading until its replies are read.
    fn write(&mut self, mut bytes: &[u8]) -> Result<(), String> {
        while !bytes.is_empty() {
            match send(&self.socket, bytes, SendFlags::DONTWAIT | SendFlags::NOSIGNAL) {
                Ok(sent) => bytes = &bytes[sent..],
                Err(Errno::AGAIN) => {
                    match self.wait_for(PollFlags::IN | PollFlags::OUT, self.timeout) {
                        ready if ready.is_empty() => return Err(self.describe(Errno::AGAIN)),
                        ready if ready.contains(PollFlags::IN) => self.read()?,
                        _ => {}
                    }
                }
                Err(error) => return Err(self.describe(error)),
            }
        }
        Ok(())
    }

    pub fn has_input_within(&self, time: Duration) -> bool {
        !self.unread.is_empty() || !self.wait_for(PollFlags::IN, time).is_empty()
    }

    /// Returns the events that have occurred, which are none after the timeout.
    fn wait_for(&self, events: PollFlags, timeout: Duration) -> PollFlags {
        let mut sockets = [PollFd::new(&self.socket, events)];
        let timeout = Timespec::try_from(timeout).ok();
        while poll(&mut sockets, timeout.as_ref()) == Err(Errno::INTR) {}
        sockets[0].revents()
    }

    /// Waits for input, and appends it to `unread`.
    fn read(&mut self) -> Result<(), String> {
        self.unread.reserve(64 << 10);
        match rustix::io::read(&self.socket, spare_capacity(&mut self.unread)) {
            Ok(0) => Err(CLOSED.to_owned()),
            Ok(_) | Err(Errno::INTR) => Ok(()),
            Err(error) => Err(self.describe(error)),
        }
    }

    fn describe(&self, error: Errno) -> String {
        match error {
            Errno::AGAIN => format!("{NO_REPLY} {} seconds", self.timeout.as_secs()),
            _ => os_error_text(&error.into()).to_string(),
        }
    }

    /// Waits for input and returns it. The result is empty if a TLS record is still incomplete.
    pub fn receive(&mut self) -> Result<Vec<u8>, Failure> {
        if self.unread.is_empty() {
            self.read().map_err(Failure::Fatal)?;
        }
        let mut received = std::mem::take(&mut self.unread);
        let Some(cipher) = &mut self.cipher else { return Ok(received) };
        let opened = cipher.open(&mut received);
        let mut plain = opened.joined.map_or_else(Vec::new, |(record, at)| record[at].to_vec());
        plain.extend_from_slice(&received[opened.in_place]);
        match opened.end {
            Some(InputEnd::Failed(error)) => Err(tls_failure("TLS failed", &error)),
            Some(InputEnd::Closed) if plain.is_empty() => Err(Failure::Fatal(CLOSED.to_owned())),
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

fn load_context(files: &TlsSettings) -> Result<ClientContext, String> {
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

fn tls_failure(subject: &str, error: &TlsError) -> Failure {
    let text = format!("{subject}: {error}");
    if error.is_about_certificate() { Failure::Denied(text) } else { Failure::Fatal(text) }
}
