//! The commands of search. Their versions are RediSearch's.

use ringfort_suggestions::commands as suggestions;

use super::common::*;
use crate::handlers::keys;
use crate::table::build::*;
use crate::table::spec::{Argument, KeySpec, NodeCommand, SearchCommand, Spec};

const INDEX: Argument = string("index");
const QUERY: Argument = string("query");
const ALIAS: Argument = string("alias");
const DICTIONARY: Argument = string("dict");
const TERMS: Argument = string("term").multiple();
const OPTIONS: Argument = string("option").optional().multiple();
const FIELDS: Argument = string("field").token("SCHEMA").multiple();

const ARGUMENTS: &[Argument] = &[string("argument").multiple()];

const O_MATCHES: &str = "O(N) for N matching documents";

const fn row(name: &'static str, arity: i16, which: SearchCommand) -> Spec {
    Spec::new(name, arity).node(NodeCommand::Search(which))
}

const fn define(name: &'static str, arity: i16) -> Spec {
    row(name, arity, SearchCommand::Define).flags("write streamed")
}

const fn query(name: &'static str, arity: i16) -> Spec {
    row(name, arity, SearchCommand::Query).flags("readonly")
}

const fn describe(name: &'static str, arity: i16) -> Spec {
    row(name, arity, SearchCommand::Describe).flags("readonly")
}

