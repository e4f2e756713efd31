//! The figures of TLS as a markdown page, with what was aimed at.

use crate::figures::Row;
use crate::goals::{Goal, Verdict};
use crate::tls::{CONNECTING, Figure, GETS, Key, PIPELINES, Results, SYNCED_VALUE_BYTES};

pub fn markdown(results: &Results) -> String {
    let Results { date, machine, plan, .. } = results;
    let mut page = format!(
        "# TLS, {date}\n\n{machine}.\n\nIn turns, {} rounds, all servers started afresh in each, with all their threads on CPU {}; \
         the load or the replica on CPU {}. TLS 1.3 with AES-256-GCM and certificates on both sides. GETs of {} bytes by \
         redis-benchmark, {} connections. New connections: {CONNECTING} at a time, each a full handshake and a PING, by a client \
         of rustls that offers X25519MLKEM768 and X25519, has a key of P-256 and an authority of RSA. The full sync is one of {} \
         MiB in values of {SYNCED_VALUE_BYTES} bytes, without other load. Median with the least and the largest.\n\n",
        plan.rounds,
        plan.server_cpu,
        plan.load_cpu,
        GETS.value_bytes,
        GETS.connections,
        plan.data_bytes >> 20,
    );
    results.write_findings(&mut page, &figures(), &verdicts(results));
    page
}

pub fn figures() -> Vec<Row<Figure>> {
    let mut rows = Vec::new();
    for pipeline in PIPELINES {
        let name = |how| format!("CPU per GET {how} TLS, pipeline {pipeline}, µs");
        rows.push((Figure::PlainGet(pipeline), name("without"), 2));
        rows.push((Figure::Get(pipeline), name("with"), 2));
    }
    for (key, name) in [(Key::Ecdsa, "P-256"), (Key::Rsa, "RSA 2048")] {
        rows.push((Figure::Connections(key), format!("new connections a second, {name}"), 0));
        rows.push((Figure::ConnectionCpu(key), format!("CPU per new connection, {name}, µs"), 0));
        rows.push((
            Figure::Bystander(key),
            format!("GET p99 of another client meanwhile, {name}, µs"),
            0,
        ));
    }
    rows.push((Figure::FullSync, "full sync, s".to_owned(), 2));
    rows.push((Figure::FullSyncCpu, "CPU of both ends of the full sync, s".to_owned(), 2));
    rows
}

fn verdicts(results: &Results) -> Vec<Verdict> {
    let of_peer = |peer| {
        figures().into_iter().filter_map(move |(figure, name, _)| {
            let goal = match figure {
                Figure::Get(_) => Goal::AtMost(0.85),
                Figure::Connections(_) => Goal::AtLeast(2.0),
                // One and a half times as fast.
                Figure::FullSync => Goal::AtMost(0.66),
                _ => return None,
            };
            let what = format!("{name}: to {}", results.label(peer));
            Some(Verdict { what, goal, measured: results.ours_to(peer, figure)? })
        })
    };
    (1..results.servers.len()).flat_map(of_peer).collect()
}
