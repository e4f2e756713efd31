//! `reported-redis-version`: a version as `major.minor.patch`.

use ringfort_resp::text::version;

use crate::directive::{Reason, Setting, ValueSyntax};

/// The major, minor and patch number. Each is a byte, as in Lua's `redis.REDIS_VERSION_NUM`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RedisVersion(pub [u8; 3]);

impl std::fmt::Display for RedisVersion {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let [major, minor, patch] = self.0;
        write!(f, "{major}.{minor}.{patch}")
    }
}

impl Setting for RedisVersion {
    fn parse(_: &Self, _: &ValueSyntax, words: &[Vec<u8>]) -> Result<Self, Reason> {
        match version::parse(&words[0]) {
            Some(numbers) => Ok(RedisVersion(numbers)),
            None => Err("argument must be three numbers up to 255, such as 8.2.0".into()),
        }
    }

    fn show(&self, _: &ValueSyntax) -> Vec<u8> {
        self.to_string().into_bytes()
    }
}
