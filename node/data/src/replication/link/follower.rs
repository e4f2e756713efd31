//! Passes inputs to the replica's [`Follower`], and performs its actions. Runs on worker 0.

use ringfort_net::clock::monotonic_us;
use ringfort_replication::identity::Replid;
use ringfort_replication::replica::{Follower, FollowerAction};
use ringfort_resp::Value;
use ringfort_server::outgoing::{Target, ask};
use ringfort_server::tasks::sleep_ms;

use crate::replication::failover;
use crate::replication::link::connect::connect;
use crate::replication::link::incoming::{discard_sync, set_load_suspended};
use crate::replication::role::update_stale;
use crate::worker::{Worker, WorkerHandle};

/// The timeout of a request for the primary's replication ID.
const ASK_TIMEOUT_MS: u64 = 5000;

/// Calls `input` with the follower and the time in monotonic milliseconds, and performs the
/// resulting actions. They may call this function again.
pub fn update_follower<T>(worker: &mut Worker, input: impl FnOnce(&mut Follower, u64) -> T) -> T {
    let now_ms = worker.server().now().mono_ms();
    let mut follower = worker.node().shared.replication.follower();
    let (was_up, timeout_before) = (follower.is_up(), follower.next_timeout_ms());
    let result = input(&mut follower, now_ms);
    let (is_up, timeout) = (follower.is_up(), follower.next_timeout_ms());
    let actions: Vec<_> = std::iter::from_fn(|| follower.poll_action()).collect();
    drop(follower);
    if is_up != was_up {
        update_stale(&worker.node().shared, is_up);
    }
    if let Some(at_ms) = timeout.filter(|_| timeout != timeout_before) {
        let handle = worker.server().handle();
        worker.server_mut().spawn(async move {
            sleep_ms(&handle, at_ms - now_ms).await;
            tick_follower(&mut handle.borrow_mut());
        });
    }
    actions.into_iter().for_each(|action| perform(worker, action));
    result
}

pub(super) fn tick_follower(worker: &mut Worker) {
    let timeout_ms = u64::from(worker.node().config.replication.repl_timeout_seconds) * 1000;
    update_follower(worker, |follower, _| follower.tick(timeout_ms, monotonic_us() / 1000));
}

fn perform(worker: &mut Worker, action: FollowerAction) {
    let handle = worker.server().handle();
    match action {
        FollowerAction::Connect { attempt } => worker.server_mut().spawn(connect(handle, attempt)),
        FollowerAction::AskReplid { attempt } => worker.server_mut().spawn(async move {
            let replid = ask_replid(&handle).await;
            update_follower(&mut handle.borrow_mut(), |follower, now_ms| {
                follower.handle_replid(attempt, replid, now_ms);
            });
        }),
        FollowerAction::SuspendLoad => set_load_suspended(worker, true),
        FollowerAction::ResumeLoad => set_load_suspended(worker, false),
        FollowerAction::DiscardSync { reason } => discard_sync(worker, &reason),
        FollowerAction::TakeoverGranted => failover::answered(worker, true),
    }
}

/// Returns the host and port of the primary.
pub(super) fn primary_address(worker: &Worker) -> (String, u16) {
    let follower = worker.node().shared.replication.follower();
    (follower.report().host.clone(), follower.report().port)
}

/// Describes another node as a server to send commands to, with the replication credentials.
pub fn target_of(worker: &Worker, host: String, port: u16) -> Target {
    let config = &worker.node().config;
    Target {
        host,
        port,
        is_tls: config.tls.tls_replication,
        source: config.network.source_ip(),
        user: config.replication.masteruser.as_option().map(<[u8]>::to_vec),
        password: config.replication.masterauth.as_option().map(<[u8]>::to_vec),
        ..Target::default()
    }
}

/// Fetches the primary's replication ID from its INFO. Returns `None` if that fails.
async fn ask_replid(worker: &WorkerHandle) -> Option<Replid> {
    let (host, port) = primary_address(&worker.borrow());
    let target = target_of(&worker.borrow(), host, port);
    let answer = ask(worker, &target, [&b"INFO"[..], b"replication"], ASK_TIMEOUT_MS).await.ok()?;
    let Value::Bulk(text) = answer else { return None };
    let value =
        text.split(|byte| *byte == b'\n').find_map(|line| line.strip_prefix(b"master_replid:"));
    Replid::parse(value?.trim_ascii_end())
}
