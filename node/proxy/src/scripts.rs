//! The script cache. One server knows a script once any client has sent it. So the proxy keeps the
//! scripts, and loads each one on a connection before the first EVALSHA that needs it there.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use ringfort_commands::table::{Handler, NodeCommand, OwnedCommand, ScriptCommand};
use ringfort_resp::Value;
use ringfort_resp::error::Error;
use ringfort_resp::text::number::hex;
use ringfort_routing::groups::{Group, Slot};
use ringfort_server::outgoing::encoded;
use ringfort_server::tasks::on_all_workers;
use ringfort_server::{lock, warning};
use sha1::{Digest, Sha1};

use super::answer::each_command;
use super::queries::{any_of, ask_each, primaries, primaries_and_replicas, write};
use super::routing::RoutingTable;
use super::undeclared_keys::uses_only_declared_keys;
use super::upstream::{Origin, PendingCommand};
use super::{Client, Proxy, scatter_gather};

/// The limits of the cache. The oldest scripts are dropped first.
const SCRIPTS_MAX: usize = 10_000;
const BYTES_MAX: usize = 32 << 20;

/// Clients that generate their scripts must not flood the log.
const REPORTS_MAX: usize = 100;

/// The SHA-1 digest of a script, in lowercase hexadecimal digits.
pub type ScriptId = [u8; 40];

#[derive(Default)]
pub struct Scripts {
    bodies: HashMap<ScriptId, Arc<[u8]>>,
    order: VecDeque<ScriptId>,
    bytes: usize,
    /// The scripts whose undeclared keys the log has reported.
    reported: Vec<ScriptId>,
}

/// Whether the scripts of a request can run while their slot is moving.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum ScriptSafety {
    Safe,
    /// A script may use undeclared keys, which would be missing at the target.
    MayMissKeys,
    /// The request is a single EVALSHA of a script that the proxy does not have.
    LacksSource,
}

fn id_of(body: &[u8]) -> ScriptId {
    hex(&Sha1::digest(body)).as_bytes().try_into().expect("a digest has 20 bytes")
}

fn parse_id(text: &[u8]) -> Option<ScriptId> {
    Some(ScriptId::try_from(text).ok()?.map(|digit| digit.to_ascii_lowercase()))
}

impl Scripts {
    fn add(&mut self, id: ScriptId, body: &[u8]) {
        if body.len() > BYTES_MAX || self.bodies.contains_key(&id) {
            return;
        }
        self.bodies.insert(id, body.into());
        self.order.push_back(id);
        self.bytes += body.len();
        while self.bytes > BYTES_MAX || self.order.len() > SCRIPTS_MAX {
            let oldest = self.order.pop_front().and_then(|id| self.bodies.remove(&id));
            self.bytes -= oldest.expect("each script is listed once").len();
        }
    }
}

impl Proxy {
    /// Keeps the scripts in the encoded `commands`, and loads those that they name on the upstream
    /// `number`. Loading only after NOSCRIPT would let the rest of a pipeline overtake the script.
    #[cold]
    pub(super) fn load_scripts(&mut self, number: usize, commands: &[u8]) {
        each_command(commands, |command| {
            let (id, body) = match command.spec.handler {
                Handler::Script(ScriptCommand::Eval) => {
                    (Some(id_of(command.args.at(1))), Some(command.args.at(1)))
                }
                Handler::Script(ScriptCommand::Evalsha) => (parse_id(command.args.at(1)), None),
                _ => return,
            };
            let Some(id) = id.filter(|id| !self.upstream(number).scripts.contains(id)) else {
                return;
            };
            let kept = lock(&self.shared.scripts).bodies.get(&id).cloned();
            let Some(text) = body.or(kept.as_deref()) else { return };
            let known = &mut self.upstream(number).scripts;
            if known.len() > SCRIPTS_MAX {
                known.clear();
            }
            known.insert(id);
            self.report_undeclared_keys(&id, text);
            // The only node's own cache is exact, also if a transaction aborts or flushes it.
            if self.places.nodes().len() == 1 && !self.reads_replicas() {
                return;
            } else if body.is_some() {
                return lock(&self.shared.scripts).add(id, text);
            }
            let waiting = PendingCommand::new(Origin::Nobody, self.server.now().mono_us);
            self.submit(number, &encoded([&b"SCRIPT"[..], b"LOAD", text]), waiting);
        });
    }

    /// A standalone backend accepts any key, so a script's undeclared key may be stored where no
    /// client finds it. That is not refused, because it is correct with a common hash tag.
    fn report_undeclared_keys(&self, id: &ScriptId, source: &[u8]) {
        let is_sharded = matches!(self.places, RoutingTable::Ring(..) | RoutingTable::Groups(..))
            && self.places.nodes().len() > 1;
        if !is_sharded || self.shared.backends.trusts_scripts {
            return;
        }
        let mut scripts = lock(&self.shared.scripts);
        if scripts.reported.len() >= REPORTS_MAX || scripts.reported.contains(id) {
            return;
        }
        if !uses_only_declared_keys(source) {
            scripts.reported.push(*id);
            warning!(
                "The script {} may use keys that it does not declare. Unless they have the hash tag \
                 of a declared key, they can end up on the wrong backend, where no client finds them",
                id.escape_ascii()
            );
        }
    }

