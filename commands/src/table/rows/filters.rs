//! The commands of filters and sketches. Their versions are RedisBloom's.

use ringfort_filters::bloom::commands as bloom;
use ringfort_filters::cms::commands as cms;
use ringfort_filters::cuckoo::commands as cuckoo;
use ringfort_filters::tdigest::commands as tdigest;
use ringfort_filters::topk::commands as topk;

use crate::table::build::*;
use crate::table::spec::{Argument, KeySpec, Spec};

const ITEM: Argument = string("item");
const INSERT: &[KeySpec] = &[KeySpec::at(1, "RW insert")];
const READ: &[KeySpec] = &[KeySpec::at(1, "RO access")];
const UPDATE: &[KeySpec] = &[KeySpec::at(1, "RW access update")];

pub const BLOOM: &[Spec] = &[
    Spec::new("bf.reserve", -4)
        .run(bloom::reserve)
        .flags("write denyoom fast")
        .keys(INSERT)
        .arguments(&[
            KEY,
            double("error_rate"),
            integer("capacity"),
            integer("expansion").token("EXPANSION").optional(),
            token("nonscaling", "NONSCALING").optional(),
        ])
        .docs("1.0.0", "O(1)", "Creates an empty Bloom filter."),
    Spec::new("bf.add", 3)
        .run(bloom::add)
        .flags("write denyoom")
        .keys(UPDATE)
        .arguments(&[KEY, ITEM])
        .docs(
            "1.0.0",
            "O(K) for K hash functions in all layers",
            "Adds an item to a Bloom filter, creating it if needed.",
        ),
    Spec::new("bf.madd", -3)
        .run(bloom::madd)
        .flags("write denyoom")
        .keys(UPDATE)
        .arguments(&[KEY, ITEM.multiple()])
        .docs(
            "1.0.0",
            "O(K) for each item, with K hash functions in all layers",
            "Adds items to a Bloom filter, creating it if needed.",
        ),
    Spec::new("bf.insert", -4)
        .run(bloom::insert)
        .flags("write denyoom")
        .keys(UPDATE)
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
    Spec::new("bf.exists", 3)
        .run(bloom::exists)
        .flags("readonly")
        .keys(READ)
        .arguments(&[KEY, ITEM])
        .docs(
            "1.0.0",
            "O(K) for K hash functions in all layers",
            "Returns whether a Bloom filter may contain an item.",
        ),
    Spec::new("bf.mexists", -3)
        .run(bloom::mexists)
        .flags("readonly")
        .keys(READ)
        .arguments(&[KEY, ITEM.multiple()])
        .docs(
            "1.0.0",
            "O(K) for each item, with K hash functions in all layers",
            "Returns for each item whether a Bloom filter may contain it.",
        ),
    Spec::new("bf.card", 2)
        .run(bloom::card)
        .flags("readonly fast")
        .keys(READ)
        .arguments(&[KEY])
        .docs("2.4.4", "O(1)", "Returns the number of items added to a Bloom filter."),
    Spec::new("bf.info", -2)
        .run(bloom::info)
        .flags("readonly fast")
        .keys(READ)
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
    Spec::new("bf.debug", 2).run(bloom::debug).flags("readonly").keys(READ).arguments(&[KEY]).docs(
        "1.0.0",
        "O(N) for N layers",
        "Describes each layer of a Bloom filter.",
    ),
    Spec::new("bf.scandump", 3)
        .run(bloom::scandump)
        .flags("readonly")
        .keys(READ)
        .arguments(&[KEY, integer("iterator")])
        .docs("1.0.0", "O(N) for N bytes", "Returns the next chunk of a Bloom filter."),
    Spec::new("bf.loadchunk", 4)
        .run(bloom::loadchunk)
        .flags("write denyoom")
        .keys(UPDATE)
        .arguments(&[KEY, integer("iterator"), string("data")])
        .docs("1.0.0", "O(N) for N bytes", "Restores a chunk from BF.SCANDUMP."),
];

