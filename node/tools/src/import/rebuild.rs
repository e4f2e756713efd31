//! Writes keys to the target from their parts. A key that fails does not affect the others.

use std::collections::BTreeMap;

use ringfort_client::error_text;
use ringfort_resp::Value;

use super::parts::Part;
use super::throttle::Throttle;
use crate::deployment::{Batch, Deployment};
use crate::error::Result;
use crate::replies::Words;
use crate::target;

pub struct Rebuild<'a> {
    database: u32,
    keys: &'a [Vec<u8>],
    states: Vec<KeyState>,
    /// Why keys have failed, by their indices.
    failures: BTreeMap<usize, String>,
}

#[derive(Clone, Copy, Default)]
struct KeyState {
    /// The target's value is deleted only once there is a replacement, because the source may
    /// refuse to give one.
    needs_unlink: bool,
    /// Whether the target's former value is gone, so that a failure leaves a fragment.
    is_replaced: bool,
    /// Whether the target has been sent the last part.
    is_complete: bool,
}

/// The part that a command was made from.
#[derive(Clone, Copy)]
struct CommandOrigin {
    key_index: usize,
    is_payload: bool,
}

impl<'a> Rebuild<'a> {
    /// `database` is the target's.
    pub fn new(database: u32, keys: &'a [Vec<u8>]) -> Rebuild<'a> {
        let states = vec![KeyState::default(); keys.len()];
        Rebuild { database, keys, states, failures: BTreeMap::new() }
    }

    /// Returns the keys that may be incomplete on the target until `parts` have been written.
    pub fn incomplete_during(&self, parts: &[(usize, Part)]) -> impl Iterator<Item = &[u8]> {
        let mut are_incomplete: Vec<bool> =
            self.states.iter().map(|state| state.is_replaced && !state.is_complete).collect();
        for (key_index, part) in parts {
            are_incomplete[*key_index] |=
                matches!(part, Part::Bytes(_) | Part::Elements { .. } | Part::Command { .. });
        }
        let keys = self.keys.iter().zip(are_incomplete);
        keys.filter(|(_, is_incomplete)| *is_incomplete).map(|(key, _)| key.as_slice())
    }

    /// Writes one round's parts, each of which comes with the index of its key.
    pub fn write(
        &mut self,
        target: &mut Deployment,
        throttle: &mut Throttle,
        parts: &[(usize, Part)],
    ) -> Result<()> {
        let mut writes = Batch::new(self.database);
        let mut origins = Vec::new();
        for (key_index, part) in parts {
            if !self.failures.contains_key(key_index) {
                self.push(&mut writes, *key_index, part);
                let is_payload = matches!(part, Part::Payload(_));
                origins.resize(writes.len(), CommandOrigin { key_index: *key_index, is_payload });
            }
        }
        throttle.spend(0, writes.bytes());
        for (origin, reply) in origins.into_iter().zip(target.run(writes)?) {
            match &reply {
                Value::Error(error) if target::is_about_value(error) => {
                    let what =
                        if origin.is_payload { "does not accept its type" } else { "refused it" };
                    let reason = format!("the target {what}: {}", error_text(error));
                    self.failures.entry(origin.key_index).or_insert(reason);
                }
                reply => target::check_written(&self.keys[origin.key_index], reply)?,
            }
        }
        Ok(())
    }

    /// Deletes the fragments of the keys that have failed. Returns their indices and the reasons.
    pub fn finish(self, target: &mut Deployment) -> Result<BTreeMap<usize, String>> {
        let mut writes = Batch::new(self.database);
        for key_index in self.failures.keys().filter(|it| self.states[**it].is_replaced) {
            let key = &self.keys[*key_index][..];
            writes.push(key, &[b"UNLINK", key]);
        }
        let sent = target.start(writes)?;
        let (writes, replies) = target.finish(sent)?;
        for (at, reply) in replies.iter().enumerate() {
            target::check_written(writes.key(at), reply)?;
        }
        Ok(self.failures)
    }

    fn push(&mut self, writes: &mut Batch, key_index: usize, part: &Part) {
        let key = &self.keys[key_index][..];
        let state = &mut self.states[key_index];
        let starts_value =
            !matches!(part, Part::Begin(_) | Part::Link(_) | Part::Payload(_) | Part::Failed(_));
        if starts_value && state.needs_unlink {
            writes.push(key, &[b"UNLINK", key]);
            *state = KeyState { needs_unlink: false, is_replaced: true, is_complete: false };
        }
        state.is_complete |= matches!(part, Part::End(_));
        match part {
            Part::Begin(type_name) if type_name == "none" => writes.push(key, &[b"UNLINK", key]),
            Part::Begin(_) => state.needs_unlink = true,
            Part::Bytes(bytes) => writes.push(key, &[b"APPEND", key, bytes]),
            Part::Elements { verb, words, .. } => {
                writes.push(key, &[&[verb.as_bytes(), key], &slices(words)[..]].concat());
            }
            Part::Command { words, .. } => writes.push(key, &slices(words)),
            Part::FieldExpiry { field, at, .. } => {
                let at = at.to_string();
                writes.push(key, &[b"HPEXPIREAT", key, at.as_bytes(), b"FIELDS", b"1", field]);
            }
            // RESTORE replaces the value only if the target accepts the payload.
            Part::Payload(payload) => {
                state.needs_unlink = false;
                target::push_payload(writes, key, payload, None);
            }
            Part::End(Some(at)) => {
                writes.push(key, &[b"PEXPIREAT", key, at.to_string().as_bytes()])
            }
            Part::Link(_) | Part::UnreadableIds | Part::End(None) => {}
            Part::Failed(reason) => _ = self.failures.insert(key_index, reason.clone()),
        }
    }
}

fn slices(words: &Words) -> Vec<&[u8]> {
    words.iter().map(Vec::as_slice).collect()
}
