//! Compares the texts of errors with Redis's, because client libraries match on them.
//!
//! The expected texts come from the source of RediSearch 8.8.0, not from a recording. Each is the
//! text or its start, without the code, such as `SEARCH_SYNTAX`.

use ringfort_commands::testing::words;

use super::{Fixture, slices, unlimited};
use crate::catalog::Origin;

/// An error for which Ringfort has other words.
struct Rewording {
    /// The start of Redis's text.
    redis: &'static str,
    /// A part of Ringfort's.
    ours: &'static str,
}

const REWORDINGS: &[Rewording] = &[
    // These are the words of earlier releases of Redis.
    Rewording { redis: "Index not found", ours: "Unknown index name" },
    Rewording { redis: "Parameter not found", ours: "No such parameter" },
    // Redis words these by the option or step, and Ringfort has one text for all.
    Rewording { redis: "No such property", ours: "not loaded nor in schema" },
    Rewording { redis: "Property not loaded", ours: "not loaded nor in schema" },
    Rewording { redis: "Invalid rule type", ours: "Bad arguments for ON" },
    Rewording { redis: "Matcher Format", ours: "Bad arguments for PHONETIC" },
    Rewording { redis: "Bad arguments for vector similarity", ours: "Bad arguments for" },
    Rewording { redis: "LIMIT requires two arguments", ours: "Bad arguments for LIMIT" },
    Rewording { redis: "LIMIT needs two numeric arguments", ours: "Bad arguments for LIMIT" },
    Rewording { redis: "TIMEOUT requires", ours: "Bad arguments for TIMEOUT" },
];

/// Two errors agree if ours contains Redis's message, or the other words that [`REWORDINGS`] has
/// for it.
pub(super) fn agree(ours: &str, redis: &str) -> bool {
    let message = message_of(redis);
    match REWORDINGS.iter().find(|rewording| message.starts_with(rewording.redis)) {
        Some(rewording) => ours.contains(rewording.ours),
        None => ours.contains(message),
    }
}

/// Returns Redis's error without its code, and up to where it names a position or the index.
fn message_of(error: &str) -> &str {
    let mut message = match error.split_once(' ') {
        Some((code, rest)) if code.starts_with("SEARCH_") => rest,
        _ => error,
    };
    for place in [" at offset ", " at position ", " in index "] {
        if let Some((start, _)) = message.split_once(place) {
            message = start;
        }
    }
    message
}

/// Checks lines of the form `command => Redis's error`, on an index `i` with the alias `a`.
#[track_caller]
fn check(lines: &str, run: impl Fn(&mut Fixture, &[Vec<u8>]) -> Option<String>) {
    let mut fixture = Fixture::new(
        "SCHEMA t TEXT g TAG n NUMERIC p GEO v VECTOR HNSW 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2",
    );
    let alias = words("FT.ALIASADD a i");
    assert_eq!(error_of_definition(&mut fixture, &alias), None);
    let mut differences = String::new();
    for line in lines.lines().map(str::trim) {
        let (command, redis) = line.rsplit_once(" => ").expect("an error");
        match run(&mut fixture, &words(command)) {
            Some(ours) if agree(&ours, redis) => {}
            Some(ours) => differences.push_str(&format!("{line}\n    got {ours}\n")),
            None => differences.push_str(&format!("{line}\n    got no error\n")),
        }
    }
    assert!(differences.is_empty(), "{differences}");
}

fn error_of_definition(fixture: &mut Fixture, command: &[Vec<u8>]) -> Option<String> {
    let error = fixture.catalog.change(&slices(command), &Origin::Trusted).err()?;
    Some(error.0.into_owned())
}

fn error_of_query(fixture: &mut Fixture, command: &[Vec<u8>]) -> Option<String> {
    let error = fixture.try_run(command, &mut unlimited()).err()?;
    Some(error.0.into_owned())
}

#[test]
fn only_the_code_and_the_position_of_an_error_are_ignored() {
    let redis = "SEARCH_SYNTAX Syntax error at offset 1 near red";
    assert!(agree("Syntax error at offset 4 near )", redis));
    assert!(!agree("Unknown field at offset 1 near red", redis));
    assert!(!agree("No such scorer b", "SEARCH_QUERY_BAD No such scorer a"));
    assert!(!agree("Index already exists", "SEARCH_INDEX_NOT_FOUND Index not found: i"));
}

