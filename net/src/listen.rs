//! Listening sockets, and the options and addresses of connections.
//!
//! Error messages and address formats match Redis, because users and test suites search for them.
//! The caller chooses the addresses to listen on, and a worker's driver accepts the connections.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::os::fd::{BorrowedFd, OwnedFd, RawFd};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::Path;
use std::time::Duration;

use socket2::{Domain, SockAddr, SockRef, Socket, TcpKeepalive, Type};

use crate::os_error::os_error_text;

/// A failure to create a listening socket. Its `Display` output is the log line.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub struct ListenError {
    text: String,
    source: io::Error,
}

impl ListenError {
    /// Whether the address is already in use.
    pub fn is_taken(&self) -> bool {
        self.source.kind() == io::ErrorKind::AddrInUse
    }

    /// Whether the machine lacks this address or protocol. An optional bind address (`-::*`)
    /// ignores such errors.
    pub fn is_unavailable(&self) -> bool {
        matches!(
            self.source.raw_os_error(),
            Some(
                libc::ENOPROTOOPT
                    | libc::EPROTONOSUPPORT
                    | libc::ESOCKTNOSUPPORT
                    | libc::EPFNOSUPPORT
                    | libc::EAFNOSUPPORT
                    | libc::EADDRNOTAVAIL
            )
        )
    }
}

/// Listens on one address: an IPv4 or IPv6 literal, `*` (all IPv4), `::*` (all IPv6), or a host
/// name. Port 0 lets the system choose; see [`local_address`]. IPv6 sockets do not accept IPv4
/// connections.
pub fn listen_tcp(host: &str, port: u16, backlog: i32) -> Result<OwnedFd, ListenError> {
    #[cfg(feature = "simulation")]
    if crate::simulation::now_us().is_some() {
        return Ok(crate::simulation::placeholder_socket());
    }
    listen_tcp_overlapping(&[], host, port, backlog)
}

/// Like [`listen_tcp`], but succeeds even if this process's sockets `others` already listen on the
/// port with overlapping addresses (such as `*` and 127.0.0.1). They all have `SO_REUSEPORT` set
/// only during this call.
pub fn listen_tcp_overlapping(
    others: &[RawFd],
    host: &str,
    port: u16,
    backlog: i32,
) -> Result<OwnedFd, ListenError> {
    let share = |shared: bool| {
        let share = |fd: &RawFd| with_socket(*fd, |socket| socket.set_reuse_port(shared));
        others.iter().try_for_each(share)
    };
    let step = |step: &'static str| {
        move |source: io::Error| ListenError {
            text: format!(
                "Failed to open a listener on {host}:{port}: {step}{}",
                os_error_text(&source)
            ),
            source,
        }
    };
    let address = resolve(host, port).map_err(step(""))?;
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None).map_err(step(""))?;
    if address.is_ipv6() {
        socket.set_only_v6(true).map_err(step("setsockopt: "))?;
    }
    socket.set_reuse_address(true).map_err(step("setsockopt SO_REUSEADDR: "))?;
    if others.is_empty() {
        socket.bind(&address.into()).map_err(step("bind: "))?;
        socket.listen(backlog).map_err(step("listen: "))?;
        return Ok(socket.into());
    }
    socket.set_reuse_port(true).map_err(step("setsockopt SO_REUSEPORT: "))?;
    share(true).map_err(step("setsockopt SO_REUSEPORT: "))?;
    let listens = socket
        .bind(&address.into())
        .map_err(step("bind: "))
        .and_then(|()| socket.listen(backlog).map_err(step("listen: ")));
    // Other processes must find the port in use again.
    share(false).map_err(step("setsockopt SO_REUSEPORT: "))?;
    socket.set_reuse_port(false).map_err(step("setsockopt SO_REUSEPORT: "))?;
    listens.map(|()| socket.into())
}

/// Returns the [`local_address`] that a socket listening on `host` and `port` would have, or `None`
/// if the host cannot be resolved.
pub fn listening_address(host: &str, port: u16) -> Option<String> {
    resolve(host, port).ok().map(|address| address.to_string())
}

/// Whether `path` is a Unix socket on which no process listens.
pub fn is_stale_socket(path: &Path) -> bool {
    let connect = || {
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        // A blocking connect would wait for a listener whose backlog is full.
        socket.set_nonblocking(true)?;
        socket.connect(&SockAddr::unix(path)?)
    };
    is_socket(path)
        && connect().is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}

