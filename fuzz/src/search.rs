//! Index definitions, queries and expressions.
//!
//! Each line of the input is an inline `FT.*` command. A definition applies to a few documents.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use ringfort_resp::request::split_words;
use ringfort_resp::{Protocol, Reply, ReplyFrame};
use ringfort_search::budget::Budget;
use ringfort_search::catalog::{Catalog, Origin};
use ringfort_search::contents::{Change, Contents};
use ringfort_search::request::{Answer, Defaults, Request, describe};
use ringfort_search::source::Source;

use crate::keyspace::{FuzzKeyspace, decode_context};

const DOCUMENTS: &str = r#"HSET a t "Running shoes für Straßen" g "red, a-b" n 8 p 13.4,52.5 v ab
HSET b t "the road runs on" g blue n -1.5 v cd
HSET c t "" n wrong
JSON.SET j $ '{"t":["one two",null],"n":[1,2],"v":[1,2]}'"#;

const INDEX: &str = "FT.CREATE i SCHEMA t TEXT SORTABLE PHONETIC dm:en g TAG INDEXEMPTY n NUMERIC INDEXMISSING \
                     p GEO v VECTOR HNSW 6 TYPE INT8 DIM 2 DISTANCE_METRIC COSINE";

const SEEDS: &str = r#"FT.SEARCH i '@t:(run* | "the road") -@g:{a\-b | re*} ~%shoe% *ing' DIALECT 1 WITHSCORES
FT.SEARCH i "(road runs)=>{$slop:1; $inorder:true; $weight:2} w'r?n*'" HIGHLIGHT SUMMARIZE LEN 2 SCORER TFIDF
FT.SEARCH i '@n:[(0 $x] @p:[13 52 99 km] ismissing(@n) | @n>=2' PARAMS 2 x inf SORTBY t DESC LIMIT 0 2
FT.SEARCH i '(@v:[VECTOR_RANGE 1 $q]=>{$yield_distance_as:r})=>[KNN 2 @v $q EF_RUNTIME 5 AS d]' PARAMS 2 q xy RETURN 3 d AS e
FT.AGGREGATE i * LOAD * APPLY 'split(upper(@g))' AS s FILTER '@n^2>1 || !exists(@p)' GROUPBY 1 @s REDUCE QUANTILE 2 @n 0.5 AS q REDUCE FIRST_VALUE 4 @t BY @n DESC SORTBY 2 @q ASC MAX 2
FT.AGGREGATE i * APPLY 'format("%s", substr(timefmt(@n, "%F"), -3, 2))' AS f APPLY 'parsetime(@t, "%Y") + geodistance("1,2", 3, 4)' AS d
FT.HYBRID i SEARCH road VSIM @v $q KNN 2 K 2 FILTER '@n:[0 9]' COMBINE LINEAR 4 ALPHA 1 BETA 2 LOAD 1 @t PARAMS 2 q xy
FT.EXPLAIN i '@t|t:(a* -b) @g:{"x y"} @n==1'
FT.SEARCH i '编程a* | 欢' LANGUAGE chinese;FT.MGET i a c
FT.SPELLCHECK i 'rood' DISTANCE 2
FT.CREATE k ON JSON PREFIX 1 j FILTER 'exists(@t)' STOPWORDS 1 two SCHEMA $.t[*] AS t TEXT NOSTEM $..n AS n NUMERIC $.v AS v VECTOR FLAT 6 TYPE FLOAT16 DIM 2 DISTANCE_METRIC IP;FT.SEARCH k one RETURN 1 $..t DIALECT 3
FT.ALTER i SCHEMA ADD x TAG SEPARATOR | CASESENSITIVE;FT.SYNUPDATE i 1 road street;FT.ALIASADD s i;FT.TAGVALS s g"#;

pub fn run(input: &[u8]) {
    let (mut keys, mut catalog) = (FuzzKeyspace::new(), Catalog::default());
    DOCUMENTS.lines().for_each(|line| keys.run_line(line.as_bytes()));
    let lines = [INDEX.as_bytes()].into_iter().chain(input.split(|byte| *byte == b'\n').take(4));
    for words in lines.filter_map(split_words).filter(|words| words.len() > 1) {
        let words: Vec<_> = words.iter().map(Vec::as_slice).collect();
        if catalog.change(&words, &Origin::Trusted).is_ok() {
            let stored = catalog.encode();
            assert_eq!(Catalog::decode(&stored).unwrap().encode(), stored);
        } else if let Some(reply) = query(&keys, &catalog, &words) {
            assert_eq!(ReplyFrame::default().length(&reply), Ok(Some(reply.len())));
        }
    }
}

fn query(keys: &FuzzKeyspace, catalog: &Catalog, words: &[&[u8]]) -> Option<Vec<u8>> {
    // The clock advances at each check, so that a query times out after the same work in each run.
    static NOW_US: AtomicU64 = AtomicU64::new(0);
    let mut budget = Budget::new(|| NOW_US.fetch_add(20, Relaxed)).with_timeout(20);
    let (defaults, mut out) = (Defaults { dialect: 2, timeout_ms: 0 }, Vec::new());
    if words[0] == b"FT.EXPLAIN" {
        let reply = &mut Reply::new(&mut out, Protocol::Resp3);
        return describe::write(reply, words, catalog, defaults, &|_| Ok(())).ok().map(|()| out);
    }
    let request = Request::parse(words, catalog, defaults, &mut budget).ok()?;
    let mut contents = Contents::new(Arc::clone(&request.definition), decode_context().hasher);
    keys.for_each_entry(|entry| {
        let source = Source::of(entry, request.definition.key_type);
        contents.apply(vec![Change { key: entry.key().into(), source, is_move: false }], 1);
    });
    match request.run(&Arc::new(contents), 0, Protocol::Resp3, &mut budget).ok()? {
        Answer::Complete(reply) => Some(reply),
        Answer::Page(_) => None,
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    SEEDS.lines().map(|line| line.replace(";FT.", "\nFT.").into_bytes()).collect()
}
