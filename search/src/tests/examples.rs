//! Queries with their replies. `recorded` compares many more with Redis's.

use ringfort_commands::testing::words;

use super::{Fixture, unlimited};

fn shop() -> Fixture {
    Fixture::new(
        "SCHEMA name TEXT WEIGHT 2 SORTABLE about TEXT tags TAG price NUMERIC INDEXMISSING place GEO \
         v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2",
    )
    .with(&[
        r#"HSET a name "Running shoes" about "for the road and trails" tags "Red, a-b" price 80 place 13.4,52.5 v "\x01\x01""#,
        r#"HSET b name "Road bike" about "runs well" tags blue price 900 place 2.35,48.85 v "\x02\x01""#,
        r#"HSET c name "Trail map" about "shoes not included" tags red v "\x05\x05""#,
    ])
}

#[test]
fn words_match_by_stem_phrase_affix_and_distance() {
    shop().check(
        r#"FT.SEARCH i run NOCONTENT SORTBY price => 2 a b
        FT.SEARCH i run NOCONTENT VERBATIM => 0
        FT.SEARCH i road NOCONTENT => 2 b a
        FT.SEARCH i "\"road and trails\"" NOCONTENT => 1 a
        FT.SEARCH i "\"trails road\"" NOCONTENT => 0
        FT.SEARCH i "included shoes" NOCONTENT SLOP 0 => 1 c
        FT.SEARCH i "included shoes" NOCONTENT INORDER => 0
        FT.SEARCH i "@name:sho* | *ike" NOCONTENT SORTBY price => 2 a b
        FT.SEARCH i "%mop% | w'w?l*'" NOCONTENT SORTBY price => 2 b c
        FT.SEARCH i shoes NOCONTENT INFIELDS 1 about => 1 c
        FT.SEARCH i the => 0
        FT.SEARCH i "(the)=>[KNN 1 @v $q]" NOCONTENT PARAMS 2 q "\x02\x01" => 1 b
        FT.SEARCH i "(@name:$w)=>[KNN 1 @v $q]" PARAMS 4 w the q "\x02\x01" => 0
        FT.SEARCH i "bike \"the\"" => 0
        FT.SEARCH i "bike | \"road map\"" RETURN 1 name HIGHLIGHT => 1 b [name Road <b>bike</b>]
        FT.SEARCH i bike RETURN 1 name HIGHLIGHT => 1 b [name Road <b>bike</b>]"#,
    );
}

#[test]
fn the_dialects_differ_in_precedence() {
    shop().check(
        r#"FT.SEARCH i "-road shoes" NOCONTENT DIALECT 2 => 1 c
        FT.SEARCH i "-road shoes" NOCONTENT SORTBY price DIALECT 1 => 2 b c
        FT.SEARCH i "@name:road runs" NOCONTENT DIALECT 2 => 1 b
        FT.SEARCH i "@name:road runs" NOCONTENT DIALECT 1 => 0
        FT.SEARCH i @none:road DIALECT 1 => 0
        FT.SEARCH i @none:road DIALECT 2 => -Unknown field"#,
    );
}