pub const COMMANDS: &[Spec] = &[
    define("ft.create", -5).flags("denyoom").arguments(&[INDEX, OPTIONS, FIELDS]).docs(
        "1.0.0",
        "O(1), and O(N) in the background for N keys",
        "Creates an index on hashes or JSON documents.",
    ),
    define("ft.alter", -5)
        .flags("denyoom")
        .arguments(&[INDEX, token("schema", "SCHEMA"), string("field").token("ADD").multiple()])
        .docs("1.0.0", "O(1), and O(N) in the background for N keys", "Adds fields to an index."),
    define("ft.dropindex", -2)
        .acl("dangerous")
        .arguments(&[INDEX, token("delete-documents", "DD").optional()])
        .docs(
            "2.0.0",
            "O(1), or O(N) to delete N documents",
            "Removes an index, and optionally its documents.",
        ),
    define("ft.drop", -2)
        .acl("dangerous")
        .arguments(&[INDEX, token("keep-documents", "KEEPDOCS").optional()])
        .docs(
            "1.0.0",
            "O(N) to delete N documents",
            "Removes an index, and by default its documents.",
        )
        .deprecated("2.0.0", "`FT.DROPINDEX`"),
    define("ft.aliasadd", 3).flags("denyoom").arguments(&[ALIAS, INDEX]).docs(
        "1.0.0",
        "O(1)",
        "Gives an index another name.",
    ),
    define("ft.aliasupdate", 3).flags("denyoom").arguments(&[ALIAS, INDEX]).docs(
        "1.0.0",
        "O(1)",
        "Points an alias at an index.",
    ),
    define("ft.aliasdel", 2).arguments(&[ALIAS]).docs("1.0.0", "O(1)", "Removes an alias."),
    define("ft.synupdate", -4)
        .flags("denyoom")
        .arguments(&[
            INDEX,
            string("group"),
            token("skip-scan", "SKIPINITIALSCAN").optional(),
            TERMS,
        ])
        .docs("1.2.0", "O(N) for N synonyms of the index", "Adds words to a group of synonyms."),
    define("ft.dictadd", -3).flags("denyoom").arguments(&[DICTIONARY, TERMS]).docs(
        "1.4.0",
        "O(N) for N words in the dictionary",
        "Adds words to a spelling dictionary.",
    ),
    define("ft.dictdel", -3).arguments(&[DICTIONARY, TERMS]).docs(
        "1.4.0",
        "O(N) for N words in the dictionary",
        "Removes words from a spelling dictionary.",
    ),
    query("ft.search", -3).arguments(&[INDEX, QUERY, OPTIONS]).docs(
        "1.0.0",
        O_MATCHES,
        "Returns the documents that match a query.",
    ),
    query("ft.aggregate", -3).arguments(&[INDEX, QUERY, OPTIONS]).docs(
        "1.1.0",
        O_MATCHES,
        "Groups, transforms and sorts the matches of a query.",
    ),
    query("ft.hybrid", -7)
        .arguments(&[
            INDEX,
            string("query").token("SEARCH"),
            string("field").token("VSIM"),
            string("vector"),
            OPTIONS,
        ])
        .docs("8.4.0", O_MATCHES, "Fuses the rankings of a text query and a vector query."),
    query("ft.profile", -5)
        .arguments(&[
            INDEX,
            string("command"),
            token("limited", "LIMITED").optional(),
            string("query").token("QUERY"),
            OPTIONS,
        ])
        .docs("2.2.0", O_MATCHES, "Runs a query, and also returns how long it took."),
    query("ft.tagvals", 3).acl("dangerous").arguments(&[INDEX, string("field")]).docs(
        "1.0.0",
        "O(N) for N tags",
        "Returns the distinct tags of a field.",
    ),
    query("ft.spellcheck", -3).arguments(&[INDEX, QUERY, OPTIONS]).docs(
        "1.4.0",
        "O(N) for N words in the index",
        "Suggests words for those of a query that no document has.",
    ),
    row("ft.cursor", -4, SearchCommand::Cursor)
        .flags("readonly")
        .arguments(&[
            one_of("action", &[token("read", "READ"), token("del", "DEL")]),
            INDEX,
            integer("cursor"),
            integer("count").token("COUNT").optional(),
        ])
        .docs(
            "1.1.0",
            "O(N) for N returned rows",
            "Reads the next rows of an FT.AGGREGATE, or discards them.",
        ),
    row("ft.info", 2, SearchCommand::Info).flags("readonly").arguments(&[INDEX]).docs(
        "1.0.0",
        "O(1)",
        "Returns the definition and the statistics of an index.",
    ),
    describe("ft._list", 1).acl("admin").docs(
        "2.0.0",
        "O(N) for N indexes",
        "Returns the names of the indexes.",
    ),
    describe("ft.explain", -3).arguments(&[INDEX, QUERY, OPTIONS]).docs(
        "1.0.0",
        "O(1)",
        "Returns how a query is parsed, as a text.",
    ),
    describe("ft.explaincli", -3).arguments(&[INDEX, QUERY, OPTIONS]).docs(
        "1.0.0",
        "O(1)",
        "Returns how a query is parsed, as lines.",
    ),
    describe("ft.syndump", 2).arguments(&[INDEX]).docs(
        "1.2.0",
        "O(N) for N synonyms",
        "Returns the synonyms of an index.",
    ),
    describe("ft.dictdump", 2).arguments(&[DICTIONARY]).docs(
        "1.4.0",
        "O(N) for N words",
        "Returns the words of a spelling dictionary.",
    ),
    query("ft.get", 3)
        .arguments(&[INDEX, string("document")])
        .docs("1.0.0", "O(1)", "Returns the fields of an indexed hash.")
        .deprecated("2.0.0", "`HGETALL`"),
    query("ft.mget", -3)
        .arguments(&[INDEX, string("document").multiple()])
        .docs("1.0.0", "O(N) for N documents", "Returns the fields of indexed hashes.")
        .deprecated("2.0.0", "`HGETALL`"),
    Spec::new("ft.del", -3)
        .run(keys::del_document)
        .flags("write")
        .keys(&[KeySpec::at(2, "RM delete")])
        .arguments(&[INDEX, KEY, token("delete-document", "DD").optional()])
        .docs("1.0.0", "O(1)", "Deletes a document's key.")
        .deprecated("2.0.0", "`DEL`"),
    Spec::new("ft.sugadd", -4)
        .run(suggestions::add)
        .flags("write denyoom")
        .keys(&[KeySpec::at(1, "RW insert")])
        .arguments(&[
            KEY,
            string("string"),
            double("score"),
            token("increment", "INCR").optional(),
            string("payload").token("PAYLOAD").optional(),
        ])
        .docs("1.0.0", "O(log N) for N suggestions", "Adds a suggestion to a dictionary."),
    read_key("ft.sugget", -3, suggestions::get)
        .arguments(&[
            KEY,
            string("prefix"),
            token("fuzzy", "FUZZY").optional(),
            token("withscores", "WITHSCORES").optional(),
            token("withpayloads", "WITHPAYLOADS").optional(),
            integer("max").token("MAX").optional(),
        ])
        .docs(
            "1.0.0",
            "O(N) for N suggestions with the prefix, or all with FUZZY",
            "Returns the best completions of a prefix.",
        ),
    remove("ft.sugdel", 3, suggestions::del).arguments(&[KEY, string("string")]).docs(
        "1.0.0",
        "O(log N) for N suggestions",
        "Removes a suggestion from a dictionary.",
    ),
    read_key("ft.suglen", 2, suggestions::len).arguments(&[KEY]).docs(
        "1.0.0",
        "O(1)",
        "Returns the number of suggestions in a dictionary.",
    ),
    row("ft.config", -3, SearchCommand::Config)
        .flags("admin noscript")
        .arguments(&[
            one_of("action", &[token("get", "GET"), token("set", "SET")]),
            string("option"),
            string("value").optional(),
        ])
        .docs("1.0.0", "O(1)", "Reads or changes a setting of search.")
        .deprecated("8.0.0", "`CONFIG GET` and `CONFIG SET`"),
];

