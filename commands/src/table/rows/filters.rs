//! The commands of filters and sketches. Their versions are RedisBloom's.

use ringfort_filters::bloom::commands as bloom;
use ringfort_filters::cms::commands as cms;
use ringfort_filters::cuckoo::commands as cuckoo;
use ringfort_filters::tdigest::commands as tdigest;
use ringfort_filters::topk::commands as topk;

use super::common::*;
use crate::table::build::*;
use crate::table::spec::{Argument, KeySpec, Spec};

const ITEM: Argument = string("item");
const CUCKOO_INSERT: &[Argument] = &[
    KEY,
    integer("capacity").token("CAPACITY").optional(),
    token("nocreate", "NOCREATE").optional(),
    token("items", "ITEMS"),
    ITEM.multiple(),
];

pub const BLOOM: &[Spec] = &[
    insert_fast("bf.reserve", -4, bloom::reserve)
        .arguments(&[
            KEY,
            double("error_rate"),
            integer("capacity"),
            integer("expansion").token("EXPANSION").optional(),
            token("nonscaling", "NONSCALING").optional(),
        ])
        .docs("1.0.0", "O(1)", "Creates an empty Bloom filter."),
    modify("bf.add", 3, bloom::add).arguments(&[KEY, ITEM]).docs(
        "1.0.0",
        "O(K) for K hash functions in all layers",
        "Adds an item to a Bloom filter, creating it if needed.",
    ),
    modify("bf.madd", -3, bloom::madd).arguments(&[KEY, ITEM.multiple()]).docs(
        "1.0.0",
        "O(K) for each item, with K hash functions in all layers",
        "Adds items to a Bloom filter, creating it if needed.",
    ),
    modify("bf.insert", -4, bloom::insert)
        .arguments(&[
            KEY,
            integer("capacity").token("CAPACITY").optional(),
            double("error").token("ERROR").optional(),
            integer("expansion").token("EXPANSION").optional(),
            token("nocreate", "NOCREATE").optional(),
            token("nonscaling", "NONSCALING").optional(),
            token("items", "ITEMS"),
            ITEM.multiple(),
        ])
        .docs(
            "1.0.0",
            "O(K) for each item, with K hash functions in all layers",
            "Adds items to a Bloom filter, with options for creating it.",
        ),
    read_key("bf.exists", 3, bloom::exists).arguments(&[KEY, ITEM]).docs(
        "1.0.0",
        "O(K) for K hash functions in all layers",
        "Returns whether a Bloom filter may contain an item.",
    ),
    read_key("bf.mexists", -3, bloom::mexists).arguments(&[KEY, ITEM.multiple()]).docs(
        "1.0.0",
        "O(K) for each item, with K hash functions in all layers",
        "Returns for each item whether a Bloom filter may contain it.",
    ),
    read_key_fast("bf.card", 2, bloom::card).arguments(&[KEY]).docs(
        "2.4.4",
        "O(1)",
        "Returns the number of items added to a Bloom filter.",
    ),
    read_key_fast("bf.info", -2, bloom::info)
        .arguments(&[
            KEY,
            one_of(
                "field",
                &[
                    token("capacity", "CAPACITY"),
                    token("size", "SIZE"),
                    token("filters", "FILTERS"),
                    token("items", "ITEMS"),
                    token("expansion", "EXPANSION"),
                ],
            )
            .optional(),
        ])
        .docs("1.0.0", "O(1)", "Returns the parameters and the size of a Bloom filter."),
    read_key("bf.debug", 2, bloom::debug).arguments(&[KEY]).docs(
        "1.0.0",
        "O(N) for N layers",
        "Describes each layer of a Bloom filter.",
    ),
    read_key("bf.scandump", 3, bloom::scandump).arguments(&[KEY, integer("iterator")]).docs(
        "1.0.0",
        "O(N) for N bytes",
        "Returns the next chunk of a Bloom filter.",
    ),
    modify("bf.loadchunk", 4, bloom::loadchunk)
        .arguments(&[KEY, integer("iterator"), string("data")])
        .docs("1.0.0", "O(N) for N bytes", "Restores a chunk from BF.SCANDUMP."),
];

