//! `cluster-slot-stats-enabled`: which metrics CLUSTER SLOT-STATS collects. Valkey takes `yes` or
//! `no`; Redis 8 also takes a list of metrics.

use super::choice::not_one_of;
use crate::directive::{Reason, Setting, ValueSyntax};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SlotMetrics {
    pub cpu: bool,
    pub net: bool,
    /// Memory per slot is not collected. The word is kept only for CONFIG GET and REWRITE.
    mem: bool,
}

const ALL: SlotMetrics = SlotMetrics { cpu: true, net: true, mem: true };

impl Setting for SlotMetrics {
    fn parse(_: &Self, _: &ValueSyntax, words: &[Vec<u8>]) -> Result<Self, Reason> {
        let invalid = || not_one_of(&mut ["no", "yes", "cpu", "net", "mem"].into_iter());
        let mut metrics = SlotMetrics::default();
        for word in words {
            match word.to_ascii_lowercase().as_slice() {
                b"no" => {}
                b"yes" => metrics = ALL,
                b"cpu" => metrics.cpu = true,
                b"net" => metrics.net = true,
                b"mem" => metrics.mem = true,
                _ => return Err(invalid()),
            }
        }
        if words.is_empty() { Err(invalid()) } else { Ok(metrics) }
    }

    fn show(&self, _: &ValueSyntax) -> Vec<u8> {
        let words = [(self.cpu, "cpu"), (self.net, "net"), (self.mem, "mem")];
        let set: Vec<_> = words.iter().filter(|(set, _)| *set).map(|(_, word)| *word).collect();
        match set.len() {
            0 => b"no".to_vec(),
            _ if *self == ALL => b"yes".to_vec(),
            _ => set.join(" ").into_bytes(),
        }
    }
}
