//! Reports the server's search indexes, and the features of them that Ringfort lacks.
//!
//! FT.INFO shows an index's language and the types of its fields, but not TEMPORARY.

use ringfort_client::{Connection, Failure, field, text};
use ringfort_resp::Value;
use ringfort_search::schema::Definition;

use super::findings::Findings;
use crate::report::{listed, quoted, unsupported_feature};

pub fn check(
    server: &mut Connection,
    is_valkey: bool,
    findings: &mut Findings,
) -> Result<(), Failure> {
    let list = server.call(&["FT._LIST"])?;
    let names: Vec<_> = list.members().iter().map(text).collect();
    findings.add("indexes", listed(names.iter().map(|name| quoted(name.as_bytes()))));
    if is_valkey && !names.is_empty() {
        findings.warn("Ringfort does not load Valkey's indexes. Create them again with FT.CREATE.");
    }
    for name in names {
        let info = server.call(&["FT.INFO", &name])?;
        let language =
            field(&info, "index_definition").and_then(|it| field(it, "default_language"));
        let language = language.and_then(Value::bytes).unwrap_or(b"english");
        let attributes = field(&info, "attributes").map_or(&[][..], Value::members);
        let types = attributes.iter().filter_map(|it| field(it, "type")?.bytes());
        // Each type is tried in an index of its own. VECTOR is supported, and would need options.
        let problem = types.filter(|it| *it != b"VECTOR").chain([&b"TAG"[..]]).find_map(|kind| {
            match Definition::parse(&name, &[b"LANGUAGE", language, b"SCHEMA", b"field", kind]) {
                Ok((definition, _)) => unsupported_feature(&definition),
                Err(error) => Some(format!(
                    "The index {} cannot be created: {}.",
                    quoted(name.as_bytes()),
                    error.0
                )),
            }
        });
        problem.into_iter().for_each(|text| findings.block(text));
    }
    Ok(())
}
