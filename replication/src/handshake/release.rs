//! Reads a primary's release, modules and settings from its replies to HELLO and CONFIG GET.

use ringfort_core::propagation::dialect::{Dialect, Release};
use ringfort_core::propagation::doubts::Doubts;
use ringfort_core::propagation::filter_defaults::FilterDefaults;
use ringfort_resp::Value;
use ringfort_resp::value::field;

/// The newest releases of Valkey and its JSON module whose writes are known.
const VALKEY: Release = Release::new(9, 2);
const VALKEY_JSON: Release = Release::new(1, 0);

/// The first release of RedisBloom with directives. Earlier ones have only module arguments.
const BLOOM_WITH_DIRECTIVES: Release = Release::new(7, 99);

const CREATES_PATHS: &str = "json-auto-create-deep-paths";

/// Asks for the directives that change the meaning of a write.
pub(super) const SETTINGS_REQUEST: [&str; 5] = ["CONFIG", "GET", CREATES_PATHS, "bf-*", "cf-*"];

/// What a handshake has found out about the meaning of the primary's writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PrimaryFacts {
    /// `None` if the primary refuses HELLO.
    pub dialect: Option<Dialect>,
    /// How the primary may differ from that dialect.
    pub doubts: Doubts,
    /// `None` if they are unknown.
    pub filter_defaults: Option<FilterDefaults>,
    /// The primary has directives for filters, and has not reported their values.
    pub hides_filter_defaults: bool,
    /// The target of a failover has not reported whether it has discarded replicated commands.
    pub hides_discarded_writes: bool,
}

impl PrimaryFacts {
    /// Returns the doubts about a primary whose snapshot names the release `writer`. That release
    /// counts only if the primary has refused HELLO.
    pub fn doubts_given(&self, writer: Option<Release>) -> Doubts {
        if self.dialect.is_some() {
            return self.doubts;
        }
        let Some(writer) = writer else { return self.doubts };
        let mut doubts = self.doubts & Doubts::of_redis_json(writer);
        doubts.set(Doubts::LATER_SERVER, writer > Release::REDIS);
        doubts
    }

    /// Parses Ringfort's reply to `REPLCONF version`: a dialect, and any other filter defaults than
    /// the standard ones. Returns `None` if the dialect is unknown.
    pub(super) fn of_ringfort(reply: &[u8]) -> Option<PrimaryFacts> {
        let mut parts = reply.splitn(2, |byte| *byte == b' ');
        let dialect = Some(Dialect::named(parts.next()?)?);
        let filter_defaults = Some(parts.next().map(FilterDefaults::parse).unwrap_or_default());
        Some(PrimaryFacts { dialect, filter_defaults, ..PrimaryFacts::default() })
    }

    pub(super) fn of_redis(hello: &Value) -> PrimaryFacts {
        let Some(server) = server_release(hello) else {
            let doubts = Doubts::LATER_JSON | Doubts::JSON_CREATES_PATHS;
            return PrimaryFacts { doubts, ..PrimaryFacts::default() };
        };
        // A server may have loaded the module of another release.
        let json = module(hello, "ReJSON").and_then(module_release).unwrap_or(server);
        let mut doubts = Doubts::of_redis_json(json);
        doubts.set(Doubts::LATER_SERVER, server > Release::REDIS);
        let bloom = module(hello, "bf");
        let has_directives = bloom.and_then(module_release) >= Some(BLOOM_WITH_DIRECTIVES);
        let arguments = bloom.and_then(|bloom| field(bloom, "args"));
        let of_arguments = arguments.map(|list| with_values(FilterDefaults::STANDARD, list));
        PrimaryFacts {
            dialect: Some(Dialect::of_redis(json)),
            doubts,
            // Directives may have changed the defaults of a module that has them, so standard
            // arguments leave its defaults unknown.
            filter_defaults: of_arguments.filter(|values| !has_directives || !values.is_standard()),
            hides_filter_defaults: has_directives,
            hides_discarded_writes: false,
        }
    }

    pub(super) fn of_valkey(hello: &Value) -> PrimaryFacts {
        let json = module(hello, "json").and_then(module_release);
        let mut doubts = Doubts::empty();
        doubts.set(Doubts::LATER_SERVER, server_release(hello) > Some(VALKEY));
        doubts.set(Doubts::LATER_JSON, json > Some(VALKEY_JSON));
        PrimaryFacts { dialect: Some(Dialect::Valkey), doubts, ..PrimaryFacts::default() }
    }

    /// Whether the reply to [`SETTINGS_REQUEST`] may change these facts.
    pub(super) fn needs_settings(&self) -> bool {
        self.doubts.contains(Doubts::JSON_CREATES_PATHS) || self.hides_filter_defaults
    }

    /// Handles the reply to [`SETTINGS_REQUEST`], which may be an error.
    pub(super) fn handle_settings(&mut self, settings: &Value) {
        if !matches!(settings, Value::Array(_)) {
            return;
        }
        let is_ruled_out = match field(settings, CREATES_PATHS) {
            Some(value) => value.bytes() == Some(b"no"),
            // A release that is known to have the feature may have renamed the directive. A missing
            // directive therefore counts only if the release is unknown.
            None => self.dialect.is_none(),
        };
        if is_ruled_out {
            self.doubts.remove(Doubts::JSON_CREATES_PATHS);
        }
        if field(settings, "bf-error-rate").is_some() {
            let known = self.filter_defaults.unwrap_or_default();
            self.filter_defaults = Some(with_values(known, settings));
            self.hides_filter_defaults = false;
        }
    }
}

