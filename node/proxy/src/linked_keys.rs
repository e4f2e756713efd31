//! Migrates the keys that a command uses without naming them, such as the destinations of a time
//! series' rules.
//!
//! While a slot moves, the two ends of a rule can be at different groups, and a write would skip the
//! rule. So once a command's own keys are at the target, the proxy asks the target for their links,
//! and migrates those keys too. The links cannot change unnoticed in between, because a command that
//! changes them has first moved both ends in the same way.

use ringfort_resp::{RemoteError, Value};
use ringfort_routing::groups::Group;
use ringfort_server::outgoing::encoded;

use super::Proxy;
use super::answer::any_command;
use super::groups::Mover;
use super::retry::{PendingRetry, RetryTarget, keys_in};
use super::upstream::UpstreamKind;

impl Proxy {
    /// Continues a command whose known keys have just been migrated from the group `from` to `to`.
    pub(super) fn follow_links(&mut self, again: PendingRetry, from: Group, to: Group) {
        let keys = keys_in(&again.command);
        if keys.is_empty() || !any_command(&again.command, |command| command.may_follow_links()) {
            return self.again.push(PendingRetry { to: RetryTarget::Moved(from, to), ..again });
        }
        let Some(node) = self.primary_of(to) else { return self.retry_later(again) };
        let words = std::iter::once(&b"_TS.LINKS"[..]).chain(keys.iter().map(Vec::as_slice));
        let number = self.add_mover(Mover::Links(again, from, to));
        let kind = UpstreamKind { node, ..UpstreamKind::default() };
        self.submit_for_mover(number, kind, &encoded(words));
    }

    /// Queues the command to be sent, or to be routed again if the `reply` names further keys.
    pub(super) fn links_answered(
        &mut self,
        mut again: PendingRetry,
        from: Group,
        to: Group,
        reply: &[u8],
    ) {
        let linked = match links_in(reply) {
            Ok(linked) => linked,
            Err(reason) => return self.retry_later(PendingRetry { reason, ..again }),
        };
        let known = again.keys();
        let unknown = linked.into_iter().filter(|key| !known.contains(key));
        let known_len = again.linked.len();
        again.linked.extend(unknown);
        let has_all_keys = again.linked.len() == known_len;
        again.to = if has_all_keys { RetryTarget::Moved(from, to) } else { RetryTarget::Reroute };
        self.again.push(again);
    }
}

/// Returns the keys in a reply to `_TS.LINKS`, or its error. Redis lacks the command, and needs no
/// linked keys, because its RESTORE removes a series' rules.
fn links_in(reply: &[u8]) -> Result<Vec<Vec<u8>>, String> {
    match Value::parse(reply) {
        Some(Value::Error(text)) => match RemoteError::of(&text) {
            RemoteError::UnknownCommand => Ok(Vec::new()),
            _ => Err(String::from_utf8_lossy(&text).into_owned()),
        },
        Some(lists) => {
            let keys = lists.members().iter().flat_map(Value::members).filter_map(Value::bytes);
            Ok(keys.map(<[u8]>::to_vec).collect())
        }
        None => Err("ERR a backend sent an invalid RESP reply".to_owned()),
    }
}
