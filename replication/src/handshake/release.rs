//! Reads a primary's release, modules and settings from its replies to HELLO and CONFIG GET.

use ringfort_core::propagation::dialect::{Dialect, Release};
use ringfort_core::propagation::doubts::Doubts;
use ringfort_resp::Value;
use ringfort_resp::value::field;

/// The newest releases of Valkey and its JSON module whose writes are known.
const VALKEY: Release = Release::new(9, 2);
const VALKEY_JSON: Release = Release::new(1, 0);

const CREATES_PATHS: &str = "json-auto-create-deep-paths";

/// Asks for the directives that change the meaning of a write.
pub(super) const SETTINGS_REQUEST: [&str; 3] = ["CONFIG", "GET", CREATES_PATHS];

/// The properties of a Redis server, from its reply to HELLO.
pub(super) struct RedisFacts {
    /// `None` if the server has refused HELLO.
    pub dialect: Option<Dialect>,
    pub doubts: Doubts,
    /// Whether the reply to [`SETTINGS_REQUEST`] may change the doubts.
    pub has_settings: bool,
}

pub(super) fn of_redis(hello: &Value) -> RedisFacts {
    let Some(server) = server_release(hello) else {
        let doubts = Doubts::LATER_JSON | Doubts::JSON_CREATES_PATHS;
        return RedisFacts { dialect: None, doubts, has_settings: false };
    };
    // A server may have loaded the module of another release.
    let json = module(hello, "ReJSON").and_then(module_release).unwrap_or(server);
    let mut doubts = Doubts::of_redis_json(json);
    doubts.set(Doubts::LATER_SERVER, server > Release::REDIS);
    let has_settings = doubts.contains(Doubts::JSON_CREATES_PATHS);
    RedisFacts { dialect: Some(Dialect::of_redis(json)), doubts, has_settings }
}

pub(super) fn of_valkey(hello: &Value) -> Doubts {
    let json = module(hello, "json").and_then(module_release);
    let mut doubts = Doubts::empty();
    doubts.set(Doubts::LATER_SERVER, server_release(hello) > Some(VALKEY));
    doubts.set(Doubts::LATER_JSON, json > Some(VALKEY_JSON));
    doubts
}

/// Returns the `doubts` that remain after the reply to [`SETTINGS_REQUEST`], which may be an error.
pub(super) fn with_settings(mut doubts: Doubts, settings: &Value) -> Doubts {
    if field(settings, CREATES_PATHS).and_then(Value::bytes) == Some(b"no") {
        doubts.remove(Doubts::JSON_CREATES_PATHS);
    }
    doubts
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
            let facts = of_redis(&hello(server, "ReJSON", json));
            assert_eq!(facts.dialect, Some(dialect), "{server} {json}");
            assert_eq!(facts.doubts, doubts, "{server} {json}");
        }
        assert_eq!(of_valkey(&hello("9.2.1", "json", 10002)), Doubts::empty());
        assert_eq!(of_valkey(&hello("10.0.0", "json", 10100)), later);
    }

    #[test]
    fn only_the_primarys_answer_rules_out_created_paths() {
        let doubt = Doubts::JSON_CREATES_PATHS;
        let answer = |value| Value::Array(texts(&[CREATES_PATHS, value]));
        let refusal = Value::Error(b"NOPERM".to_vec());
        assert_eq!(with_settings(doubt, &answer("no")), Doubts::empty());
        assert_eq!(with_settings(doubt, &answer("yes")), doubt);
        assert_eq!(with_settings(doubt, &refusal), doubt);
        assert!(of_redis(&refusal).doubts.contains(doubt));
    }
}
