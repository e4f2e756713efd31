//! Enumerated directive values. A variant may have several spellings; CONFIG GET shows the first.

use ringfort_store::rdb::NewerVersions;

use crate::directive::{Reason, Setting, ValueSyntax};

macro_rules! choices {
    ($(
        $(#[$doc:meta])*
        pub enum $name:ident {
            $($(#[$variant_doc:meta])* $variant:ident = $word:literal $(| $more:literal)*,)*
        }
    )*) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $name {
            $($(#[$variant_doc])* $variant,)*
        }

        impl $name {
            const WORDS: &[(&str, $name)] =
                &[$(($word, $name::$variant), $(($more, $name::$variant),)*)*];

            /// Returns the canonical configuration file spelling of this enumerated directive
            /// value.
            pub fn word(self) -> &'static str {
                match self {
                    $($name::$variant => $word,)*
                }
            }
        }

        impl Default for $name {
            fn default() -> Self {
                $name::WORDS[0].1
            }
        }

        impl Setting for $name {
            fn parse(_: &Self, _: &ValueSyntax, words: &[Vec<u8>]) -> Result<Self, Reason> {
                let chosen = match words {
                    [word] => $name::WORDS
                        .iter()
                        .find(|(own, _)| own.as_bytes().eq_ignore_ascii_case(word)),
                    _ => None,
                };
                chosen.map(|(_, value)| *value).ok_or_else(|| {
                    not_one_of(&mut $name::WORDS.iter().map(|(word, _)| *word))
                })
            }

            fn show(&self, _: &ValueSyntax) -> Vec<u8> {
                self.word().as_bytes().to_vec()
            }
        }
    )*};
}

pub(super) fn not_one_of(words: &mut dyn Iterator<Item = &str>) -> Reason {
    let words = words.collect::<Vec<_>>().join(", ");
    format!("argument(s) must be one of the following: {words}").into()
}

choices! {
    pub enum EvictionPolicy {
        VolatileLru = "volatile-lru",
        VolatileLfu = "volatile-lfu",
        VolatileRandom = "volatile-random",
        VolatileTtl = "volatile-ttl",
        VolatileLrm = "volatile-lrm",
        AllkeysLru = "allkeys-lru",
        AllkeysLfu = "allkeys-lfu",
        AllkeysRandom = "allkeys-random",
        AllkeysLrm = "allkeys-lrm",
        NoEviction = "noeviction",
    }

    pub enum SyslogFacility {
        User = "user",
        Local0 = "local0",
        Local1 = "local1",
        Local2 = "local2",
        Local3 = "local3",
        Local4 = "local4",
        Local5 = "local5",
        Local6 = "local6",
        Local7 = "local7",
    }

    /// The values of `loglevel`, from most to least verbose.
    pub enum LogLevel {
        Debug = "debug",
        Verbose = "verbose",
        Notice = "notice",
        Warning = "warning",
        Nothing = "nothing",
    }

    /// The values of `http-enabled`: whether metrics and the dashboard are served over HTTP. `auto`
    /// serves them only if clients need no password.
    pub enum HttpEnabled {
        Auto = "auto",
        Yes = "yes",
        No = "no",
    }

    /// The values of `repl-protect-data`. `auto` protects the data only under Sentinel.
    pub enum ProtectData {
        Auto = "auto",
        Yes = "yes",
        No = "no",
    }

    /// The service manager to notify when the node is ready.
    pub enum Supervised {
        Upstart = "upstart",
        Systemd = "systemd",
        Auto = "auto",
        No = "no",
    }

    pub enum DuplicatePolicy {
        Block = "block",
        First = "first",
        Last = "last",
        Min = "min",
        Max = "max",
        Sum = "sum",
    }

    pub enum SeriesEncoding {
        Compressed = "compressed",
        Uncompressed = "uncompressed",
    }

    pub enum ShardProtocol {
        Internal = "INTERNAL",
        Gears = "GEARS",
    }

    pub enum AppendFsync {
        EverySecond = "everysec",
        Always = "always",
        No = "no",
    }

    pub enum DisklessLoad {
        Disabled = "disabled",
        OnEmptyDb = "on-empty-db",
        SwapDb = "swapdb",
    }

    pub enum TlsAuthClients {
        No = "no",
        Yes = "yes",
        Optional = "optional",
    }

    pub enum TlsUserField {
        Off = "off",
        CommonName = "CN",
        Uri = "URI",
    }

    pub enum OomScoreAdj {
        No = "no",
        Relative = "yes" | "relative",
        Absolute = "absolute",
    }

    pub enum AclPubsubDefault {
        AllChannels = "allchannels",
        ResetChannels = "resetchannels",
    }

    pub enum SanitizeDumpPayload {
        No = "no",
        Yes = "yes",
        Clients = "clients",
    }

    /// Which clients may use a dangerous feature: none, all, or only local ones.
    pub enum Allowed {
        No = "no",
        Yes = "yes",
        Local = "local",
    }

    pub enum EndpointType {
        Ip = "ip",
        Hostname = "hostname",
        Unknown = "unknown-endpoint",
    }

    pub enum PropagationError {
        Ignore = "ignore",
        Panic = "panic",
        PanicOnReplicas = "panic-on-replicas",
    }

    /// The values of `io-backend`: how workers do their network I/O.
    pub enum IoBackend {
        /// io_uring if the system permits it, and otherwise epoll.
        Auto = "auto",
        IoUring = "io_uring",
        Epoll = "epoll",
    }

    /// The values of the deprecated `pipeline-order` directive, which has no effect.
    pub enum PipelineOrder {
        Strict = "strict",
        Relaxed = "relaxed",
    }

    /// The oldest server version that must be able to read the RDB files this node writes.
    pub enum RdbCompat {
        /// The RDB version is chosen for each replica or file; that of Redis 7.0 if the reader's
        /// version is unknown.
        Auto = "auto",
        /// Write RDB version 9, which Redis 5 and 6 can read.
        Nine = "9",
        /// Write hash field TTLs in RDB version 12, which Redis 7.4 can read.
        Twelve = "12",
        /// Write hash field TTLs in RDB version 12, and streams that need it in Redis 8.8's 14.
        Fourteen = "14",
    }
}

impl RdbCompat {
    /// Returns the RDB versions that may be written for data that the default version cannot store.
    pub fn newer_versions(self) -> NewerVersions {
        match self {
            RdbCompat::Auto => NewerVersions::all(),
            RdbCompat::Nine => NewerVersions::empty(),
            RdbCompat::Twelve => NewerVersions::REDIS_12,
            RdbCompat::Fourteen => NewerVersions::REDIS_12 | NewerVersions::REDIS_14,
        }
    }
}

impl Allowed {
    /// Whether this setting lets a client use a dangerous feature, such as DEBUG. `local_client` is
    /// true for loopback and Unix socket connections.
    pub fn allows(self, local_client: bool) -> bool {
        match self {
            Allowed::No => false,
            Allowed::Yes => true,
            Allowed::Local => local_client,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse<T: Setting>(words: &[&str]) -> Result<T, Reason> {
        let words: Vec<Vec<u8>> = words.iter().map(|word| word.as_bytes().to_vec()).collect();
        T::parse(&T::default(), &ValueSyntax::Own, &words)
    }

    #[test]
    fn values_are_case_insensitive_and_shown_canonically() {
        assert_eq!(parse(&["NoEviction"]), Ok(EvictionPolicy::NoEviction));
        assert_eq!(parse(&["relative"]), Ok(OomScoreAdj::Relative));
        assert_eq!(OomScoreAdj::Relative.show(&ValueSyntax::Own), b"yes");
    }

    #[test]
    fn invalid_value_error_lists_the_choices() {
        let reason = "argument(s) must be one of the following: no, yes, relative, absolute";
        assert_eq!(parse::<OomScoreAdj>(&["maybe"]), Err(reason.into()));
        assert!(parse::<LogLevel>(&["debug", "verbose"]).is_err());
    }
}
