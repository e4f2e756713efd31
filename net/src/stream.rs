//! A connected byte stream, with or without TLS. Any handshake is already complete, and once the
//! stream is attached, both kinds behave the same.

use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};

use ringfort_tls::{Certificate, Established};
use socket2::SockRef;

pub struct Stream {
    pub(crate) socket: OwnedFd,
    pub(crate) tls: Option<Box<Established>>,
}

impl<S: Into<OwnedFd>> From<S> for Stream {
    fn from(socket: S) -> Stream {
        Stream { socket: socket.into(), tls: None }
    }
}

impl AsRawFd for Stream {
    fn as_raw_fd(&self) -> RawFd {
        self.socket.as_raw_fd()
    }
}

impl Stream {
    pub fn with_tls(socket: impl Into<OwnedFd>, tls: Established) -> Stream {
        Stream { socket: socket.into(), tls: Some(Box::new(tls)) }
    }

    /// Whether the stream uses TLS. Protocols that announce ports need this, because TLS has
    /// separate ports.
    pub fn is_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Takes the peer's verified certificate, if it presented one.
    pub fn take_certificate(&mut self) -> Option<Certificate> {
        self.tls.as_mut()?.peer.take()
    }

    /// Rejects a new connection: sends the message `line` without blocking, encrypted if the stream
    /// uses TLS, and closes it. A new socket's buffer has room for a line; if not, the line is
    /// dropped.
    pub fn refuse(self, line: &[u8]) {
        let Some(mut tls) = self.tls else { return send_best_effort(&self.socket, line) };
        let records = [tls.cipher.seal(&[line]).ok(), tls.cipher.close()];
        send_best_effort(&self.socket, &records.map(Option::unwrap_or_default).concat());
    }
}

/// Sends final bytes on a best-effort basis: never blocks, and ignores errors.
pub(crate) fn send_best_effort(socket: impl AsFd, bytes: &[u8]) {
    let _ = SockRef::from(&socket).send_with_flags(bytes, libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL);
}