/// Redis replicates a change under another name, with which it cannot fail for being a repeat.
const fn replicated(name: &'static str) -> Spec {
    define(name, -2)
        .flags("admin noscript")
        .arguments(ARGUMENTS)
        .docs(
            "2.0.0",
            "O(1)",
            "An internal command with which Redis replicates a change of an index.",
        )
        .system()
}

/// The commands that servers send to each other. They are not in the category `search`.
pub const INTERNAL: &[Spec] = &[
    replicated("_ft._createifnx"),
    replicated("_ft._alterifnx"),
    replicated("_ft._dropindexifx"),
    replicated("_ft._dropifx"),
    replicated("_ft._aliasaddifnx"),
    replicated("_ft._aliasdelifx"),
    replicated("_ft.aliasupdate"),
    replicated("_ft.synupdate"),
    replicated("_ft.dictadd"),
    replicated("_ft.dictdel"),
    replicated("_ft._restoreifnx"),
    replicated("ft._restoreifnx"),
    replicated("ft._createifnx"),
    replicated("ft._alterifnx"),
    replicated("ft._dropindexifx"),
    replicated("ft._dropifx"),
    replicated("ft._aliasaddifnx"),
    replicated("ft._aliasdelifx"),
    row("_ft.shard", -8, SearchCommand::Shard)
        .flags("admin noscript no_multi readonly")
        .arguments(ARGUMENTS)
        .docs("8.8.0", O_MATCHES, "An internal command that returns one shard's part of a query.")
        .system(),
    row("_ft.catalog", -1, SearchCommand::Catalog)
        .flags("admin noscript readonly")
        .arguments(&[OPTIONS])
        .docs(
            "8.8.0",
            "O(N) for N indexes",
            "An internal command that returns a shard's definitions.",
        )
        .system(),
    row("_ft.install", -2, SearchCommand::Install)
        .flags("admin noscript write streamed")
        .arguments(&[string("catalog"), OPTIONS])
        .docs(
            "8.8.0",
            "O(N) for N indexes",
            "An internal command that replaces a shard's definitions.",
        )
        .system(),
    row("_ft.purge", 2, SearchCommand::Purge)
        .flags("admin noscript write")
        .arguments(&[INDEX])
        .docs(
            "8.8.0",
            "O(N) for N documents",
            "An internal command that deletes a shard's documents of an index.",
        )
        .system(),
];
