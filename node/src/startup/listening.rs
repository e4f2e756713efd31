//! The sockets on which clients come, and the certificates that they are shown.

use ringfort_net::listen;
use ringfort_server::listeners::{self, CannotListen, Listeners, PLAIN, TLS};
use ringfort_server::tls::Certificates;

use super::{Listening, failed_listening};
use crate::config::Config;

/// All sockets to accept on. Loads `certificates` first: no port opens that could not serve.
pub fn open_listeners(
    config: &Config,
    certificates: &Certificates,
) -> Result<(Listeners, Listening), CannotListen> {
    let context = config.load_tls().map_err(|error| {
        crate::warning!("Failed to configure TLS. {error}");
        CannotListen
    })?;
    certificates.put(context, config.tls.tls_auto_reload_interval_seconds);
    let network = &config.network;
    let (plain, tls) = (network.listen(), config.listen_for_tls());
    listeners::check_apart(&plain, &tls)?;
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
                crate::warning!("Failed opening Unix socket: {error}");
                return Err(CannotListen);
            }
        }
        listening.push("unix");
    }
    if listening.is_empty() {
        crate::warning!("Configured to not listen anywhere, exiting.");
        return Err(CannotListen);
    }
    Ok((sockets, listening))
}