fn is_socket(path: &Path) -> bool {
    path.metadata().is_ok_and(|file| file.file_type().is_socket())
}

/// Removes the socket file at `path` if no process listens on it. Waits briefly for a listener to
/// go away, because its process may be exiting, as in a restart.
fn remove_stale_socket(path: &Path) {
    const ATTEMPTS: u32 = 100;
    for _ in (0..ATTEMPTS).take_while(|_| is_socket(path)) {
        if is_stale_socket(path) {
            let _ = std::fs::remove_file(path);
            return;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Listens on a Unix socket. A stale socket at `path` is replaced; any other file, and a socket in
/// use, is an error. `permissions` of 0 leaves them to the umask.
pub fn listen_unix(path: &Path, permissions: u32, backlog: i32) -> Result<OwnedFd, ListenError> {
    let step = |step: &'static str| {
        move |source: io::Error| ListenError {
            text: format!("Failed opening Unix socket: {step}{}", os_error_text(&source)),
            source,
        }
    };
    if path.exists() && !is_socket(path) {
        return Err(step("bind: ")(io::Error::other("the path exists and is not a socket")));
    }
    remove_stale_socket(path);
    let address = SockAddr::unix(path).map_err(step("bind: "))?;
    let socket =
        Socket::new(Domain::UNIX, Type::STREAM, None).map_err(step("creating socket: "))?;
    socket.bind(&address).map_err(step("bind: "))?;
    socket.listen(backlog).map_err(step("listen: "))?;
    if permissions != 0 {
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(permissions))
            .map_err(step("chmod: "))?;
    }
    Ok(socket.into())
}

/// Configures an accepted connection: disables Nagle's algorithm and enables TCP keepalive. Probes
/// start after `keepalive_secs` of silence (0 disables them), repeat every third of that, and give
/// up after three. Does nothing for a Unix socket.
pub fn configure_connection(fd: RawFd, keepalive_secs: u32) -> io::Result<()> {
    with_socket(fd, |socket| {
        match socket.set_tcp_nodelay(true) {
            // That saves a system call for finding out that it is a Unix socket.
            Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => return Ok(()),
            result => result?,
        }
        if keepalive_secs > 0 {
            socket.set_tcp_keepalive(
                &TcpKeepalive::new()
                    .with_time(Duration::from_secs(keepalive_secs.into()))
                    .with_interval(Duration::from_secs((keepalive_secs / 3).max(1).into()))
                    .with_retries(3),
            )?;
        }
        Ok(())
    })
}

/// Returns the peer's address, such as `127.0.0.1:5000` or `[::1]:5000`. Returns the path followed
/// by `:0` for a Unix socket, and `?:0` if the connection is closed.
pub fn peer_address(fd: RawFd) -> String {
    with_socket(fd, |socket| {
        let peer = socket.peer_addr()?;
        // The client end of a Unix socket has no name, so use the path it connected to.
        let address = if peer.is_unix() { socket.local_addr()? } else { peer };
        Ok(format_address(&address))
    })
    .unwrap_or_else(|_| "?:0".to_owned())
}

/// Returns the socket's local address, in the format of [`peer_address`].
pub fn local_address(fd: RawFd) -> String {
    with_socket(fd, |socket| Ok(format_address(&socket.local_addr()?)))
        .unwrap_or_else(|_| "?:0".to_owned())
}

/// Returns the peer's IP address, or `None` for a Unix socket or a closed connection.
pub fn peer_ip(fd: RawFd) -> Option<IpAddr> {
    ip_of(with_socket(fd, |socket| socket.peer_addr()))
}

/// Returns the local IP address, or `None` for a Unix socket or on error.
pub fn local_ip(fd: RawFd) -> Option<IpAddr> {
    ip_of(with_socket(fd, |socket| socket.local_addr()))
}

fn ip_of(address: io::Result<socket2::SockAddr>) -> Option<IpAddr> {
    #[cfg(feature = "simulation")]
    if crate::simulation::now_us().is_some() {
        return Some([127, 0, 0, 1].into());
    }
    Some(address.ok()?.as_socket()?.ip())
}

/// Whether `fd` is a Unix socket.
pub fn is_unix(fd: RawFd) -> bool {
    with_socket(fd, |socket| Ok(socket.local_addr()?.is_unix())).unwrap_or(false)
}

pub(crate) fn with_socket<T>(
    fd: RawFd,
    act: impl FnOnce(&Socket) -> io::Result<T>,
) -> io::Result<T> {
    if fd < 0 {
        return Err(io::Error::from_raw_os_error(libc::EBADF));
    }
    // SAFETY: `fd` is not the reserved value -1 (checked above), and is borrowed only for this
    // call. With a stale descriptor, the call at worst fails or applies to another file.
    let borrowed = unsafe { BorrowedFd::borrow_raw(fd) };
    act(&SockRef::from(&borrowed))
}

fn format_address(address: &SockAddr) -> String {
    if let Some(address) = address.as_socket() {
        return address.to_string();
    }
    match address.as_pathname() {
        Some(path) => format!("{}:0", path.display()),
        None => "?:0".to_owned(),
    }
}

fn resolve(host: &str, port: u16) -> io::Result<SocketAddr> {
    match host {
        "*" => return Ok((Ipv4Addr::UNSPECIFIED, port).into()),
        "::*" => return Ok((Ipv6Addr::UNSPECIFIED, port).into()),
        _ => {}
    }
    (host, port)
        .to_socket_addrs()?
        .next()
        .ok_or_else(|| io::Error::other("Name or service not known"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};
    use std::os::fd::AsRawFd;
    use std::os::unix::net::UnixStream;

    #[test]
    fn port_in_use_error_matches_redis() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let error = listen_tcp("127.0.0.1", port, 16).unwrap_err();
        assert_eq!(
            error.to_string(),
            format!("Failed to open a listener on 127.0.0.1:{port}: bind: Address already in use")
        );
        assert!(!error.is_unavailable());
    }

    #[test]
    fn overlapping_listener_keeps_the_port_exclusive() {
        let all = listen_tcp("*", 0, 16).unwrap();
        let port: u16 = local_address(all.as_raw_fd()).rsplit_once(':').unwrap().1.parse().unwrap();
        assert!(listen_tcp("127.0.0.1", port, 16).unwrap_err().is_taken());
        let one = listen_tcp_overlapping(&[all.as_raw_fd()], "127.0.0.1", port, 16).unwrap();
        assert_eq!(listening_address("127.0.0.1", port), Some(local_address(one.as_raw_fd())));
        for host in ["127.0.0.1", "127.0.0.2", "*"] {
            assert!(listen_tcp(host, port, 16).unwrap_err().is_taken());
        }
    }

    #[test]
    fn foreign_address_is_unavailable() {
        // No machine has an address in TEST-NET-1.
        let error = listen_tcp("192.0.2.1", 0, 16).unwrap_err();
        assert!(error.is_unavailable(), "{error}");
    }

    #[test]
    fn addresses_are_formatted_like_redis() {
        for host in ["127.0.0.1", "::1"] {
            let listener = match listen_tcp(host, 0, 16) {
                Ok(listener) => listener,
                Err(error) if error.is_unavailable() => continue,
                Err(error) => panic!("{error}"),
            };
            let here = local_address(listener.as_raw_fd());
            let client = TcpStream::connect(&here).unwrap();
            assert_eq!(peer_address(client.as_raw_fd()), here);
            assert_eq!(here.starts_with('['), host == "::1");
            configure_connection(client.as_raw_fd(), 300).unwrap();
            assert!(SockRef::from(&client).keepalive().unwrap());
            assert_eq!(
                SockRef::from(&client).tcp_keepalive_time().unwrap(),
                Duration::from_secs(300)
            );
            assert!(client.nodelay().unwrap());
            assert!(!is_unix(client.as_raw_fd()));
        }
    }

    #[test]
    fn unix_socket_has_its_permissions_and_its_path_as_name() {
        let path = std::env::temp_dir().join(format!("ringfort-listen-{}", std::process::id()));
        for _ in 0..2 {
            // The second iteration replaces the first one's socket file.
            let listener = listen_unix(&path, 0o700, 16).unwrap();
            let mode = std::fs::metadata(&path).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o700);
            let client = UnixStream::connect(&path).unwrap();
            assert!(is_unix(client.as_raw_fd()));
            configure_connection(client.as_raw_fd(), 300).unwrap();
            assert_eq!(local_address(listener.as_raw_fd()), format!("{}:0", path.display()));
        }
        std::fs::remove_file(&path).unwrap();
        let error = listen_unix(Path::new("/nonexistent/socket"), 0, 16).unwrap_err();
        assert_eq!(
            error.to_string(),
            "Failed opening Unix socket: bind: No such file or directory"
        );
    }
}
