//! INFO of a sentinel.

use ringfort_core::args::Args;
use ringfort_server::info::{self, About};
use ringfort_server::{RINGFORT_VERSION, Role, fields};

use super::Sentinel;

const SECTIONS: [&str; 6] = ["server", "tls", "clients", "cpu", "stats", "sentinel"];

pub fn text(sentinel: &Sentinel, args: &Args) -> String {
    info::sections(&SECTIONS, args, |section, text| match section {
        "server" => server(sentinel, text),
        "tls" => sentinel.server.shared.certificates.write_info(text),
        "clients" => clients(sentinel, text),
        "cpu" => info::write_cpu(text),
        "stats" => stats(sentinel, text),
        _ => text.push_str(&sentinel.machine.info()),
    })
}

fn server(sentinel: &Sentinel, text: &mut String) {
    let config = &sentinel.config;
    info::write_process(
        text,
        &About {
            shared: &sentinel.server.shared,
            mode: sentinel.mode().0,
            supervised: config.process.supervisor(),
            port: config.port_or_other(false),
            hz: config.process.hz,
            file: config.file.as_deref(),
            has_several_cores: false,
        },
    );
    fields!(text, "ringfort_version": RINGFORT_VERSION);
}

fn clients(sentinel: &Sentinel, text: &mut String) {
    let connections = sentinel.server.connections().map(|(_, connection)| connection);
    // The one that asks is not in its place.
    let clients = connections.filter(|connection| connection.purpose.is_client()).count() + 1;
    fields!(text,
        "connected_clients": clients,
        "maxclients": sentinel.config.clients.maxclients,
        "blocked_clients": 0,
        "pubsub_clients": sentinel.subscribers.clients(),
    );
}

fn stats(sentinel: &Sentinel, text: &mut String) {
    let stats = &sentinel.server.stats;
    fields!(text,
        "total_connections_received": stats.connections_received,
        "total_commands_processed": stats.commands,
        "instantaneous_ops_per_sec": sentinel.server.upkeep.rates()[0].round() as u64,
        "total_net_input_bytes": stats.input_bytes,
        "total_net_output_bytes": stats.output_bytes,
        "rejected_connections": stats.connections_rejected,
        "total_error_replies": sentinel.server.command_stats.error_replies,
    );
    ringfort_server::info::write_denied(text, std::iter::once(stats));
}
