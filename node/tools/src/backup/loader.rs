//! Writes the items of a backup to the target, in batches. The target works on one batch while the
//! next is read.

use std::collections::{BTreeSet, HashMap};
use std::fmt;

use ringfort_client::error_text;
use ringfort_client::terminal::{counted, quoted};
use ringfort_core::propagation::recreate;
use ringfort_replication::rdb::{Entry, RdbItem};
use ringfort_resp::slot::slot_of;
use ringfort_store::rdb::{dump, value};
use ringfort_store::values::hash::HashView;
use ringfort_store::{Type, Value};

use super::manifest::Shard;
use crate::deployment::{Batch, Deployment, SentBatch};
use crate::error::Result;
use crate::progress::note;
use crate::target::{self, WHOLE_BYTES_MAX};

const BATCH_COMMANDS: usize = 2000;
const BATCH_BYTES: usize = 1 << 20;

pub struct Loader<'a> {
    target: &'a mut Deployment,
    batch: Batch,
    sent: Option<SentBatch>,
    /// Whether the target has accepted the first payload of each RDB version and type.
    accepts: HashMap<(u16, u8), bool>,
    counts: LoadCounts,
}

/// What has become of a backup's keys.
#[derive(Default)]
pub struct LoadCounts {
    restored: u64,
    /// The restored keys that neither expire nor have fields that do.
    pub persistent: u64,
    expired: u64,
    of_proxies: u64,
    /// The keys that link to a key in another slot, such as the destination of a rule.
    pub linked_across_slots: u64,
    /// The keys that the target has refused, with their databases.
    pub refused: BTreeSet<(u32, Vec<u8>)>,
}

impl fmt::Display for LoadCounts {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Restored {}", counted(self.restored - self.refused.len() as u64, "key"))?;
        if self.expired > 0 {
            write!(out, ", and skipped {} that had expired", self.expired)?;
        }
        if self.of_proxies > 0 {
            write!(out, ", and skipped {} of a proxy's slot map", self.of_proxies)?;
        }
        Ok(())
    }
}

/// Returns the value if it is a hash with field TTLs.
fn with_field_times<'v>(value: &Value<'v>) -> Option<HashView<'v>> {
    let has_times = value.value_type() == Type::Hash && recreate::verb_of(value).is_none();
    if has_times { HashView::whole(*value) } else { None }
}