pub const CUCKOO: &[Spec] = &[
    insert_fast("cf.reserve", -3, cuckoo::reserve)
        .arguments(&[
            KEY,
            integer("capacity"),
            integer("bucketsize").token("BUCKETSIZE").optional(),
            integer("maxiterations").token("MAXITERATIONS").optional(),
            integer("expansion").token("EXPANSION").optional(),
        ])
        .docs("1.0.0", "O(1)", "Creates an empty cuckoo filter."),
    modify("cf.add", 3, cuckoo::add).arguments(&[KEY, ITEM]).docs(
        "1.0.0",
        "O(T + I) for T tables and I iterations",
        "Adds an item to a cuckoo filter, creating it if needed.",
    ),
    modify("cf.addnx", 3, cuckoo::addnx).arguments(&[KEY, ITEM]).docs(
        "1.0.0",
        "O(T + I) for T tables and I iterations",
        "Adds an item to a cuckoo filter unless it may be present.",
    ),
    modify("cf.insert", -4, cuckoo::insert).arguments(CUCKOO_INSERT).docs(
        "1.0.0",
        "O(T + I) for T tables and I iterations, for each item",
        "Adds items to a cuckoo filter, with options for creating it.",
    ),
    modify("cf.insertnx", -4, cuckoo::insertnx).arguments(CUCKOO_INSERT).docs(
        "1.0.0",
        "O(T + I) for T tables and I iterations, for each item",
        "Adds the items that a cuckoo filter does not contain, with options for creating it.",
    ),
    read_key("cf.exists", 3, cuckoo::exists).arguments(&[KEY, ITEM]).docs(
        "1.0.0",
        "O(T) for T tables",
        "Returns whether a cuckoo filter may contain an item.",
    ),
    read_key("cf.mexists", -3, cuckoo::mexists).arguments(&[KEY, ITEM.multiple()]).docs(
        "1.0.0",
        "O(T) for T tables, for each item",
        "Returns for each item whether a cuckoo filter may contain it.",
    ),
    read_key("cf.count", 3, cuckoo::count).arguments(&[KEY, ITEM]).docs(
        "1.0.0",
        "O(T) for T tables",
        "Estimates how often a cuckoo filter contains an item.",
    ),
    Spec::new("cf.del", 3)
        .run(cuckoo::del)
        .flags("write")
        .keys(&[KeySpec::at(1, "RW access delete")])
        .arguments(&[KEY, ITEM])
        .docs(
            "1.0.0",
            "O(T) for T tables, or O(N) for N slots if it compacts the filter",
            "Removes one occurrence of an item from a cuckoo filter.",
        ),
    Spec::new("cf.compact", 2)
        .run(cuckoo::compact)
        .flags("write")
        .keys(&[KeySpec::at(1, "RW update")])
        .arguments(&[KEY])
        .docs(
            "1.0.0",
            "O(N) for N slots",
            "Moves the items of a cuckoo filter to its older tables, and frees empty ones.",
        ),
    read_key_fast("cf.info", 2, cuckoo::info).arguments(&[KEY]).docs(
        "1.0.0",
        "O(1)",
        "Returns the parameters and the size of a cuckoo filter.",
    ),
    read_key("cf.debug", 2, cuckoo::debug).arguments(&[KEY]).docs(
        "1.0.0",
        "O(1)",
        "Describes a cuckoo filter in one line.",
    ),
    read_key("cf.scandump", 3, cuckoo::scandump).arguments(&[KEY, integer("iterator")]).docs(
        "1.0.0",
        "O(N) for N bytes",
        "Returns the next chunk of a cuckoo filter.",
    ),
    modify("cf.loadchunk", 4, cuckoo::loadchunk)
        .arguments(&[KEY, integer("iterator"), string("data")])
        .docs("1.0.0", "O(N) for N bytes", "Restores a chunk from CF.SCANDUMP."),
];