    /// Checks the scripts among the encoded `commands`, whose keys are moving from one group to the
    /// other.
    pub(super) fn script_safety(&self, commands: &[u8], from: Group, to: Group) -> ScriptSafety {
        if self.shared.backends.trusts_scripts {
            return ScriptSafety::Safe;
        }
        let RoutingTable::Groups(map, _) = &self.places else { return ScriptSafety::Safe };
        let now_ms = self.server.now().mono_ms();
        let is_moving = |slot| map.readable_source(slot, now_ms) == Some((from, to));
        let mut count = 0;
        let mut may_miss = false;
        let mut lacks_source = false;
        each_command(commands, |command| {
            count += 1;
            let Handler::Script(which) = command.spec.handler else { return };
            // A script without keys can rely on its backend only if all slots are together.
            if command.keys().next().is_none() && !Slot::all().all(is_moving) {
                return;
            }
            let script = command.args.at(1);
            may_miss |= match which {
                ScriptCommand::Eval => !uses_only_declared_keys(script),
                ScriptCommand::Evalsha => {
                    let kept = |id| lock(&self.shared.scripts).bodies.get(&id).cloned();
                    let body = parse_id(script).and_then(kept);
                    lacks_source |= body.is_none();
                    body.is_none_or(|body| !uses_only_declared_keys(&body))
                }
                ScriptCommand::Fcall => true,
            };
        });
        if lacks_source && count == 1 {
            ScriptSafety::LacksSource
        } else if may_miss {
            ScriptSafety::MayMissKeys
        } else {
            ScriptSafety::Safe
        }
    }

    /// Whether a slot is moving, so that an EVALSHA may need its script to be in the proxy.
    fn needs_sources(&self) -> bool {
        let RoutingTable::Groups(map, _) = &self.places else { return false };
        let now_ms = self.server.now().mono_ms();
        !self.shared.backends.trusts_scripts
            && Slot::all().any(|slot| map.readable_source(slot, now_ms).is_some())
    }

    fn forget_loaded_scripts(&mut self) {
        self.upstreams.iter_mut().flatten().for_each(|upstream| upstream.scripts.clear());
    }
}

/// Runs a subcommand of SCRIPT.
pub async fn run(client: &Client, command: &OwnedCommand) -> Result<Vec<u8>, Error> {
    let shared = Arc::clone(&client.worker.borrow().shared);
    let name = command.spec.last_name();
    if !matches!(name, "load" | "exists" | "flush") {
        return scatter_gather::run(client, NodeCommand::Script, command).await;
    }
    // Other proxies send scripts to replicas too, without having a copy.
    let reads_replicas = client.worker.borrow().reads_replicas();
    let nodes =
        if reads_replicas { primaries_and_replicas(client).await } else { primaries(client) }?;
    let words: Vec<&[u8]> = command.args.args().iter().collect();
    let answers = ask_each(client, &nodes, &words).await;
    let whole = match name {
        "load" => {
            let id = any_of(answers)?.swap_remove(0);
            lock(&shared.scripts).add(id_of(words[2]), words[2]);
            on_all_workers(&client.worker, Proxy::forget_loaded_scripts).await;
            id
        }
        "exists" => {
            let values = any_of(answers)?;
            // Clients ask before a pipeline or transaction, in which they cannot handle NOSCRIPT.
            let needs_sources = client.worker.borrow().needs_sources();
            let scripts = lock(&shared.scripts);
            let exists = |(at, word): (usize, &&[u8])| {
                let has = |value: &Value| value.members().get(at) == Some(&Value::Integer(1));
                let is_kept = parse_id(word).is_some_and(|id| scripts.bodies.contains_key(&id));
                let exists = if is_kept {
                    values.iter().any(has)
                } else {
                    !needs_sources && values.iter().all(has)
                };
                Value::Integer(exists.into())
            };
            Value::Array(words[2..].iter().enumerate().map(exists).collect())
        }
        _ => {
            let ok = answers.into_iter().collect::<Result<Vec<_>, _>>()?.swap_remove(0);
            *lock(&shared.scripts) = Scripts::default();
            on_all_workers(&client.worker, Proxy::forget_loaded_scripts).await;
            ok
        }
    };
    Ok(client.reply(|reply| write(reply, &whole)))
}

#[test]
fn the_oldest_scripts_are_dropped_at_the_limit() {
    let mut scripts = Scripts::default();
    let body = vec![b' '; BYTES_MAX / 2];
    [1, 2, 2, 3].into_iter().for_each(|number| scripts.add([number; 40], &body));
    assert_eq!((scripts.order, scripts.bytes), ([[2; 40], [3; 40]].into(), BYTES_MAX));
}
