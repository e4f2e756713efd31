//! Chooses the RDB version to write: the oldest one that loses nothing and that the reader knows.

use crate::Value;

/// Redis 7.4's version, which adds hash field TTLs.
pub const REDIS_12: u16 = 12;
/// Redis 8.8's version, which adds idempotent producers and entries released by XNACK.
pub const REDIS_14: u16 = 14;
/// Valkey 9's version, which has hash field TTLs in its own encoding.
pub const VALKEY_80: u16 = 80;

/// The kinds of data that RDB 10 cannot store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NewerData {
    pub field_ttls: bool,
    /// See [`ringfort_collections::Stream::is_extended`].
    pub extended_streams: bool,
}

impl NewerData {
    /// Returns the kinds of newer data that `value` contains.
    pub fn of(value: &Value) -> NewerData {
        NewerData {
            field_ttls: matches!(value, Value::Hash(hash) if hash.next_expiry().is_some()),
            extended_streams: matches!(value, Value::Stream(stream) if stream.is_extended()),
        }
    }

    pub fn union(self, other: NewerData) -> NewerData {
        NewerData {
            field_ttls: self.field_ttls || other.field_ttls,
            extended_streams: self.extended_streams || other.extended_streams,
        }
    }

    /// Describes the part of this data that RDB `version` cannot store, if there is any.
    pub fn omitted_by(self, version: u16) -> Option<&'static str> {
        let omits_ttls = self.field_ttls && !matches!(version, REDIS_12 | REDIS_14 | VALKEY_80);
        let omits_stream_state = self.extended_streams && version != REDIS_14;
        match (omits_ttls, omits_stream_state) {
            (false, false) => None,
            (true, false) => Some("hash field TTLs"),
            (false, true) => Some("the IDMP and XNACK state of streams"),
            (true, true) => Some("hash field TTLs and the IDMP and XNACK state of streams"),
        }
    }
}

bitflags::bitflags! {
    /// The RDB versions after 10 that a reader supports.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct NewerVersions: u8 {
        const REDIS_12 = 1;
        const REDIS_14 = 2;
        const VALKEY_80 = 4;
    }
}

impl NewerVersions {
    /// Returns the version that preserves the most of `data`, or `None` if none of these is better
    /// than RDB 10.
    pub fn best_for(self, data: NewerData) -> Option<u16> {
        let choices = [
            (data.extended_streams, NewerVersions::REDIS_14, REDIS_14),
            // Valkey's version comes before Redis's, because earlier releases of Ringfort have
            // always written it.
            (data.field_ttls, NewerVersions::VALKEY_80, VALKEY_80),
            (data.field_ttls, NewerVersions::REDIS_12, REDIS_12),
        ];
        let best = choices.into_iter().find(|(helps, flag, _)| *helps && self.contains(*flag));
        best.map(|(.., version)| version)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_newer_version_is_chosen_only_if_it_preserves_something() {
        let best = |reader: NewerVersions| {
            [(false, false), (true, false), (false, true), (true, true)].map(
                |(field_ttls, extended_streams)| {
                    reader.best_for(NewerData { field_ttls, extended_streams }).unwrap_or(10)
                },
            )
        };
        assert_eq!(best(NewerVersions::all()), [10, 80, 14, 14]);
        assert_eq!(best(NewerVersions::VALKEY_80), [10, 80, 10, 80]);
        assert_eq!(best(NewerVersions::REDIS_12), [10, 12, 10, 12]);
        assert_eq!(best(NewerVersions::REDIS_12 | NewerVersions::REDIS_14), [10, 12, 14, 14]);
        assert_eq!(best(NewerVersions::empty()), [10; 4]);
    }

    #[test]
    fn a_version_omits_only_the_data_that_it_cannot_store() {
        let omitting = |data: NewerData| {
            let mut versions = vec![9, 10, REDIS_12, REDIS_14, VALKEY_80];
            versions.retain(|version| data.omitted_by(*version).is_some());
            versions
        };
        assert!(omitting(NewerData::default()).is_empty());
        assert_eq!(omitting(NewerData { field_ttls: true, extended_streams: false }), [9, 10]);
        assert_eq!(
            omitting(NewerData { field_ttls: false, extended_streams: true }),
            [9, 10, 12, 80]
        );
    }
}