/// Returns `defaults` with the values in a `list` of alternating names and values.
fn with_values(mut defaults: FilterDefaults, list: &Value) -> FilterDefaults {
    for pair in list.members().chunks_exact(2) {
        defaults.set(pair[0].bytes().unwrap_or_default(), pair[1].bytes().unwrap_or_default());
    }
    defaults
}

fn server_release(hello: &Value) -> Option<Release> {
    Release::parse(field(hello, "version")?.bytes()?)
}

fn module<'a>(hello: &'a Value, name: &str) -> Option<&'a Value> {
    let mut modules = field(hello, "modules")?.members().iter();
    modules.find(|module| field(module, "name").and_then(Value::bytes) == Some(name.as_bytes()))
}

/// A module's version is a number with two digits for each part, such as 80800.
fn module_release(module: &Value) -> Option<Release> {
    let Value::Integer(version) = field(module, "ver")? else { return None };
    let version = u32::try_from(*version).ok()?;
    Some(Release::new(version / 10_000, version / 100 % 100))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(words: &[&str]) -> Vec<Value> {
        words.iter().map(|word| Value::Bulk(word.as_bytes().to_vec())).collect()
    }

    fn hello(server: &str, module_name: &str, module_version: i64) -> Value {
        let mut module = texts(&["name", module_name, "ver"]);
        module.push(Value::Integer(module_version));
        let mut fields = texts(&["version", server, "modules"]);
        fields.push(Value::Array(vec![Value::Array(module)]));
        Value::Array(fields)
    }

    /// Regression: a later release is not taken for the newest known one.
    #[test]
    fn a_later_server_or_module_raises_doubts() {
        let later = Doubts::LATER_SERVER | Doubts::LATER_JSON;
        for (server, json, dialect, doubts) in [
            ("8.8.3", 80801, Dialect::Redis, Doubts::empty()),
            ("8.8.3", 20803, Dialect::RedisStack, Doubts::empty()),
            ("7.4.0", 81000, Dialect::Redis, Doubts::LATER_JSON),
            ("8.10.0", 81000, Dialect::Redis, later),
            ("9.0.0", 90000, Dialect::Redis, later | Doubts::JSON_CREATES_PATHS),
        ] {
            let facts = PrimaryFacts::of_redis(&hello(server, "ReJSON", json));
            assert_eq!(facts.dialect, Some(dialect), "{server} {json}");
            assert_eq!(facts.doubts, doubts, "{server} {json}");
        }
        assert_eq!(PrimaryFacts::of_valkey(&hello("9.2.1", "json", 10002)).doubts, Doubts::empty());
        assert_eq!(PrimaryFacts::of_valkey(&hello("10.0.0", "json", 10100)).doubts, later);
    }

    #[test]
    fn only_the_primarys_answer_rules_out_created_paths() {
        let answer = |words: &[&str]| Value::Array(texts(words));
        let refusal = Value::Error(b"NOPERM".to_vec());
        let later = hello("8.12.0", "ReJSON", 81200);
        for (hello, settings, may_create) in [
            (&later, answer(&[CREATES_PATHS, "no"]), false),
            (&later, answer(&[CREATES_PATHS, "yes"]), true),
            (&later, answer(&[]), true),
            (&later, refusal.clone(), true),
            (&refusal, answer(&[CREATES_PATHS, "no"]), false),
            (&refusal, answer(&[]), false),
            (&refusal, refusal.clone(), true),
        ] {
            let mut facts = PrimaryFacts::of_redis(hello);
            assert!(facts.needs_settings());
            facts.handle_settings(&settings);
            let is_doubted = facts.doubts.contains(Doubts::JSON_CREATES_PATHS);
            assert_eq!(is_doubted, may_create, "{hello:?} {settings:?}");
        }
    }

    #[test]
    fn only_a_primary_that_refuses_hello_is_judged_by_its_snapshot() {
        let refusing = PrimaryFacts::of_redis(&Value::Error(b"NOPERM".to_vec()));
        assert_eq!(refusing.doubts_given(Some(Release::REDIS)), Doubts::empty());
        assert_eq!(refusing.doubts_given(Some(Release::new(8, 12))), Doubts::all());
        assert_eq!(refusing.doubts_given(None), refusing.doubts);
        let later = PrimaryFacts::of_redis(&hello("8.8.0", "ReJSON", 81000));
        assert_eq!(later.doubts_given(Some(Release::REDIS)), Doubts::LATER_JSON);
    }

    #[test]
    fn redis_stack_has_its_filter_defaults_in_module_arguments() {
        let mut module = texts(&["name", "bf", "ver"]);
        module.push(Value::Integer(20612));
        module.extend(texts(&["args"]));
        module.push(Value::Array(texts(&["INITIAL_SIZE", "400"])));
        let mut fields = texts(&["version", "7.2.4", "modules"]);
        fields.push(Value::Array(vec![Value::Array(module)]));
        let facts = PrimaryFacts::of_redis(&Value::Array(fields));
        let expected = FilterDefaults { bloom_capacity: 400, ..FilterDefaults::STANDARD };
        assert_eq!(facts.filter_defaults, Some(expected));
        assert!(!facts.needs_settings());
    }
}
