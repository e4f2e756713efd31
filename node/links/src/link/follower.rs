//! Passes inputs to the replica's [`Follower`], and performs its actions. Runs on worker 0.

use ringfort_cluster::sentinel::Info;
use ringfort_net::clock::monotonic_us;
use ringfort_replication::identity::Replid;
use ringfort_replication::replica::{Follower, FollowerAction};
use ringfort_resp::Value;
use ringfort_server::Handle;
use ringfort_server::outgoing::{Target, ask};
use ringfort_server::tasks::sleep_ms;

use crate::link::connect::connect;
use crate::link::incoming::{discard_sync, set_load_suspended};
use crate::link::protection;
use crate::role::update_stale;
use crate::{Context, failover};

/// The timeout of a request for the primary's replication ID.
const ASK_TIMEOUT_MS: u64 = 5000;

/// Calls `input` with the follower and the time in monotonic milliseconds, and performs the
/// resulting actions. They may call this function again.
pub fn update_follower<T>(cx: &mut impl Context, input: impl FnOnce(&mut Follower, u64) -> T) -> T {
    let now_ms = cx.now().mono_ms();
    let mut follower = cx.replication().shared.follower();
    let was_up = follower.is_live();
    let timeout_before = follower.next_timeout_ms();
    let result = input(&mut follower, now_ms);
    let is_up = follower.is_live();
    let timeout = follower.next_timeout_ms();
    let actions: Vec<_> = std::iter::from_fn(|| follower.poll_action()).collect();
    drop(follower);
    if is_up != was_up {
        update_stale(&cx.replication().shared, is_up);
    }
    if let Some(at_ms) = timeout
        && timeout != timeout_before
    {
        let handle = cx.task_handle();
        cx.spawn(async move {
            sleep_ms(&handle, at_ms - now_ms).await;
            tick_follower(&mut *handle.borrow_mut());
        });
    }
    for action in actions {
        perform(cx, action);
    }
    result
}

/// Passes the current time to the follower, so that it handles its timeouts.
pub(super) fn tick_follower(cx: &mut impl Context) {
    let timeout_ms = cx.config().replication.timeout_ms();
    update_follower(cx, |follower, _| follower.tick(timeout_ms, monotonic_us() / 1000));
}

fn perform(cx: &mut impl Context, action: FollowerAction) {
    let handle = cx.task_handle();
    match action {
        FollowerAction::Connect { attempt } => cx.spawn(connect(handle, attempt)),
        FollowerAction::AskReplid { attempt } => cx.spawn(poll_primary(handle, attempt)),
        FollowerAction::SuspendLoad => set_load_suspended(cx, true),
        FollowerAction::ResumeLoad => set_load_suspended(cx, false),
        FollowerAction::DiscardSync { reason } => discard_sync(cx, &reason),
        FollowerAction::TakeoverGranted => failover::answered(cx, true),
    }
}

/// Returns the host and port of the primary.
pub(super) fn primary_address(cx: &impl Context) -> (String, u16) {
    let follower = cx.replication().shared.follower();
    (follower.report().host.clone(), follower.report().port)
}

/// Describes another node as a server to send commands to, with the replication credentials.
pub fn target_of(cx: &impl Context, host: String, port: u16) -> Target {
    let config = &cx.config();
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

/// Asks a refused primary for its INFO, which shows whether the reason still holds.
async fn poll_primary(cx: Handle<impl Context>, attempt: u64) {
    let (host, port) = primary_address(&*cx.borrow());
    let target = target_of(&*cx.borrow(), host, port);
    let answer = ask(&cx, &target, [&b"INFO"[..]], ASK_TIMEOUT_MS).await;
    let cx = &mut *cx.borrow_mut();
    if !cx.replication().shared.follower().is_polling(attempt) {
        return;
    }
    let info = match &answer {
        Ok(Value::Bulk(text)) => Some(Info::read(&String::from_utf8_lossy(text))),
        _ => None,
    };
    if answer.is_ok() {
        protection::compare(cx, info.as_ref());
    }
    let replid = info.and_then(|info| Replid::parse(info.replid?.as_bytes()));
    update_follower(cx, |follower, now_ms| follower.handle_replid(attempt, replid, now_ms));
}
