//! Validates and opens the client listeners, and loads their TLS certificates.

use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::SocketAddr as UnixAddress;

use ringfort_config::Config;
use ringfort_net::listen;
use ringfort_resp::log_text;
use ringfort_server::Certificates;
use ringfort_server::listeners::{self, CannotListen, Listeners, PLAIN, TLS};
use ringfort_server::os_error_text;
use ringfort_tls::{LoadError, TlsContext};
use rustix::fs::{Access, access};

use super::{Listening, failed_listening};

/// Validates the directives for listeners and loads the TLS files, without opening a socket.
/// Startup and `ringfort check` both call this.
pub fn validate_listeners(config: &Config) -> Result<Option<TlsContext>, String> {
    let tls_failed = |error: LoadError| format!("Failed to configure TLS. {error}");
    let context = config.load_tls().map_err(tls_failed)?;
    let (plain, tls) = (config.network.listen(), config.listen_for_tls());
    listeners::check_apart(&plain, &tls)
        .map_err(|_| "Each listener needs its own port: port and tls-port are equal.")?;
    let has_port = config.port_or_other(false) != 0 && !plain.hosts.is_empty();
    if !has_port && config.network.unixsocket.is_empty() {
        return Err(format!(
            "{}, exiting. Set a port and a bind address, or a unixsocket.",
            log_text::NO_LISTENERS
        ));
    }
    Ok(context)
}

/// Checks that the configured addresses and Unix socket could be listened on: a dry run of
/// [`open_listeners`]. It binds each address to a port that the system chooses, so it does not
/// disturb a server that runs with this configuration.
pub fn probe_listeners(config: &Config) -> Result<(), String> {
    if config.port_or_other(false) != 0 {
        probe_addresses(config)?;
    }
    if !config.network.unixsocket.is_empty() {
        probe_unix_socket(config)
            .map_err(|error| format!("Failed opening Unix socket: {}", os_error_text(&error)))?;
    }
    Ok(())
}

fn probe_addresses(config: &Config) -> Result<(), String> {
    let hosts = config.network.listen().hosts;
    let mut bound: Vec<SocketAddr> = Vec::new();
    for host in &hosts {
        match listen::listen_tcp(&host.name, 0, 0) {
            Ok(_) => {}
            Err(error) if host.optional && error.is_unavailable() => continue,
            Err(error) => return Err(error.to_string()),
        }
        let address = listen::listening_address(&host.name, 0).and_then(|it| it.parse().ok());
        let Some::<SocketAddr>(address) = address else { continue };
        let overlaps = |other: &SocketAddr| {
            let has_wildcard = other.ip().is_unspecified() || address.ip().is_unspecified();
            *other == address || has_wildcard && other.is_ipv4() == address.is_ipv4()
        };
        if bound.iter().any(overlaps) {
            return Err(format!("The bind address {} overlaps an earlier one.", host.name));
        }
        bound.push(address);
    }
    if bound.is_empty() && !hosts.is_empty() {
        return Err("None of the bind addresses is available.".to_owned());
    }
    Ok(())
}

fn probe_unix_socket(config: &Config) -> io::Result<()> {
    let name = config.network.unixsocket.as_path();
    UnixAddress::from_pathname(name)?;
    let path = config.persistence.dir.as_path().join(name);
    if path.metadata().is_ok_and(|file| !file.file_type().is_socket()) {
        return Err(io::Error::other("the path exists and is not a socket"));
    }
    Ok(access(path.parent().unwrap_or(&path), Access::WRITE_OK | Access::EXEC_OK)?)
}

/// Opens the configured TCP, TLS and Unix socket listeners, and returns them with the names of the
/// kinds that are open. First loads the TLS files into `certificates`, so that no port opens if the
/// TLS configuration is invalid.
pub fn open_listeners(
    config: &Config,
    certificates: &Certificates,
) -> Result<(Listeners, Listening), CannotListen> {
    let context = validate_listeners(config).map_err(|error| {
        ringfort_server::warning!("{error}");
        CannotListen
    })?;
    certificates.put(context, config.tls.tls_auto_reload_interval_seconds);
    let network = &config.network;
    let (plain, tls) = (network.listen(), config.listen_for_tls());
    let (mut sockets, mut listening) = (Listeners::default(), Listening::new());
    for (number, kind, wanted) in [(PLAIN, "tcp", &plain), (TLS, "tls", &tls)] {
        let opened =
            listeners::open(wanted).inspect_err(|_| failed_listening(wanted.port, kind))?;
        listening.extend((!opened.is_empty()).then_some(kind));
        sockets.add(number, opened);
    }
    if !network.unixsocket.is_empty() {
        let path = network.unixsocket.as_path();
        match listen::listen_unix(path, network.unixsocketperm, plain.backlog) {
            Ok(socket) => sockets.add(PLAIN, [socket]),
            Err(error) => {
                ringfort_server::warning!("{error}");
                return Err(CannotListen);
            }
        }
        let group = config.valkey.unixsocketgroup.to_string();
        if !group.is_empty()
            && let Err(error) = super::socket_group::assign(path, &group)
        {
            ringfort_server::warning!(
                "Failed giving the Unix socket to the group '{group}': {error}"
            );
            return Err(CannotListen);
        }
        listening.push("unix");
    }
    Ok((sockets, listening))
}
