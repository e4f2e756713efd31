//! A sentinel's INFO reply.

use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::text::utf8::readable;
use ringfort_server::http::Observer;
use ringfort_server::info;
use ringfort_server::tasks::Steps;
use ringfort_server::{RINGFORT_VERSION, fields};

use super::Sentinel;

const SECTIONS: [&str; 6] = ["server", "tls", "clients", "cpu", "stats", "sentinel"];

pub fn text(sentinel: &Sentinel, args: &Args) -> Vec<u8> {
    let clients = sentinel.server.connections().iter().filter(|(_, it)| it.kind().is_client());
    // The calling client is out of the connection table while its command runs.
    sections(sentinel, args, clients.count() + 1)
}

/// Returns a sentinel's INFO text for an HTTP client, followed by per-primary metrics if its user
/// may run SENTINEL MASTERS. See [`ringfort_server::Service::describe`].
pub async fn for_http_client(observer: &impl Observer<Sentinel>) -> String {
    let (worker, mut steps, mut clients) = (&observer.client().worker, Steps::begin(), 0);
    steps.each_connection(worker, |it| clients += usize::from(it.kind().is_client())).await;
    let info = sections(&worker.borrow(), &OwnedArgs::new([&b"INFO"[..]]).args(), clients);
    let mut text = readable(&info);
    steps.next().await;
    if observer.may_run("SENTINEL MASTERS") {
        text += &worker.borrow().machine.watches();
    }
    text
}

fn sections(sentinel: &Sentinel, args: &Args, connected: usize) -> Vec<u8> {
    // The last section has the primaries' names, which need not be UTF-8.
    let mut last = Vec::new();
    let text = info::sections(&SECTIONS, args, |section, text| match section {
        "server" => server(sentinel, text),
        "tls" => sentinel.server.shared().certificates.write_info(text),
        "clients" => clients(sentinel, connected, text),
        "cpu" => info::write_cpu(text),
        "stats" => stats(sentinel, text),
        _ => last = sentinel.machine.info(),
    });
    [text.into_bytes(), last].concat()
}

fn server(sentinel: &Sentinel, text: &mut String) {
    sentinel.config.write_process_info(sentinel, text);
    fields!(text, "ringfort_version": RINGFORT_VERSION);
}

fn clients(sentinel: &Sentinel, connected: usize, text: &mut String) {
    fields!(text,
        "connected_clients": connected,
        "maxclients": sentinel.config.clients.maxclients,
        "blocked_clients": 0,
        "pubsub_clients": sentinel.subscribers.clients(),
    );
}

fn stats(sentinel: &Sentinel, text: &mut String) {
    let stats = sentinel.server.stats();
    fields!(text,
        "total_connections_received": stats.connections_received,
        "total_commands_processed": stats.commands,
        "instantaneous_ops_per_sec": sentinel.server.meter().rates()[0].round() as u64,
        "total_net_input_bytes": stats.input_bytes,
        "total_net_output_bytes": stats.output_bytes,
        "rejected_connections": stats.connections_rejected,
        "total_error_replies": sentinel.server.command_stats().error_replies,
    );
    ringfort_server::info::write_denied(text, std::iter::once(stats));
}
