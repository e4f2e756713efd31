//! Time series, and the `TS.*` commands. Replies and the stored format are RedisTimeSeries 8.10's.
//!
//! | Module | Purpose |
//! | --- | --- |
//! | `samples` | A series' samples, in compressed blocks |
//! | `series`, `rule`, [`options`] | A series, its rules and options, and the writes to it |
//! | `aggregator`, `range` | The rows that a query of one series returns |
//! | [`commands`] | The commands that name their keys |
//! | [`query`] | The commands that find series by their labels |
//! | `format`, [`described`] | RDB files and DUMP payloads |

#![forbid(unsafe_code)]

mod aggregator;
mod bits;
mod buckets;
pub mod commands;
pub mod described;
mod format;
pub mod options;
pub mod query;
mod range;
mod rule;
mod samples;
mod series;
mod text;

use ringfort_store::extension::ExtensionType;

pub const TYPES: &[&ExtensionType] = &[&format::TYPE];
