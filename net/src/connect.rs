//! Outgoing connections to other nodes, and their socket options.
//!
//! Connecting blocks, because name resolution does, so call it on a separate thread
//! ([`crate::blocking`]). The socket is then attached to a worker. Retries are up to the
//! caller.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpStream, ToSocketAddrs};
use std::os::fd::{OwnedFd, RawFd};
use std::time::{Duration, Instant};

use ringfort_tls::{Handshake, HandshakeProgress, TlsError};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use socket2::{Domain, Socket, Type};

use crate::listen::with_socket;
use crate::stream::Stream;

/// Connects to the first of the host's addresses that answers within `timeout`. If `source` is
/// given, binds to it and tries only addresses of the same family.
///
/// Fails with the resolver's error, or with the error of the last address tried (possibly
/// `TimedOut`), or with `AddrNotAvailable` if there was no address to try.
///
/// Blocks for the name resolution, which only the resolver's own timeout limits, plus `timeout` per
/// address.
pub fn connect(
    host: &str,
    port: u16,
    source: Option<IpAddr>,
    timeout: Duration,
) -> io::Result<OwnedFd> {
    #[cfg(feature = "simulation")]
    if let Some(devices) = crate::simulation::devices() {
        return devices.connect(port);
    }
    let mut failure = io::Error::new(
        io::ErrorKind::AddrNotAvailable,
        format!("{host} has no address in the required address family"),
    );
    for address in (host, port).to_socket_addrs()? {
        if source.is_some_and(|source| source.is_ipv6() != address.is_ipv6()) {
            continue;
        }
        match connect_to(address, source, timeout) {
            Ok(socket) => return Ok(socket),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

fn connect_to(
    address: SocketAddr,
    source: Option<IpAddr>,
    timeout: Duration,
) -> io::Result<OwnedFd> {
    // The socket is close-on-exec by default.
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    if let Some(source) = source {
        socket.bind(&SocketAddr::new(source, 0).into())?;
    }
    socket.connect_timeout(&address.into(), timeout)?;
    Ok(socket.into())
}

/// Performs a blocking TLS handshake on a connected socket, taking at most `timeout` in total.
pub fn perform_handshake(
    socket: OwnedFd,
    mut handshake: Handshake,
    timeout: Duration,
) -> Result<Stream, TlsError> {
    let mut socket = TcpStream::from(socket);
    let began = Instant::now();
    crate::handshaker::prepare(&socket).map_err(TlsError::Io)?;
    loop {
        let awaited = match handshake.advance(&mut socket)? {
            HandshakeProgress::Done => return Ok(Stream::with_tls(socket, handshake.finish()?)),
            HandshakeProgress::WantsRead => PollFlags::IN,
            HandshakeProgress::WantsWrite => PollFlags::OUT,
        };
        let left = timeout.checked_sub(began.elapsed()).ok_or(TlsError::TimedOut)?;
        // Ignore the result: the next iteration detects readiness, errors and the timeout.
        let _ = poll(&mut [PollFd::new(&socket, awaited)], Timespec::try_from(left).ok().as_ref());
    }
}

/// Sets `TCP_NODELAY`: `on` disables Nagle's algorithm. Fails if `fd` is not a TCP socket.
pub fn set_nodelay(fd: RawFd, on: bool) -> io::Result<()> {
    with_socket(fd, |socket| socket.set_tcp_nodelay(on))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::listen::{listen_tcp, peer_ip};
    use std::io::Read;
    use std::net::{Shutdown, TcpListener};
    use std::os::fd::AsRawFd;

    const TIMEOUT: Duration = Duration::from_secs(10);

    #[test]
    fn connects_by_name_by_ip_and_from_a_source_address() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let source = IpAddr::from([127, 0, 0, 9]);
        for (host, source) in
            [("127.0.0.1", None), ("localhost", None), ("127.0.0.1", Some(source))]
        {
            let socket = connect(host, port, source, TIMEOUT).unwrap();
            let (mut accepted, from) = listener.accept().unwrap();
            assert_eq!(from.ip(), source.unwrap_or(IpAddr::from([127, 0, 0, 1])));
            assert_eq!(peer_ip(socket.as_raw_fd()), Some(IpAddr::from([127, 0, 0, 1])));
            // SAFETY: no pointers are passed.
            let flags = unsafe { libc::fcntl(socket.as_raw_fd(), libc::F_GETFD) };
            assert_eq!(flags & libc::FD_CLOEXEC, libc::FD_CLOEXEC);

            set_nodelay(socket.as_raw_fd(), true).unwrap();
            let stream = TcpStream::from(socket);
            assert!(stream.nodelay().unwrap());
            stream.shutdown(Shutdown::Both).unwrap();
            assert_eq!(accepted.read(&mut [0]).unwrap(), 0);
        }
    }

    #[test]
    fn connect_errors_report_their_cause() {
        let refusing = listen_tcp("127.0.0.1", 0, 1).unwrap();
        let port = TcpListener::from(refusing).local_addr().unwrap().port();
        let kind = |host, source| connect(host, port, source, TIMEOUT).unwrap_err().kind();
        assert_eq!(kind("127.0.0.1", None), io::ErrorKind::ConnectionRefused);
        let other_family = Some(IpAddr::from([0u16; 8]));
        assert_eq!(kind("127.0.0.1", other_family), io::ErrorKind::AddrNotAvailable);
        // No machine has an address in TEST-NET-1, so binding to it fails.
        let foreign = Some(IpAddr::from([192, 0, 2, 1]));
        assert_eq!(kind("127.0.0.1", foreign), io::ErrorKind::AddrNotAvailable);
    }

    #[test]
    fn unanswered_connect_times_out() {
        // With a backlog of 0 and one connection pending, further connection attempts get no
        // answer.
        let listener = listen_tcp("127.0.0.1", 0, 0).unwrap();
        let listener = TcpListener::from(listener);
        let port = listener.local_addr().unwrap().port();
        let mut made = Vec::new();
        let error = loop {
            match connect("127.0.0.1", port, None, Duration::from_millis(50)) {
                Ok(socket) => made.push(socket),
                Err(error) => break error,
            }
        };
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }
}
