//! Applies the machine's status to clients: commands that it cannot serve first wait a moment, and
//! then get an error that says why.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_cluster::sentinel::Hello;
use ringfort_replication::synchronous::{Address, Service, Status};
use ringfort_resp::error::{Error, ErrorKind};
use ringfort_server::holds::{self, Cause, FOREVER};
use ringfort_server::tasks::on_all_workers;
use ringfort_server::{Handle, lock};

use crate::role::update_restrictions;
use crate::{Context, LinksShared};

/// How long commands wait before they are refused. An election takes a few milliseconds.
const PAUSE_MS: u64 = 1000;

/// The status that the workers and the log have last been told.
#[derive(Default)]
pub(super) struct Announced {
    service: Option<Service>,
    status: Option<(Status, String)>,
}

/// Keeps a starting node from serving or changing its data before it is elected.
pub fn restrict_at_start(shared: &LinksShared) {
    let machine = shared.synchronous.machine();
    if machine.is_candidate() {
        shared.history.update(|history| history.start_as_replica());
    }
    restrict(shared, machine.service());
    // An announcement of an unchanged service does nothing. So a restricted service is not recorded
    // here, and the first announcement starts its pause on the workers.
    lock(&shared.synchronous.announced).service = match machine.service() {
        Service::Everything => Some(Service::Everything),
        Service::Reads | Service::Nothing => None,
    };
}

fn restrict(shared: &LinksShared, service: Service) {
    let restrictions = &shared.history.restrictions;
    // In this order, writes are refused throughout a change between the two restricted states.
    restrictions.set(Cause::NoQuorum, service != Service::Everything);
    restrictions.set(Cause::Unelected, service == Service::Nothing);
}

/// Returns the error for a command that the current status forbids.
pub fn refusal(cx: &impl Context) -> Error {
    // Cluster clients retry after CLUSTERDOWN, with a new slot map.
    let is_in_cluster = cx.config().cluster.cluster_enabled;
    let code = if is_in_cluster { "CLUSTERDOWN" } else { "NOREPLICAS" };
    let machine = cx.replication().shared.synchronous.machine();
    let text = format!("{code} Synchronous replication has no quorum: {}", machine.reason());
    // Other clients look for a new primary only when they have to connect again.
    let closes = !is_in_cluster && machine.should_be_replaced();
    Error::text(text).with_kind(if closes { ErrorKind::Unavailable } else { ErrorKind::Other })
}

/// Learns from a sentinel's hello message which node it regards as the primary.
pub(crate) fn note_hello(cx: &impl Context, hello: &Hello) {
    if cx.history().restrictions.is_set(Cause::LooksFailed) {
        let mut machine = cx.replication().shared.synchronous.machine();
        machine.handle_hello(&Address::new(&hello.primary_host, hello.primary_port));
        cx.history().restrictions.look_failed(machine.looks_failed_until_ms());
    }
}

/// Like [`announce`], but only if that restricts clients further.
pub(super) async fn announce_if_stricter(cx: &Handle<impl Context>) {
    let shared = Arc::clone(&cx.borrow().replication().shared);
    let before = lock(&shared.synchronous.announced).service.unwrap_or(Service::Everything);
    let service = shared.synchronous.machine().service();
    if service > before {
        announce(cx).await;
    }
}

/// Brings the restrictions, the pause and the log up to date with the machine.
pub(super) async fn announce(cx: &Handle<impl Context>) {
    let shared = Arc::clone(&cx.borrow().replication().shared);
    let (service, status, is_member) = {
        let machine = shared.synchronous.machine();
        shared.synchronous.needs_primary.store(machine.needs_primary(), Relaxed);
        shared.history.restrictions.look_failed(machine.looks_failed_until_ms());
        (machine.service(), (machine.status(), machine.reason()), machine.has_shard())
    };
    if shared.synchronous.is_member.swap(is_member, Relaxed) != is_member {
        update_restrictions(&*cx.borrow());
    }
    let before = {
        let mut announced = lock(&shared.synchronous.announced);
        log_change(announced.status.replace(status.clone()), status);
        announced.service.replace(service)
    };
    if Some(service) == before {
        return;
    }
    // A command must be able to wait before it is refused. So a stricter restriction takes effect
    // only after the pause has started, and a looser one at once.
    if Some(service) < before {
        restrict(&shared, service);
    }
    let until_ms = ringfort_net::clock::monotonic_us() / 1000 + PAUSE_MS;
    on_all_workers(cx, move |cx| pause_for(cx, service, until_ms)).await;
    restrict(&shared, service);
}

fn pause_for(cx: &mut impl Context, service: Service, until_ms: u64) {
    if service == Service::Everything {
        holds::end(cx, Cause::Uncommitted);
    } else {
        holds::start(cx, Cause::Uncommitted, FOREVER);
    }
    holds::end(cx, Cause::AwaitingQuorum);
    holds::end(cx, Cause::AwaitingElection);
    match service {
        Service::Everything => {}
        Service::Reads => holds::start(cx, Cause::AwaitingQuorum, until_ms),
        Service::Nothing => holds::start(cx, Cause::AwaitingElection, until_ms),
    }
}

fn log_change(before: Option<(Status, String)>, now: (Status, String)) {
    if before.unwrap_or((Status::Off, String::new())) == now {
        return;
    }
    match now {
        (status, reason) if reason.is_empty() || status == Status::Candidate => {
            ringfort_server::event!(Role, Notice, "Synchronous replication: {}", status.name())
        }
        (status, reason) => {
            ringfort_server::event!(
                Role,
                Warning,
                "Synchronous replication: {}, because {reason}",
                status.name()
            )
        }
    }
}
