//! HTTP on the client ports: metrics, readiness, the dashboard and profiles.
//!
//! A connection whose first line is an HTTP request gets one response from a task, runs no command,
//! and is closed. Nothing is collected until it is requested. The workers then do the work in small
//! steps between event loop iterations, because a separate thread would take a busy worker's CPU
//! for a whole time slice.

mod figures;
mod metrics;
mod permissions;
mod state;

use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ringfort_profile::Thread;
use ringfort_web::request::{ConnectionPreface, Method, Request, Resource, opening};
use ringfort_web::response::{MediaType, Refusal, Status, head, options};
use ringfort_web::{origin, page};

use crate::connection::state::{Connection, LastCommand, Wait};
use crate::role::client::{Client, start_task};
use crate::role::operations::Role;
use crate::role::server::Server;
use crate::role::tasks::{blocking_io, on_all_workers};
use crate::support::executor::next_iteration;
use crate::support::mutex::lock;
use figures::MonitoringData;
use permissions::HttpClient;

pub use crate::role::service::{Description, IndexSummary, KeyRanking, Observer};
pub use crate::state::settings::{Enabled, HttpSettings as Settings};

/// The maximum number of HTTP requests in progress or queued. Further ones get a 503 response.
const REQUESTS_MAX: usize = 32;
/// The bytes of an HTTP response sent per event loop iteration, because the kernel copies them on
/// the worker's CPU time.
const ITERATION_BYTES: usize = 16 << 10;
/// The length to which a `Host` header is cut in the log. It fits any DNS name with a port.
const LOGGED_HOST_CHARS_MAX: usize = 260;

/// Handles an HTTP request in the input of a connection that has run no command. Returns the number
/// of bytes consumed, which is 0 while the headers are incomplete, or `None` if the input is not
/// HTTP.
#[cold]
pub(crate) fn take_request<R: Role>(
    role: &mut R,
    connection: &mut Connection<R>,
    input: &[u8],
) -> Option<usize> {
    if !connection.kind().is_client() {
        return None;
    }
    let server = role.server_mut();
    let is_on = server.settings().http.enabled != Enabled::Never;
    match opening(input) {
        ConnectionPreface::NoHttp => return None,
        ConnectionPreface::Partial if is_on => return Some(0),
        ConnectionPreface::Request(method, request) if is_on => {
            let admitted = request.and_then(|request| {
                admit(server, connection, &request)
                    .inspect_err(|refusal| log_if_forbidden(server, connection, &request, refusal))
            });
            match admitted {
                Ok(_) if method == Method::Options => {
                    connection.output_mut().extend(options().as_bytes())
                }
                Ok(resource) => {
                    let task = move |client| serve(HttpClient { client, resource }, method);
                    start_task(role, connection.index(), connection, task);
                    connection.set_wait(Wait::Task);
                }
                Err(refusal) => connection.output_mut().extend(refusal.response(method).as_bytes()),
            }
        }
        _ => note_cross_protocol_request(),
    }
    connection.note_command(LastCommand::Http);
    connection.close_after_reply();
    Some(input.len())
}

fn admit<R: Role>(
    server: &mut Server<R>,
    connection: &mut Connection<R>,
    request: &Request,
) -> Result<Resource, Refusal> {
    let resource = request.resource()?;
    // Check the origin before any password, so that another site cannot guess passwords.
    origin::check(request, resource, &server.settings().http.hosts)?;
    permissions::log_in(server, connection, request.credentials.as_ref(), resource)?;
    Ok(resource)
}

/// Logs the reason for a 403 response, because Prometheus shows only the status of a failed scrape.
/// Each combination of host and reason is a warning once a minute, and verbose otherwise.
fn log_if_forbidden<R: Role>(
    server: &Server<R>,
    connection: &Connection<R>,
    request: &Request,
    refusal: &Refusal,
) {
    if refusal.status != Status::Forbidden {
        return;
    }
    // The client chooses this text, so it is shortened and escaped.
    let host: String =
        request.host().unwrap_or_default().chars().take(LOGGED_HOST_CHARS_MAX).collect();
    let reason = format!("(Host: {host:?}): {}", refusal.text());
    let line = format!("HTTP request from {} refused with 403 {reason}", connection.peer());
    if lock(&server.shared().requests.forbidden).should_warn(&reason, server.now().mono_ms()) {
        crate::warning!("{line}");
    } else {
        crate::verbose!("{line}");
    }
}