pub const CMS: &[Spec] = &[
    insert_fast("cms.initbydim", 4, cms::initbydim)
        .arguments(&[KEY, integer("width"), integer("depth")])
        .docs("2.0.0", "O(1)", "Creates a count-min sketch with the given dimensions."),
    insert_fast("cms.initbyprob", 4, cms::initbyprob)
        .arguments(&[KEY, double("error"), double("probability")])
        .docs("2.0.0", "O(1)", "Creates a count-min sketch with the given error bounds."),
    modify("cms.incrby", -4, cms::incrby)
        .arguments(&[KEY, block("items", &[ITEM, integer("increment")]).multiple()])
        .docs(
            "2.0.0",
            "O(D) for each item, with depth D",
            "Increases the counts of items in a count-min sketch.",
        ),
    read_key("cms.query", -3, cms::query).arguments(&[KEY, ITEM.multiple()]).docs(
        "2.0.0",
        "O(D) for each item, with depth D",
        "Estimates the counts of items in a count-min sketch.",
    ),
    Spec::new("cms.merge", -4)
        .run(cms::merge)
        .flags("write denyoom")
        .keys(&[KeySpec::at(1, "RW update"), KeySpec::counted(2, "RO access")])
        .arguments(&[
            key("destination"),
            integer("numkeys"),
            key("source").key_spec(1).multiple(),
            integer("weight").token("WEIGHTS").optional().multiple(),
        ])
        .docs(
            "2.0.0",
            "O(N) for N counters in all sources",
            "Replaces a count-min sketch with the weighted sum of others.",
        ),
    read_key_fast("cms.info", 2, cms::info).arguments(&[KEY]).docs(
        "2.0.0",
        "O(1)",
        "Returns the dimensions and the total count of a count-min sketch.",
    ),
];

pub const TOPK: &[Spec] = &[
    insert_fast("topk.reserve", -3, topk::reserve)
        .arguments(&[
            KEY,
            integer("topk"),
            block("parameters", &[integer("width"), integer("depth"), double("decay")]).optional(),
        ])
        .docs("2.0.0", "O(K)", "Creates an empty Top-K."),
    modify("topk.add", -3, topk::add).arguments(&[KEY, ITEM.multiple()]).docs(
        "2.0.0",
        "O(K + D) for each item, with depth D",
        "Counts items in a Top-K, and returns those that they expel.",
    ),
    modify("topk.incrby", -4, topk::incrby)
        .arguments(&[KEY, block("items", &[ITEM, integer("increment")]).multiple()])
        .docs(
            "2.0.0",
            "O(K + D * I) for each item, with depth D and increment I",
            "Increases the counts of items in a Top-K, and returns those that they expel.",
        ),
    read_key("topk.query", -3, topk::query).arguments(&[KEY, ITEM.multiple()]).docs(
        "2.0.0",
        "O(K) for each item",
        "Returns for each item whether it is among the top K.",
    ),
    read_key("topk.count", -3, topk::count).arguments(&[KEY, ITEM.multiple()]).docs(
        "2.0.0",
        "O(K + D) for each item, with depth D",
        "Estimates the counts of items in a Top-K.",
    ),
    read_key("topk.list", -2, topk::list)
        .arguments(&[KEY, token("withcount", "WITHCOUNT").optional()])
        .docs("2.0.0", "O(K log K)", "Returns the top K items, most frequent first."),
    read_key_fast("topk.info", 2, topk::info).arguments(&[KEY]).docs(
        "2.0.0",
        "O(1)",
        "Returns the parameters of a Top-K.",
    ),
];

