//! The one kind of connection: a stream of bytes, with or without a cipher. Its handshake is behind it, and once a ring has it
//! nobody can tell which it is.

use std::os::fd::{AsRawFd, OwnedFd, RawFd};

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

    /// For protocols that name ports, which differ by it.
    pub fn is_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// The one that the peer has shown, verified.
    pub fn take_certificate(&mut self) -> Option<Certificate> {
        self.tls.as_mut()?.peer.take()
    }

    /// Closes it with a line of text. A fresh socket's buffer takes that; one that does not is closed without it.
    pub fn refuse(self, line: &[u8]) {
        let Some(mut tls) = self.tls else { return send_at_once(&self.socket, line) };
        let records = [tls.cipher.seal(&[line]).ok(), tls.cipher.close()];
        send_at_once(&self.socket, &records.map(Option::unwrap_or_default).concat());
    }
}

/// Last words, for which nobody waits.
pub(crate) fn send_at_once(socket: &OwnedFd, bytes: &[u8]) {
    let _ = SockRef::from(socket).send_with_flags(bytes, libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL);
}