impl Loader<'_> {
    pub fn new(target: &mut Deployment) -> Loader<'_> {
        let counts = LoadCounts::default();
        Loader { target, batch: Batch::new(0), sent: None, accepts: HashMap::new(), counts }
    }

    pub fn load(&mut self, item: RdbItem, shard: &Shard, now_ms: i64) -> Result<()> {
        match item {
            RdbItem::Select { database } => self.select(database)?,
            RdbItem::Function { source } => {
                self.confirm()?;
                target::load_library(self.target, &source)?;
            }
            RdbItem::Entry(entry) if !shard.owns(&entry.key) => {}
            RdbItem::Entry(entry) if target::is_proxy_state(&entry.key) => {
                self.counts.of_proxies += 1;
            }
            RdbItem::Entry(entry) if entry.expire_at.is_some_and(|at| at < now_ms) => {
                self.counts.expired += 1;
            }
            RdbItem::Entry(entry) => {
                self.write(&entry)?;
                self.counts.restored += 1;
                let may_expire =
                    entry.expire_at.is_some() || with_field_times(&entry.value.get()).is_some();
                self.counts.persistent += u64::from(!may_expire);
            }
            _ => {}
        }
        Ok(())
    }

    /// Waits until the target has confirmed every write.
    pub fn finish(mut self) -> Result<LoadCounts> {
        self.select(0)?;
        self.confirm()?;
        Ok(self.counts)
    }

    fn write(&mut self, entry: &Entry) -> Result<()> {
        let Entry { key, expire_at, .. } = entry;
        let value = entry.value.get();
        if let Value::String(string) = value {
            string.with_bytes(|bytes| target::push_string(&mut self.batch, key, bytes, *expire_at));
            return self.send_if_full();
        }
        if let Value::Extension(extension) = value {
            let mut links = extension.descriptor().into_iter().flat_map(|it| it.links());
            self.counts.linked_across_slots +=
                u64::from(links.any(|it| slot_of(it) != slot_of(key)));
        }
        let format = dump::format_of(&value, recreate::FORMAT);
        let type_byte = value::type_byte_of(&value, format);
        let has_commands = recreate::verb_of(&value).is_some() || value.value_type() == Type::Hash;
        let accepts = self.accepts.get(&(format.version, type_byte)).copied();
        if has_commands && accepts == Some(false) {
            return self.write_elements(key, &value, *expire_at);
        }
        let mut body = vec![type_byte];
        value::write(&mut body, &value, format);
        if body.len() > WHOLE_BYTES_MAX && has_commands {
            drop(body);
            return self.write_elements(key, &value, *expire_at);
        }
        let payload = dump::sealed(body, format.version);
        if !has_commands || accepts.is_some() {
            target::push_payload(&mut self.batch, key, &payload, *expire_at);
            return self.send_if_full();
        }
        let is_accepted = self.try_payload(key, &payload, *expire_at)?;
        self.accepts.insert((format.version, type_byte), is_accepted);
        if is_accepted { Ok(()) } else { self.write_elements(key, &value, *expire_at) }
    }

    /// Returns whether the target has accepted `payload`. Other servers and releases lack some formats.
    fn try_payload(&mut self, key: &[u8], payload: &[u8], expire_at: Option<i64>) -> Result<bool> {
        self.confirm()?;
        let mut probe = Batch::new(self.batch.database());
        target::push_payload(&mut probe, key, payload, expire_at);
        Ok(!self.target.run(probe)?[0].is_error())
    }

    /// Replaces `key` with a list, set, sorted set or hash, with ordinary commands.
    fn write_elements(&mut self, key: &[u8], value: &Value, expire_at: Option<i64>) -> Result<()> {
        let mut outcome = Ok(());
        let mut push = |words: &[&[u8]]| {
            if outcome.is_ok() {
                self.batch.push(key, words);
                outcome = self.send_if_full();
            }
        };
        push(&[b"UNLINK", key]);
        let Some(hash) = with_field_times(value) else {
            recreate::each_command(key, value, expire_at, push);
            return outcome;
        };
        hash.for_each(|name, field| {
            let name = name.to_vec();
            push(&[b"HSET", key, &name, &field.value.to_vec()]);
            if let Some(at) = field.expire_at {
                push(&[b"HPEXPIREAT", key, at.to_string().as_bytes(), b"FIELDS", b"1", &name]);
            }
        });
        if let Some(at) = expire_at {
            push(&[b"PEXPIREAT", key, at.to_string().as_bytes()]);
        }
        outcome
    }

    fn send_if_full(&mut self) -> Result<()> {
        let is_full = self.batch.len() >= BATCH_COMMANDS || self.batch.bytes() >= BATCH_BYTES;
        if is_full { self.select(self.batch.database()) } else { Ok(()) }
    }

    /// Sends the current batch, and begins one for `database`.
    pub fn select(&mut self, database: u32) -> Result<()> {
        self.confirm()?;
        let batch = std::mem::replace(&mut self.batch, Batch::new(database));
        self.sent = Some(self.target.start(batch)?);
        Ok(())
    }

    fn confirm(&mut self) -> Result<()> {
        let Some(sent) = self.sent.take() else { return Ok(()) };
        let (batch, replies) = self.target.finish(sent)?;
        for (at, reply) in replies.iter().enumerate() {
            let key = batch.key(at);
            match reply {
                ringfort_resp::Value::Error(error) if target::is_about_value(error) => {
                    if self.counts.refused.insert((batch.database(), key.to_vec())) {
                        note(format!(
                            "The target refused the key {}: {}",
                            quoted(key),
                            error_text(error)
                        ));
                    }
                }
                reply => target::check_written(key, reply)?,
            }
        }
        Ok(())
    }
}