/// The groupings are those of Redis 8.8's FT.EXPLAIN.
#[test]
fn the_exceptions_to_precedence_are_those_of_redis() {
    let fixture = Fixture::new("SCHEMA t TEXT g TAG INDEXMISSING");
    let explained = |query: &str, dialect: u8| {
        let line = format!("FT.EXPLAIN i {query:?} VERBATIM DIALECT {dialect}");
        fixture.try_run(&words(&line), &mut unlimited()).unwrap()
    };
    for (dialect, query, grouped) in [
        (1, "-x -y", "(-x) (-y)"),
        (1, "-x @g:{y} -z", "(-(x @g:{y})) (-z)"),
        (1, r#"-x "y""#, r#"(-x) "y""#),
        (1, "~x -y ~z", "(~(x -y)) (~z)"),
        (1, "@t:x y z*", "(@t:(x y)) z*"),
        (1, "@t:x y 7", "(@t:(x y)) (7)"),
        (1, "@t:(x) y", "(@t:x) y"),
        (2, "@t:x y* z", "(@t:(x y*)) z"),
        (2, "-x 7", "-(x 7)"),
        (2, "x|y @g:{z}", "x|(y @g:{z})"),
        (2, "w|ismissing(@g)|y @g:{z}", "w|ismissing(@g)|(y @g:{z})"),
        (2, "w|x|y @g:{z}", "(w|x|y) @g:{z}"),
    ] {
        assert_eq!(explained(query, dialect), explained(grouped, 2), "{query}");
    }
}

#[test]
fn tags_numbers_places_and_vectors_filter() {
    shop().check(
        r#"FT.SEARCH i @tags:{RED} NOCONTENT SORTBY name DESC => 2 c a
        FT.SEARCH i "@tags:{a\\-b}" NOCONTENT => 1 a
        FT.SEARCH i @tags:{$t} NOCONTENT PARAMS 2 t "a\\-b" => 1 a
        FT.SEARCH i "@price:[(80 +inf]" NOCONTENT => 1 b
        FT.SEARCH i ismissing(@price) NOCONTENT => 1 c
        FT.SEARCH i "@place:[13 52 100 km]" NOCONTENT => 1 a
        FT.SEARCH i "@tags:{red}=>[KNN 1 @v $q AS d]" RETURN 1 d PARAMS 2 q "\x02\x01" => 1 a [d 1]
        FT.SEARCH i "@v:[VECTOR_RANGE 1 $q]" NOCONTENT SORTBY price PARAMS 2 q "\x01\x01" => 2 a b
        FT.SEARCH i "*=>[KNN 1 @v $q]" PARAMS 2 q x => -Error parsing vector similarity query"#,
    );
}

#[test]
fn steps_group_compute_and_sort() {
    shop().check(
        r#"FT.AGGREGATE i "@price:[0 999]" APPLY @price/10 AS p SORTBY 2 @p DESC => 2 [price 900 p 90] [price 80 p 8]
        FT.AGGREGATE i * GROUPBY 0 REDUCE COUNT 0 AS n REDUCE SUM 1 @price AS s => 1 [n 3 s 980]
        FT.AGGREGATE i "@price:[0 999]" FILTER @price<100 LIMIT 0 1 => 1 [price 80]
        FT.AGGREGATE i bike SORTBY 1 @name LOAD 1 @name => 1 [name Road bike]
        FT.AGGREGATE i bike APPLY 2 AS d LOAD 3 @d AS e => 1 [d 2 e 2]
        FT.AGGREGATE i * LIMIT 0 2 APPLY 1 AS x SORTBY 1 @x => -ERR SORTBY cannot use
        FT.AGGREGATE i * APPLY @none AS x => -Property `none` not loaded nor in schema"#,
    );
}

#[test]
fn a_hybrid_query_fuses_both_rankings() {
    let query = r#"FT.HYBRID i SEARCH map VSIM @v $q KNN 2 K 2 COMBINE RRF 2 CONSTANT 1 LIMIT 0 1 LOAD 4 @__key @__score AS s PARAMS 2 q "\x05\x04""#;
    assert!(shop().run(query).starts_with("total_results 2 results [[__key c s 1]]"));
    assert!(shop().run(&query.replace("KNN 2 K", "RANGE 2 K")).starts_with("-RANGE requires"));
}

#[test]
fn json_paths_may_have_several_values() {
    Fixture::new("ON JSON SCHEMA $.s AS s TAG $.t[*] AS t TEXT $.n[*] AS n NUMERIC")
        .with(&[
            r#"JSON.SET a $ "{\"s\":\"a b\",\"t\":[\"one\",\"two\"],\"n\":[1,5]}""#,
            r#"JSON.SET b $ "{\"s\":\"a\",\"t\":[\"one two\"]}""#,
            r#"JSON.SET wrong $ "{\"s\":{}}""#,
        ])
        .check(
            r#"FT.SEARCH i "\"one two\"" NOCONTENT => 1 b
            FT.SEARCH i "@n:[4 6]" RETURN 1 t => 1 a [t one]
            FT.SEARCH i "@n:[4 6]" RETURN 1 t DIALECT 3 => 1 a [t ["one","two"]]
            FT.SEARCH i * NOCONTENT SORTBY s DIALECT 3 => 2 b a
            FT.AGGREGATE i * FILTER "@s=='a'" DIALECT 3 => 1 [s a]"#,
        );
}

/// Regression: a NUMERIC field, and a property that a step uses, must keep all their values.
#[test]
fn an_aggregation_in_dialect_3_computes_with_the_first_value_and_returns_all() {
    Fixture::new("ON JSON SCHEMA $.t[*] AS t TAG $.n AS n NUMERIC")
        .with(&[
            r#"JSON.SET a $ "{\"t\":[\"x\",\"y\"],\"n\":[10,1]}""#,
            r#"JSON.SET b $ "{\"t\":[\"z\"],\"n\":9}""#,
        ])
        .check(
            r#"FT.AGGREGATE i @t:{x} LOAD 1 @n DIALECT 3 => 1 [n [[10,1]]]
            FT.AGGREGATE i @t:{x} LOAD 1 @n DIALECT 2 => 1 [n 10]
            FT.AGGREGATE i * SORTBY 1 @n DIALECT 3 => 2 [n 9] [n [[10,1]]]
            FT.AGGREGATE i * FILTER "@t=='x'" DIALECT 3 => 1 [t ["x","y"]]
            FT.AGGREGATE i @t:{x} APPLY @n+1 AS m DIALECT 3 => 1 [n [[10,1]] m 11]
            FT.AGGREGATE i @t:{x} APPLY @n+1 AS n DIALECT 3 => 1 [n 11]
            FT.AGGREGATE i * GROUPBY 0 REDUCE SUM 1 @n AS s DIALECT 3 => 1 [s 19]"#,
        );
}

#[test]
fn expired_keys_and_fields_are_hidden_before_they_are_deleted() {
    let mut fixture = shop().with(&["PEXPIRE a 10", "HPEXPIRE b 10 FIELDS 1 name"]);
    fixture.check("FT.SEARCH i road LIMIT 0 0 => 2");
    fixture.keys.now += 11;
    fixture.check("FT.SEARCH i road => 0\nFT.SEARCH i runs RETURN 2 name price => 1 b [price 900]");
}

/// Regression: another library's Greek stemmer panicked on these words.
#[test]
fn each_document_may_have_its_own_language() {
    Fixture::new("LANGUAGE_FIELD l SCHEMA t TEXT")
        .with(&[r#"HSET a l greek t "αντιθετε ισαισα""#, "HSET b l german t Häuser"])
        .check("FT.SEARCH i αντιθετε NOCONTENT LANGUAGE greek => 1 a\nFT.SEARCH i haus NOCONTENT LANGUAGE german => 1 b");
}

#[test]
fn chinese_words_match_without_spaces() {
    Fixture::new("LANGUAGE chinese SCHEMA t TEXT")
        .with(&["HSET a t 我喜欢Rust编程。", "HSET b t 程，编"])
        .check(
            "FT.SEARCH i 编程 NOCONTENT => 1 a
        FT.SEARCH i rust NOCONTENT => 1 a
        FT.SEARCH i 喜欢rust NOCONTENT => 1 a
        FT.SEARCH i 我。 NOCONTENT => 1 a
        FT.SEARCH i 欢ru* NOCONTENT => 1 a
        FT.SEARCH i %编程% => -ERR a wildcard or fuzzy
        FT.SEARCH i 我欢 => 0",
        );
}

/// Regression: a word must not match the end of one clause and the start of the next.
#[test]
fn a_chinese_word_does_not_match_across_punctuation() {
    let fixture = Fixture::new("LANGUAGE chinese SCHEMA t TEXT n NUMERIC").with(&[
        "HSET a n 1 t 好，编程。",
        "HSET b n 2 t 改编，程序",
        "HSET c n 3 t 改编,程序",
        r#"HSET d n 4 t "改编。 程序""#,
        r#"HSET e n 5 t "编 程""#,
    ]);
    fixture.check(
        r#"FT.SEARCH i 编程 NOCONTENT SORTBY n => 2 a e
        FT.SEARCH i 编程。 NOCONTENT SORTBY n => 2 a e
        FT.SEARCH i 程序 NOCONTENT SORTBY n => 3 b c d
        FT.SEARCH i 改编，程序 NOCONTENT SORTBY n => 3 b c d
        FT.SEARCH i "\"改编 程序\"" NOCONTENT SORTBY n => 3 b c d"#,
    );
    let changed = fixture.with(&["HSET b t 改编程序", "DEL c"]);
    changed.check("FT.SEARCH i 编程 NOCONTENT SORTBY n => 3 a b e");
}

#[test]
fn phonetic_fields_match_by_sound() {
    let mut fixture = Fixture::new("SCHEMA p TEXT PHONETIC dm:en t TEXT")
        .with(&["HSET a p John", "HSET b t John"]);
    fixture.check(
        "FT.SEARCH i jon NOCONTENT => 1 a
        FT.SEARCH i jon=>{$phonetic:false} => 0
        FT.SEARCH i jon HIGHLIGHT => 1 a [p <b>John</b>]
        FT.SEARCH i @t:jon => 0
        FT.MGET i b none => [t John] nil",
    );
    // The encoder looks around each letter, and must not panic at the ends of a word.
    let letters = || (b'a'..=b'z').map(char::from);
    let words = letters()
        .flat_map(|a| letters().flat_map(move |b| letters().map(move |c| format!("{a}{b}{c} "))));
    fixture.write(&["HSET", "all", "p", &words.collect::<String>()]);
}

#[test]
fn a_vector_has_no_cosine_distance_from_itself() {
    for number in 1..200u8 {
        let vector = [0.1, 0.1, 0.5 * f32::from(number)].map(f32::to_le_bytes).concat();
        let mut fixture =
            Fixture::new("SCHEMA v VECTOR FLAT 6 TYPE FLOAT32 DIM 3 DISTANCE_METRIC COSINE");
        fixture.write(&[&b"HSET"[..], b"a", b"v", &vector]);
        let escaped: String = vector.iter().map(|byte| format!("\\x{byte:02x}")).collect();
        fixture.check(&format!(
            r#"FT.SEARCH i "*=>[KNN 1 @v $q AS d]" RETURN 1 d PARAMS 2 q "{escaped}" => 1 a [d 0]"#
        ));
    }
}

/// The postings have one bit for all fields from the 32nd on.
#[test]
fn a_word_is_found_and_scored_only_in_the_named_one_of_many_fields() {
    let fields: String = (0..40).map(|number| format!(" f{number} TEXT")).collect();
    let fixture = Fixture::new(&format!("SCHEMA{fields}")).with(&[
        "HSET a f35 red f36 blue",
        "HSET b f36 red f35 green",
        "HSET c f2 red",
    ]);
    fixture.check(
        "FT.SEARCH i @f35:red NOCONTENT => 1 a
         FT.SEARCH i @f2|f36:red NOCONTENT SCORER DISMAX => 2 b c
         FT.SEARCH i @f35:*e* NOCONTENT WITHSCORES SCORER DISMAX => 2 a 1 b 1",
    );
}

/// A write that changes no text keeps the document's words, and any other must not.
#[test]
fn a_document_is_found_alike_after_any_sequence_of_writes() {
    let hash = "LANGUAGE_FIELD l SCHEMA n NUMERIC t TEXT INDEXMISSING u TEXT";
    let of_hash = [
        "HSET k t running,houses u red n 1",
        "HINCRBY k n 1",
        "HSET k l german",
        "HDEL k t",
        "HINCRBY k other 1",
        "HSET k t red,houses",
        "HSET k n wrong",
        "HSET k n 2",
    ];
    let json = "ON JSON SCHEMA $.n AS n NUMERIC $.t AS t TEXT INDEXMISSING $.u AS u TEXT";
    let of_json = [
        r#"JSON.SET k $ {"t":["running","houses"],"u":"red","n":1}"#,
        "JSON.NUMINCRBY k $.n 1",
        r#"JSON.SET k $.t ["running,houses"]"#,
        "JSON.DEL k $.t",
        "JSON.NUMINCRBY k $.n 1",
    ];
    for (definition, writes) in [(hash, &of_hash[..]), (json, &of_json)] {
        let mut updated = Fixture::new(definition);
        for (position, line) in writes.iter().enumerate() {
            updated = updated.with(&[line]);
            let mut fresh = Fixture::new(definition);
            writes[..position].iter().for_each(|line| _ = fresh.keys.run(line));
            let fresh = fresh.with(&[line]);
            for query in ["run", "red", "@t:red", "ismissing(@t)", "@n==2", "running,houses SLOP 0"]
            {
                let search = format!("FT.SEARCH i {query} WITHSCORES");
                assert_eq!(updated.run(&search), fresh.run(&search), "{query} after {line}");
            }
        }
    }
}