pub const CUCKOO: &[Spec] = &[
    Spec::new("cf.reserve", -3)
        .run(cuckoo::reserve)
        .flags("write denyoom fast")
        .keys(INSERT)
        .arguments(&[
            KEY,
            integer("capacity"),
            integer("bucketsize").token("BUCKETSIZE").optional(),
            integer("maxiterations").token("MAXITERATIONS").optional(),
            integer("expansion").token("EXPANSION").optional(),
        ])
        .docs("1.0.0", "O(1)", "Creates an empty cuckoo filter."),
    Spec::new("cf.add", 3)
        .run(cuckoo::add)
        .flags("write denyoom")
        .keys(UPDATE)
        .arguments(&[KEY, ITEM])
        .docs(
            "1.0.0",
            "O(T + I) for T tables and I iterations",
            "Adds an item to a cuckoo filter, creating it if needed.",
        ),
    Spec::new("cf.addnx", 3)
        .run(cuckoo::addnx)
        .flags("write denyoom")
        .keys(UPDATE)
        .arguments(&[KEY, ITEM])
        .docs(
            "1.0.0",
            "O(T + I) for T tables and I iterations",
            "Adds an item to a cuckoo filter unless it may be present.",
        ),
    Spec::new("cf.insert", -4)
        .run(cuckoo::insert)
        .flags("write denyoom")
        .keys(UPDATE)
        .arguments(&[
            KEY,
            integer("capacity").token("CAPACITY").optional(),
            token("nocreate", "NOCREATE").optional(),
            token("items", "ITEMS"),
            ITEM.multiple(),
        ])
        .docs(
            "1.0.0",
            "O(T + I) for T tables and I iterations, for each item",
            "Adds items to a cuckoo filter, with options for creating it.",
        ),
    Spec::new("cf.insertnx", -4)
        .run(cuckoo::insertnx)
        .flags("write denyoom")
        .keys(UPDATE)
        .arguments(&[
            KEY,
            integer("capacity").token("CAPACITY").optional(),
            token("nocreate", "NOCREATE").optional(),
            token("items", "ITEMS"),
            ITEM.multiple(),
        ])
        .docs(
            "1.0.0",
            "O(T + I) for T tables and I iterations, for each item",
            "Adds the items that a cuckoo filter does not contain, with options for creating it.",
        ),
    Spec::new("cf.exists", 3)
        .run(cuckoo::exists)
        .flags("readonly")
        .keys(READ)
        .arguments(&[KEY, ITEM])
        .docs("1.0.0", "O(T) for T tables", "Returns whether a cuckoo filter may contain an item."),
    Spec::new("cf.mexists", -3)
        .run(cuckoo::mexists)
        .flags("readonly")
        .keys(READ)
        .arguments(&[KEY, ITEM.multiple()])
        .docs(
            "1.0.0",
            "O(T) for T tables, for each item",
            "Returns for each item whether a cuckoo filter may contain it.",
        ),
    Spec::new("cf.count", 3)
        .run(cuckoo::count)
        .flags("readonly")
        .keys(READ)
        .arguments(&[KEY, ITEM])
        .docs(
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
    Spec::new("cf.info", 2)
        .run(cuckoo::info)
        .flags("readonly fast")
        .keys(READ)
        .arguments(&[KEY])
        .docs("1.0.0", "O(1)", "Returns the parameters and the size of a cuckoo filter."),
    Spec::new("cf.debug", 2)
        .run(cuckoo::debug)
        .flags("readonly")
        .keys(READ)
        .arguments(&[KEY])
        .docs("1.0.0", "O(1)", "Describes a cuckoo filter in one line."),
    Spec::new("cf.scandump", 3)
        .run(cuckoo::scandump)
        .flags("readonly")
        .keys(READ)
        .arguments(&[KEY, integer("iterator")])
        .docs("1.0.0", "O(N) for N bytes", "Returns the next chunk of a cuckoo filter."),
    Spec::new("cf.loadchunk", 4)
        .run(cuckoo::loadchunk)
        .flags("write denyoom")
        .keys(UPDATE)
        .arguments(&[KEY, integer("iterator"), string("data")])
        .docs("1.0.0", "O(N) for N bytes", "Restores a chunk from CF.SCANDUMP."),
];

pub const CMS: &[Spec] = &[
    Spec::new("cms.initbydim", 4)
        .run(cms::initbydim)
        .flags("write denyoom fast")
        .keys(INSERT)
        .arguments(&[KEY, integer("width"), integer("depth")])
        .docs("2.0.0", "O(1)", "Creates a count-min sketch with the given dimensions."),
    Spec::new("cms.initbyprob", 4)
        .run(cms::initbyprob)
        .flags("write denyoom fast")
        .keys(INSERT)
        .arguments(&[KEY, double("error"), double("probability")])
        .docs("2.0.0", "O(1)", "Creates a count-min sketch with the given error bounds."),
    Spec::new("cms.incrby", -4)
        .run(cms::incrby)
        .flags("write denyoom")
        .keys(UPDATE)
        .arguments(&[KEY, block("items", &[ITEM, integer("increment")]).multiple()])
        .docs(
            "2.0.0",
            "O(D) for each item, with depth D",
            "Increases the counts of items in a count-min sketch.",
        ),
    Spec::new("cms.query", -3)
        .run(cms::query)
        .flags("readonly")
        .keys(READ)
        .arguments(&[KEY, ITEM.multiple()])
        .docs(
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
    Spec::new("cms.info", 2)
        .run(cms::info)
        .flags("readonly fast")
        .keys(READ)
        .arguments(&[KEY])
        .docs("2.0.0", "O(1)", "Returns the dimensions and the total count of a count-min sketch."),
];

pub const TOPK: &[Spec] = &[
    Spec::new("topk.reserve", -3)
        .run(topk::reserve)
        .flags("write denyoom fast")
        .keys(INSERT)
        .arguments(&[
            KEY,
            integer("topk"),
            block("parameters", &[integer("width"), integer("depth"), double("decay")]).optional(),
        ])
        .docs("2.0.0", "O(K)", "Creates an empty Top-K."),
    Spec::new("topk.add", -3)
        .run(topk::add)
        .flags("write denyoom")
        .keys(UPDATE)
        .arguments(&[KEY, ITEM.multiple()])
        .docs(
            "2.0.0",
            "O(K + D) for each item, with depth D",
            "Counts items in a Top-K, and returns those that they expel.",
        ),
    Spec::new("topk.incrby", -4)
        .run(topk::incrby)
        .flags("write denyoom")
        .keys(UPDATE)
        .arguments(&[KEY, block("items", &[ITEM, integer("increment")]).multiple()])
        .docs(
            "2.0.0",
            "O(K + D * I) for each item, with depth D and increment I",
            "Increases the counts of items in a Top-K, and returns those that they expel.",
        ),
    Spec::new("topk.query", -3)
        .run(topk::query)
        .flags("readonly")
        .keys(READ)
        .arguments(&[KEY, ITEM.multiple()])
        .docs(
            "2.0.0",
            "O(K) for each item",
            "Returns for each item whether it is among the top K.",
        ),
    Spec::new("topk.count", -3)
        .run(topk::count)
        .flags("readonly")
        .keys(READ)
        .arguments(&[KEY, ITEM.multiple()])
        .docs(
            "2.0.0",
            "O(K + D) for each item, with depth D",
            "Estimates the counts of items in a Top-K.",
        ),
    Spec::new("topk.list", -2)
        .run(topk::list)
        .flags("readonly")
        .keys(READ)
        .arguments(&[KEY, token("withcount", "WITHCOUNT").optional()])
        .docs("2.0.0", "O(K log K)", "Returns the top K items, most frequent first."),
    Spec::new("topk.info", 2)
        .run(topk::info)
        .flags("readonly fast")
        .keys(READ)
        .arguments(&[KEY])
        .docs("2.0.0", "O(1)", "Returns the parameters of a Top-K."),
];

pub const TDIGEST: &[Spec] = &[
    Spec::new("tdigest.create", -2)
        .run(tdigest::create)
        .flags("write denyoom fast")
        .keys(INSERT)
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
        .keys(INSERT)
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
    Spec::new("tdigest.min", 2)
        .run(tdigest::min)
        .flags("readonly fast")
        .keys(READ)
        .arguments(&[KEY])
        .docs("2.4.0", "O(1)", "Returns the smallest observation of a t-digest."),
    Spec::new("tdigest.max", 2)
        .run(tdigest::max)
        .flags("readonly fast")
        .keys(READ)
        .arguments(&[KEY])
        .docs("2.4.0", "O(1)", "Returns the largest observation of a t-digest."),
    Spec::new("tdigest.quantile", -3)
        .run(tdigest::quantile)
        .flags("readonly fast")
        .keys(READ)
        .arguments(&[KEY, double("quantile").multiple()])
        .docs(
            "2.4.0",
            "O(C) for each argument, with C centroids",
            "Estimates the values at quantiles of a t-digest.",
        ),
    Spec::new("tdigest.cdf", -3)
        .run(tdigest::cdf)
        .flags("readonly fast")
        .keys(READ)
        .arguments(&[KEY, double("value").multiple()])
        .docs(
            "2.4.0",
            "O(C) for each argument, with C centroids",
            "Estimates the fraction of a t-digest's observations below each value.",
        ),
    Spec::new("tdigest.rank", -3)
        .run(tdigest::rank)
        .flags("readonly fast")
        .keys(READ)
        .arguments(&[KEY, double("value").multiple()])
        .docs(
            "2.4.0",
            "O(C) for each argument, with C centroids",
            "Estimates the number of a t-digest's observations below each value.",
        ),
    Spec::new("tdigest.revrank", -3)
        .run(tdigest::revrank)
        .flags("readonly fast")
        .keys(READ)
        .arguments(&[KEY, double("value").multiple()])
        .docs(
            "2.4.0",
            "O(C) for each argument, with C centroids",
            "Estimates the number of a t-digest's observations above each value.",
        ),
    Spec::new("tdigest.byrank", -3)
        .run(tdigest::byrank)
        .flags("readonly fast")
        .keys(READ)
        .arguments(&[KEY, integer("rank").multiple()])
        .docs(
            "2.4.0",
            "O(C) for each argument, with C centroids",
            "Estimates the values at ranks of a t-digest, counted from the smallest.",
        ),
    Spec::new("tdigest.byrevrank", -3)
        .run(tdigest::byrevrank)
        .flags("readonly fast")
        .keys(READ)
        .arguments(&[KEY, integer("reverse_rank").multiple()])
        .docs(
            "2.4.0",
            "O(C) for each argument, with C centroids",
            "Estimates the values at ranks of a t-digest, counted from the largest.",
        ),
    Spec::new("tdigest.trimmed_mean", 4)
        .run(tdigest::trimmed_mean)
        .flags("readonly")
        .keys(READ)
        .arguments(&[KEY, double("low_cut_quantile"), double("high_cut_quantile")])
        .docs(
            "2.4.0",
            "O(C) for C centroids",
            "Estimates the mean of a t-digest's observations between two quantiles.",
        ),
    Spec::new("tdigest.info", 2)
        .run(tdigest::info)
        .flags("readonly fast")
        .keys(READ)
        .arguments(&[KEY])
        .docs("2.4.0", "O(1)", "Returns the parameters and the size of a t-digest."),
];