/// Serves one HTTP request. Returns the bytes still to be sent, which are an error response or
/// nothing.
async fn serve<R: Role>(http_client: HttpClient<R>, method: Method) -> Vec<u8> {
    let shared = Arc::clone(http_client.client.worker.borrow().server().shared());
    let outcome = if shared.requests.under_way.fetch_add(1, Relaxed) < REQUESTS_MAX {
        answer(&http_client, method).await
    } else {
        Err(Refusal::new(Status::Unavailable, "Too many requests are in progress."))
    };
    shared.requests.under_way.fetch_sub(1, Relaxed);
    outcome.map_or_else(|refusal| refusal.response(method).into_bytes(), |()| Vec::new())
}

async fn answer<R: Role>(http_client: &HttpClient<R>, method: Method) -> Result<(), Refusal> {
    let client = &http_client.client;
    let stacks = match http_client.resource {
        Resource::Profile { seconds } => profile(client, seconds).await?,
        _ => Vec::new(),
    };
    let shared = Arc::clone(client.worker.borrow().server().shared());
    let _guard = shared.requests.collection_lock.lock().await;
    http_client.check_again()?;
    let (media, parts) = match http_client.resource {
        Resource::Page => (MediaType::Page, page::PARTS.map(str::to_owned).into()),
        Resource::State => {
            (MediaType::Json, state::write(MonitoringData::gather(http_client).await).await)
        }
        Resource::Metrics => {
            (MediaType::Metrics, metrics::write(MonitoringData::gather(http_client).await).await)
        }
        Resource::Ready => match client.worker.borrow().unready_reason() {
            Some(reason) => return Err(Refusal::new(Status::Unavailable, reason)),
            None => (MediaType::Text, vec!["Ready.\n".to_owned()]),
        },
        Resource::Profile { .. } => (MediaType::Text, stacks),
    };
    send(client, method, media, parts).await;
    Ok(())
}

async fn profile<R: Role>(client: &Client<R>, seconds: u64) -> Result<Vec<String>, Refusal> {
    let thread = |role: &mut R| (format!("worker {}", role.server().id()), Thread::current());
    let threads = on_all_workers(&client.worker, thread).await;
    let take = move || ringfort_profile::take(&threads, Duration::from_secs(seconds));
    let stacks = blocking_io(&client.worker, take).await;
    stacks.map_err(|why| Refusal::new(Status::Unavailable, format!("Profiling failed: {why}.")))
}

/// Queues a 200 response whose body is the concatenation of `parts`, yielding between chunks. It
/// does not wait for a slow reader, whose output is buffered and limited like any client's.
async fn send<R: Role>(client: &Client<R>, method: Method, media: MediaType, parts: Vec<String>) {
    let head = head(Status::Ok, media, parts.iter().map(String::len).sum());
    let body = if method == Method::Head { Vec::new() } else { parts };
    let mut iteration_bytes = 0;
    for part in std::iter::once(head).chain(body) {
        if iteration_bytes >= ITERATION_BYTES {
            iteration_bytes = 0;
            next_iteration().await;
        }
        iteration_bytes += part.len();
        client.with_connection(|role, connection| {
            connection.output_mut().extend(part.as_bytes());
            role.server_mut().mark_dirty(client.index, connection);
        });
    }
}

/// Logs a possible cross-protocol attack, in which a browser is tricked into sending HTTP to this
/// port. The caller closes the connection without replying or running the rest. Logs at most once a
/// minute, so that it cannot fill the disk.
#[cold]
pub(crate) fn note_cross_protocol_request() {
    const INTERVAL_S: i64 = 60;
    static LOGGED_AT_S: AtomicI64 = AtomicI64::new(0);
    let now_s = ringfort_net::clock::wall_clock_us() / 1_000_000;
    if now_s - LOGGED_AT_S.load(Relaxed) >= INTERVAL_S {
        LOGGED_AT_S.store(now_s, Relaxed);
        crate::warning!(
            "Closed a connection that sent POST or Host: as a command. A web page may be \
             attacking this server through a browser (cross-protocol scripting)"
        );
    }
}
