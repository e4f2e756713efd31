//! Fixes the position from which a blocking XREAD or TS.READ reads, before it is forwarded.
//!
//! A node resolves `$` when the command arrives. After a failover or a migration, the proxy
//! resends the command, and the new node would skip the entries that were added meanwhile. So the
//! proxy looks up each key's last ID or time first, and forwards explicit ones. If that lookup
//! fails, the node gets `$`, and reports any error itself.

use ringfort_commands::table::{Command, OwnedCommand, WaitsFor};
use ringfort_resp::Value;
use ringfort_resp::error::Error;
use ringfort_server::outgoing::encoded;
use ringfort_server::tasks::join_all;

use super::across::read_value;
use super::answer::each_command;
use super::retry::RetryTarget;
use super::routing::RoutingTable;
use super::upstream::{PendingCommand, UpstreamKind};
use super::{Handle, Proxy};

/// Every command that tells a stream's last ID also returns entries, which may be large. This script
/// leaves them at the node.
const LAST_ID_SCRIPT: &[u8] = b"\
if redis.call('TYPE', KEYS[1]).ok ~= 'stream' then return '0' end
local info = redis.call('XINFO', 'STREAM', KEYS[1])
for at = 1, #info, 2 do
  if info[at] == 'last-generated-id' then return info[at + 1] end
end";

/// Returns the positions of the key and the start of each stream or series that is read from its end.
fn relative_starts(command: &Command) -> Vec<(usize, usize)> {
    let relative: &[&[u8]] = match command.spec.waits_for {
        WaitsFor::Entries => &[b"$"],
        WaitsFor::Samples => &[b"$", b"+"],
        _ => return Vec::new(),
    };
    let keys_len = command.keys().len();
    let positions = command.key_positions().map(|key_at| (key_at, key_at + keys_len));
    positions
        .filter(|(_, at)| command.args.get(*at).is_some_and(|it| relative.contains(&it)))
        .collect()
}

impl Proxy {
    /// Whether a blocking command must go through [`forward`]. A ring never moves a stream.
    pub(super) fn needs_stream_start(&self, command: &Command) -> bool {
        !matches!(self.places, RoutingTable::Ring(..)) && !relative_starts(command).is_empty()
    }
}

/// Forwards the command of the client that is blocked on `call`, with explicit IDs.
pub async fn forward(
    worker: Handle,
    call: u64,
    kind: UpstreamKind,
    command: OwnedCommand,
    waiting: PendingCommand,
) {
    let resolved = with_explicit_ids(&worker, kind, &command).await;
    let proxy = &mut *worker.borrow_mut();
    if proxy.waiting_client(&waiting).is_none() {
        return;
    }
    // A blocking command may wait for a stalled node, so the lookup has a time limit of its own.
    let waiting = PendingCommand { began_us: proxy.server.now().mono_us, ..waiting };
    if let Some(blocked) = proxy.own_upstreams.blocked.get_mut(&call) {
        each_command(&resolved, |command| blocked.command = command.into());
    }
    let reason = "ERR timed out looking for the end of the stream".to_owned();
    proxy.keep(0, kind, resolved, waiting, RetryTarget::First, reason);
}

async fn with_explicit_ids(worker: &Handle, kind: UpstreamKind, command: &OwnedCommand) -> Vec<u8> {
    let command = command.get();
    let mut words: Vec<Vec<u8>> = command.args.iter().map(<[u8]>::to_vec).collect();
    let starts = relative_starts(&command);
    let lookups = starts.iter().map(|(key_at, start_at)| async move {
        let key = command.args.at(*key_at);
        match command.spec.waits_for {
            WaitsFor::Samples => first_time(worker, kind, key, command.args.at(*start_at)).await,
            _ => last_id(worker, kind, key).await,
        }
    });
    for ((_, id_at), id) in starts.iter().zip(join_all(lookups).await) {
        if let Ok(id) = id {
            words[*id_at] = id;
        }
    }
    encoded(words.iter().map(Vec::as_slice))
}

/// Resolves `start`, which is `+` or `$`, to a time in the series `key`.
async fn first_time(
    worker: &Handle,
    kind: UpstreamKind,
    key: &[u8],
    start: &[u8],
) -> Result<Vec<u8>, Error> {
    let last = match read_value(worker, kind, key, &[b"TS.GET", key]).await {
        Err(error) if error.0.ends_with("the key does not exist") => Value::Null,
        reply => reply?,
    };
    let time = match last.members() {
        [Value::Integer(time), _] => time.saturating_add(i64::from(start == b"$")),
        _ => 0,
    };
    Ok(time.to_string().into_bytes())
}

/// Resolves `$` to the last ID of the stream `key`. A node may lack a command or refuse it
/// to the proxy's user, so up to three are tried within `backend timeout`.
pub async fn last_id(worker: &Handle, kind: UpstreamKind, key: &[u8]) -> Result<Vec<u8>, Error> {
    let began_us = worker.borrow().server.now().mono_us;
    // CLIENT PAUSE WRITE would hold up EVAL, and with it all reads on the shared connection.
    let script: &[&[u8]] = &[b"EVAL_RO", LAST_ID_SCRIPT, b"1", key];
    let info: &[&[u8]] = &[b"XINFO", b"STREAM", key];
    for words in [script, info] {
        match read_value(worker, kind, key, words).await {
            Ok(reply) => {
                if let Some(id) = reply.bytes().or_else(|| last_generated_id(&reply)) {
                    return Ok(id.to_vec());
                }
            }
            Err(error) if worker.borrow().has_timed_out(began_us) => return Err(error),
            Err(_) => {}
        }
    }
    let range: &[&[u8]] = &[b"XREVRANGE", key, b"+", b"-", b"COUNT", b"1"];
    let entries = read_value(worker, kind, key, range).await?;
    let id = entries.members().first().and_then(|entry| entry.members().first()?.bytes());
    Ok(id.unwrap_or(b"0").to_vec())
}

fn last_generated_id(info: &Value) -> Option<&[u8]> {
    let mut fields = info.members().chunks_exact(2);
    fields.find(|field| field[0].bytes() == Some(b"last-generated-id"))?[1].bytes()
}
