//! Which family of servers wrote a stream of commands.
//!
//! Redis and Valkey replicate the writes of their modules as the client sent them, and their
//! releases evaluate some differently. Ringfort propagates only forms that mean the same in all
//! dialects. A node therefore keeps its primary's dialect when it is promoted, for the replicas that
//! still lack that primary's writes.

use ringfort_resp::text::version;

/// The major and minor version of a server or a module.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release {
    major: u32,
    minor: u32,
}

impl Release {
    /// The release of Redis whose behaviour Ringfort's clients get.
    pub const REDIS: Release = Release::new(8, 8);

    pub const fn new(major: u32, minor: u32) -> Release {
        Release { major, minor }
    }

    /// Parses a version such as `7.4.1`.
    pub fn parse(text: &[u8]) -> Option<Release> {
        let [major, minor] = version::parse_release(text)?;
        Some(Release { major, minor })
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Dialect {
    /// Redis 8.8. The writes of a later release have it too, as far as no
    /// [doubt](super::doubts) concerns them.
    #[default]
    Redis,
    /// Redis 8.0 to 8.6.
    EarlyRedis8,
    /// Redis before 8, with version 2 of its modules.
    RedisStack,
    Valkey,
}

impl Dialect {
    /// In the order of the discriminants.
    pub const ALL: [Dialect; 4] =
        [Dialect::Redis, Dialect::EarlyRedis8, Dialect::RedisStack, Dialect::Valkey];

    /// The RDB field that names the dialect of the stream after the snapshot, unless it is Redis's.
    pub const AUX_FIELD: &str = "ringfort-dialect";

    /// Returns the dialect of a release of Redis or RedisJSON.
    pub fn of_redis(release: Release) -> Dialect {
        match (release.major, release.minor) {
            (..8, _) => Dialect::RedisStack,
            (8, ..8) => Dialect::EarlyRedis8,
            _ => Dialect::Redis,
        }
    }

    /// Whether this is a Redis before 8.8.
    pub fn is_earlier_redis(self) -> bool {
        matches!(self, Dialect::EarlyRedis8 | Dialect::RedisStack)
    }

    pub fn name(self) -> &'static str {
        match self {
            Dialect::Redis => "redis",
            Dialect::EarlyRedis8 => "redis-8.0",
            Dialect::RedisStack => "redis-stack",
            Dialect::Valkey => "valkey",
        }
    }

    pub fn named(name: &[u8]) -> Option<Dialect> {
        Dialect::ALL.into_iter().find(|it| it.name().as_bytes() == name)
    }

    /// Returns the line that names the dialect of an AOF's following commands.
    pub fn annotation(self) -> Vec<u8> {
        format!("#DIALECT:{}\r\n", self.name()).into_bytes()
    }

    /// Returns the name in such a line, or `None` for any other annotation.
    pub fn name_in_annotation(line: &[u8]) -> Option<&[u8]> {
        Some(line.strip_prefix(b"#DIALECT:")?.trim_ascii_end())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_of_redis_has_a_dialect() {
        for (version, dialect) in [
            ("6.2.14", Some(Dialect::RedisStack)),
            ("7.4.1", Some(Dialect::RedisStack)),
            ("8.0.0", Some(Dialect::EarlyRedis8)),
            ("8.6.2", Some(Dialect::EarlyRedis8)),
            ("8.8.0", Some(Dialect::Redis)),
            ("8.10.0", Some(Dialect::Redis)),
            ("255.255.255", Some(Dialect::Redis)),
            ("unknown", None),
        ] {
            let release = Release::parse(version.as_bytes());
            assert_eq!(release.map(Dialect::of_redis), dialect, "{version}");
        }
    }

    #[test]
    fn a_discriminant_is_an_index_into_all_dialects() {
        for dialect in Dialect::ALL {
            assert_eq!(Dialect::ALL[dialect as usize], dialect);
        }
    }
}
