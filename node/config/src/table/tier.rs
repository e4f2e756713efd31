//! Directives for the tier, which keeps cold values on disk.

use crate::directive::*;
use crate::setting::Text;

/// A segment has room for this many of the largest values, which bounds the space that its end
/// wastes.
const VALUES_PER_SEGMENT: usize = 4;

/// In a smaller tier, the segments that are partly filled or being collected would matter.
const SEGMENTS_MIN: u64 = 16;

directives! {
    /// The directives for [data larger than memory](tier.md).
    pub struct Tier in tier {
        /// A directory on a local SSD for the values that `maxmemory` has no room for; empty turns the
        /// tier off.
        dir: Text = "tier-dir", OPTIONAL_TEXT, IMMUTABLE, "";
        /// The most disk space that the tier uses. If less is free at startup, it takes 90 % of that.
        size_bytes: i64 = "tier-size", memory(0, LONG_MAX), IMMUTABLE, "0";
        /// Smaller values stay in memory, where a cold one still takes 16 bytes.
        value_bytes_min: i64 = "tier-min-value-size", memory(0, LONG_MAX), 0, "64";
        /// Larger values stay in memory; at most 4mb. The tier's buffers take up to 32 times this size.
        value_bytes_max: i64 = "tier-max-value-size", memory(1 << 10, 4 << 20), IMMUTABLE, "1mb";
        /// Only for Ringfort's own tests. Moves every value to the tier at once.
        is_eager: bool = "tier-eager", ValueSyntax::Own, HIDDEN, "no";
    }
}

impl Tier {
    pub fn is_on(&self) -> bool {
        !self.dir.is_empty()
    }

    /// Returns the size of the pieces in which the file is written.
    pub fn segment_bytes(&self) -> usize {
        (VALUES_PER_SEGMENT * self.value_bytes_max as usize).next_multiple_of(4096)
    }

    /// Returns the most memory that the tier takes beyond `maxmemory`.
    pub fn buffer_bytes_max(&self) -> u64 {
        if self.is_on() { 32 * self.value_bytes_max as u64 + (32 << 20) } else { 0 }
    }

    pub fn size_bytes_min(&self) -> u64 {
        SEGMENTS_MIN * self.segment_bytes() as u64
    }

    /// Fails, with a message for the user, if the directives do not fit together.
    pub fn check(&self) -> Result<(), String> {
        let size_bytes_min = self.size_bytes_min();
        if self.is_on() && (self.size_bytes as u64) < size_bytes_min {
            return Err(format!("tier-dir needs a tier-size of at least {size_bytes_min} bytes"));
        }
        if !self.is_on() && self.size_bytes > 0 {
            return Err("tier-size needs a tier-dir".to_owned());
        }
        Ok(())
    }
}