#[test]
fn errors_of_definitions_agree_with_those_of_redis() {
    check(
        r#"FT.CREATE i SCHEMA t TEXT => Index already exists
        FT.CREATE j PREFIX 1 d => No schema found
        FT.CREATE j PREFIX 1 d SCHEMA => Fields arguments are missing
        FT.CREATE j BOGUS SCHEMA t TEXT => Unknown argument `BOGUS`
        FT.CREATE j ON LIST SCHEMA t TEXT => Invalid rule type: LIST
        FT.CREATE j LANGUAGE bogus SCHEMA t TEXT => Invalid language
        FT.CREATE j SCORE 2 SCHEMA t TEXT => Invalid score
        FT.CREATE j SCHEMA t TEXT u => Field `u` does not have a type
        FT.CREATE j SCHEMA t WORDS => Invalid field type for field `t`
        FT.CREATE j SCHEMA t TEXT t TAG => Duplicate field in schema - t
        FT.CREATE j SCHEMA t TEXT WEIGHT x => Bad arguments for weight: Could not convert argument to expected type
        FT.CREATE j SCHEMA t TEXT PHONETIC x => Matcher Format
        FT.CREATE j SCHEMA g TAG SEPARATOR ab => Tag separator must be a single character
        FT.CREATE j ON JSON SCHEMA $[ AS t TEXT => Invalid JSONPath '$[' in attribute 't' in index 'j'
        FT.CREATE j SCHEMA v VECTOR HNSW 4 TYPE FLOAT32 DIM 2 => Missing mandatory parameter: cannot create HNSW index without specifying DISTANCE_METRIC argument
        FT.CREATE j SCHEMA v VECTOR HNSW 6 TYPE FLOAT32 DIM x DISTANCE_METRIC L2 => Bad arguments for vector similarity HNSW index `DIM`
        FT.CREATE j SCHEMA v VECTOR HNSW 8 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2 BOGUS 1 => Bad arguments for algorithm HNSW: BOGUS
        FT.ALTER none SCHEMA ADD u TEXT => Index not found: none
        FT.ALTER i ADD u TEXT => ALTER must be followed by SCHEMA
        FT.ALTER i SCHEMA DROP t TEXT => Unknown action passed to ALTER SCHEMA
        FT.ALTER i SCHEMA ADD t TEXT => Duplicate field in schema - t
        FT.ALIASADD a i => Alias already exists
        FT.ALIASADD i i => Alias conflicts with an existing index name
        FT.ALIASADD b a => Unknown index name (or name is an alias itself)
        FT.ALIASUPDATE b none => Unknown index name (or name is an alias itself)
        FT.ALIASDEL none => Alias does not exist
        FT.SYNUPDATE none group word => Index not found: none
        FT.DROPINDEX none => Index not found: none
        FT.DROPINDEX i BOGUS => Unknown argument"#,
        error_of_definition,
    );
}

#[test]
fn errors_in_the_text_of_a_query_agree_with_those_of_redis() {
    check(
        r#"FT.SEARCH i (red DIALECT 2 => Syntax error
        FT.SEARCH i @g:{} DIALECT 2 => Syntax error
        FT.SEARCH i @none:red DIALECT 2 => Unknown field
        FT.SEARCH i @g:red DIALECT 2 => Expected a TEXT field
        FT.SEARCH i @t:{red} DIALECT 2 => Expected a TAG field
        FT.SEARCH i "@t:[1 2]" DIALECT 2 => Expected a NUMERIC field
        FT.SEARCH i "@g:{\"\"}" DIALECT 2 => Use `INDEXEMPTY` in field creation
        FT.SEARCH i ismissing(@t) DIALECT 2 => 'ismissing' requires defining the field with 'INDEXMISSING'
        FT.SEARCH i "@p:[1 2 3 yd]" DIALECT 2 => Invalid GeoFilter unit
        FT.SEARCH i "@p:[1 99 3 km]" DIALECT 2 => Invalid GeoFilter lat/lon
        FT.SEARCH i "@p:[1 2 -3 km]" DIALECT 2 => Invalid GeoFilter radius
        FT.SEARCH i red=>{$bogus:1} DIALECT 2 => Invalid attribute bogus
        FT.SEARCH i red=>{$weight:x} DIALECT 2 => Invalid value (x) for `weight`
        FT.SEARCH i $word PARAMS 2 a b DIALECT 2 => Parameter not found `word`
        FT.SEARCH i "*=>[KNN 1 @v $q]" PARAMS 2 q 12345678 DIALECT 1 => Syntax error
        FT.SEARCH i "*=>[KNN 1 @t $q]" PARAMS 2 q 12345678 DIALECT 2 => Expected a VECTOR field
        FT.SEARCH i "*=>[KNN 1 @v $q]" PARAMS 2 q 1234 DIALECT 2 => Error parsing vector similarity query: query vector blob size (4) does not match index's expected size (8).
        FT.SEARCH i "*=>[KNN 1 @v $q AS n]" PARAMS 2 q 12345678 DIALECT 2 => Property `n` already exists in schema"#,
        error_of_query,
    );
}

#[test]
fn errors_in_the_arguments_of_a_query_agree_with_those_of_redis() {
    check(
        r#"FT.SEARCH none * => Index not found: none
        FT.SEARCH i * BOGUS => Unknown argument `BOGUS`
        FT.SEARCH i * DIALECT 9 => DIALECT requires a non negative integer >=1 and <= 4
        FT.SEARCH i * LANGUAGE bogus => No such language
        FT.SEARCH i * SCORER bogus => No such scorer bogus
        FT.SEARCH i * TIMEOUT x => TIMEOUT requires a non negative integer
        FT.SEARCH i * PARAMS 1 a => Parameters must be specified in PARAM VALUE pairs
        FT.SEARCH i * PARAMS 4 a b a c => Duplicate parameter `a`
        FT.SEARCH i * LIMIT 0 => LIMIT requires two arguments
        FT.SEARCH i * LIMIT 0 x => LIMIT needs two numeric arguments
        FT.SEARCH i * LIMIT 1 0 => The `offset` of the LIMIT must be 0 when `num` is 0
        FT.SEARCH i * LIMIT 0 1000001 => LIMIT exceeds maximum of 1000000
        FT.SEARCH i * LIMIT 1000001 1 => OFFSET exceeds maximum of 1000000
        FT.SEARCH i * SORTBY none => Property `none` not loaded nor in schema
        FT.SEARCH i * SORTBY n SORTBY t => Multiple SORTBY steps are not allowed
        FT.AGGREGATE i * GROUPBY 1 @none => No such property `none`
        FT.AGGREGATE i * GROUPBY 1 @g REDUCE BOGUS 0 => No such reducer: BOGUS
        FT.AGGREGATE i * GROUPBY 1 @g REDUCE SUM 1 @none => Property not loaded nor in pipeline: `none`
        FT.AGGREGATE i * GROUPBY 1 @g REDUCE COUNT 0 AS g => Property `g` specified more than once
        FT.AGGREGATE i * GROUPBY 1 @g LOAD 1 @n => LOAD cannot be applied after projectors or reducers
        FT.AGGREGATE i * SORTBY 2 @n UP => MISSING ASC or DESC after sort field (UP)
        FT.AGGREGATE i * APPLY "1 +" AS x => Syntax error
        FT.AGGREGATE i * APPLY bogus AS x => Unknown symbol 'bogus'
        FT.AGGREGATE i * APPLY bogus(1) AS x => Unknown function name 'bogus'
        FT.HYBRID i SEARCH red VSIM v $q PARAMS 2 q 12345678 => Missing @ prefix for vector field name
        FT.HYBRID i SEARCH red VSIM @none $q PARAMS 2 q 12345678 => Unknown field `none`
        FT.PROFILE i BOGUS QUERY * => No `SEARCH`, `AGGREGATE`, or `HYBRID` provided
        FT.PROFILE i SEARCH BOGUS * => The QUERY keyword is expected
        FT.TAGVALS i none => No such field
        FT.TAGVALS i t => Not a tag field
        FT.SPELLCHECK i red DISTANCE 9 => bad distance given, distance must be a natural number between 1 to 4
        FT.SPELLCHECK i red TERMS INCLUDE none => Dict does not exist: none"#,
        error_of_query,
    );
}