pub const TDIGEST: &[Spec] = &[
    insert_fast("tdigest.create", -2, tdigest::create)
        .arguments(&[KEY, integer("compression").token("COMPRESSION").optional()])
        .docs("2.4.0", "O(1)", "Creates an empty t-digest."),
    Spec::new("tdigest.reset", 2)
        .run(tdigest::reset)
        .flags("write denyoom fast")
        .keys(&[KeySpec::at(1, "RW delete")])
        .arguments(&[KEY])
        .docs("2.4.0", "O(1)", "Removes all observations from a t-digest."),
    Spec::new("tdigest.add", -3)
        .run(tdigest::add)
        .flags("write denyoom")
        .keys(&[KeySpec::at(1, "RW insert")])
        .arguments(&[KEY, double("value").multiple()])
        .docs(
            "2.4.0",
            "O(C + N log N) for C centroids and N values",
            "Adds observations to a t-digest.",
        ),
    Spec::new("tdigest.merge", -4)
        .run(tdigest::merge)
        .flags("write denyoom")
        .keys(&[KeySpec::at(1, "RW update"), KeySpec::counted(2, "RO access")])
        .arguments(&[
            key("destination"),
            integer("numkeys"),
            key("source").key_spec(1).multiple(),
            integer("compression").token("COMPRESSION").optional(),
            token("override", "OVERRIDE").optional(),
        ])
        .docs(
            "2.4.0",
            "O(C) for each source, with C centroids",
            "Merges t-digests into a destination key.",
        ),
    read_key_fast("tdigest.min", 2, tdigest::min).arguments(&[KEY]).docs(
        "2.4.0",
        "O(1)",
        "Returns the smallest observation of a t-digest.",
    ),
    read_key_fast("tdigest.max", 2, tdigest::max).arguments(&[KEY]).docs(
        "2.4.0",
        "O(1)",
        "Returns the largest observation of a t-digest.",
    ),
    read_key_fast("tdigest.quantile", -3, tdigest::quantile)
        .arguments(&[KEY, double("quantile").multiple()])
        .docs(
            "2.4.0",
            "O(C) for each argument, with C centroids",
            "Estimates the values at quantiles of a t-digest.",
        ),
    read_key_fast("tdigest.cdf", -3, tdigest::cdf)
        .arguments(&[KEY, double("value").multiple()])
        .docs(
            "2.4.0",
            "O(C) for each argument, with C centroids",
            "Estimates the fraction of a t-digest's observations below each value.",
        ),
    read_key_fast("tdigest.rank", -3, tdigest::rank)
        .arguments(&[KEY, double("value").multiple()])
        .docs(
            "2.4.0",
            "O(C) for each argument, with C centroids",
            "Estimates the number of a t-digest's observations below each value.",
        ),
    read_key_fast("tdigest.revrank", -3, tdigest::revrank)
        .arguments(&[KEY, double("value").multiple()])
        .docs(
            "2.4.0",
            "O(C) for each argument, with C centroids",
            "Estimates the number of a t-digest's observations above each value.",
        ),
    read_key_fast("tdigest.byrank", -3, tdigest::byrank)
        .arguments(&[KEY, integer("rank").multiple()])
        .docs(
            "2.4.0",
            "O(C) for each argument, with C centroids",
            "Estimates the values at ranks of a t-digest, counted from the smallest.",
        ),
    read_key_fast("tdigest.byrevrank", -3, tdigest::byrevrank)
        .arguments(&[KEY, integer("reverse_rank").multiple()])
        .docs(
            "2.4.0",
            "O(C) for each argument, with C centroids",
            "Estimates the values at ranks of a t-digest, counted from the largest.",
        ),
    read_key("tdigest.trimmed_mean", 4, tdigest::trimmed_mean)
        .arguments(&[KEY, double("low_cut_quantile"), double("high_cut_quantile")])
        .docs(
            "2.4.0",
            "O(C) for C centroids",
            "Estimates the mean of a t-digest's observations between two quantiles.",
        ),
    read_key_fast("tdigest.info", 2, tdigest::info).arguments(&[KEY]).docs(
        "2.4.0",
        "O(1)",
        "Returns the parameters and the size of a t-digest.",
    ),
];
