//! Directives for time series.

use ringfort_series::options::{self, DefaultRule, Defaults, Options};

use crate::directive::*;
use crate::setting::{
    ChunkSize, DuplicatePolicy, SeriesEncoding, ShardProtocol, Text, ValueDifference, check,
};

directives! {
    /// The defaults of a new time series. A change does not affect existing ones.
    pub struct Series in series {
        /// The default for RETENTION of a new [time series](time-series.md), in milliseconds. 0
        /// keeps all samples.
        retention_ms: i64 = "ts-retention-policy", number(0, LONG_MAX), 0, "0";
        /// The default for DUPLICATE_POLICY.
        duplicate_policy: DuplicatePolicy = "ts-duplicate-policy", ValueSyntax::Own, 0, "block";
        /// The default for the first argument of IGNORE.
        ignored_ms: i64 = "ts-ignore-max-time-diff", number(0, LONG_MAX), 0, "0";
        /// The default for the second argument of IGNORE.
        ignored_difference: ValueDifference = "ts-ignore-max-val-diff", ValueSyntax::Own, 0, "0.000000";
        /// The [rules](time-series.md#downsampling) of a series that is created by its first sample.
        compaction_policy: Text = "ts-compaction-policy", checked_text(check::compaction_policy), 0, "";
        /// The default for CHUNK_SIZE, which only matters to a Redis that loads the series.
        chunk_size: ChunkSize = "ts-chunk-size-bytes", number(48, 1 << 20), 0, "4096";
        /// The default for ENCODING, which only matters to a Redis that loads the series.
        encoding: SeriesEncoding = "ts-encoding", ValueSyntax::Own, 0, "compressed";
        num_threads: u32 = "ts-num-threads", number(1, 16), INERT, "3";
        libmr_protocol: ShardProtocol = "ts-libmr-protocol", ValueSyntax::Own, INERT | IMMUTABLE, "INTERNAL";
        topology_events: bool = "ts-topology-events", ValueSyntax::Own, INERT | IMMUTABLE, "yes";
    }
}

impl Series {
    pub fn defaults(&self) -> Defaults {
        let options = Options {
            retention_ms: self.retention_ms as u64,
            duplicate_policy: options::DuplicatePolicy::named(
                self.duplicate_policy.word().as_bytes(),
            ),
            ignored_ms: self.ignored_ms as u64,
            ignored_difference: self.ignored_difference.0,
            chunk_bytes: self.chunk_size.0,
            is_compressed: self.encoding == SeriesEncoding::Compressed,
        };
        let rules = DefaultRule::parse_all(self.compaction_policy.as_bytes());
        Defaults { options, rules: rules.expect("the directive has been checked") }
    }
}
