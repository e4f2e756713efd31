//! Which family of servers wrote a stream of commands.
//!
//! Redis and Valkey replicate JSON writes as the client sent them, and evaluate some differently.
//! Ringfort propagates only forms that mean the same in both dialects. A node therefore keeps its
//! primary's dialect when it is promoted, for the replicas that still lack that primary's writes.

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Dialect {
    #[default]
    Redis,
    Valkey,
}

impl Dialect {
    /// The RDB field that names the dialect of the stream after the snapshot, unless it is Redis's.
    pub const AUX_FIELD: &str = "ringfort-dialect";

    pub fn name(self) -> &'static str {
        match self {
            Dialect::Redis => "redis",
            Dialect::Valkey => "valkey",
        }
    }

    pub fn named(name: &[u8]) -> Option<Dialect> {
        [Dialect::Redis, Dialect::Valkey].into_iter().find(|it| it.name().as_bytes() == name)
    }

    /// Returns the line that names the dialect of an AOF's following commands.
    pub fn annotation(self) -> Vec<u8> {
        format!("#DIALECT:{}\r\n", self.name()).into_bytes()
    }

    pub fn in_annotation(line: &[u8]) -> Option<Dialect> {
        Dialect::named(line.strip_prefix(b"#DIALECT:")?.trim_ascii_end())
    }
}
