//! The geospatial commands. A geospatial index is stored as a sorted set.

use crate::handlers::geo::{radius, read, search, write};
use crate::table::build::*;
use crate::table::spec::{Argument, BeginSearch, FindKeys, KeySpec, Spec};

const POLYGON: Argument = block(
    "polygon",
    &[
        integer("num-vertices").token("BYPOLYGON"),
        block("vertices", &[double("longitude"), double("latitude")]).multiple(),
    ],
)
.since("9.0.0");

pub const COMMANDS: &[Spec] = &[
    Spec::new("geoadd", -5)
        .run(write::geoadd)
        .flags("write denyoom")
        .acl("geo")
        .keys(&[KeySpec::at(1, "RW update")])
        .arguments(&[
            KEY,
            one_of("condition", &[token("nx", "NX"), token("xx", "XX")]).since("6.2.0").optional(),
            token("change", "CH").since("6.2.0").optional(),
            block(
                "longitude_latitude_member",
                &[double("longitude"), double("latitude"), string("member")],
            )
            .multiple(),
        ])
        .docs(
            "3.2.0",
            "O(M*log(N)) to add M members to an index of N",
            "Adds members to a geospatial index, or updates their positions.",
        )
        .history(&[("6.2.0", "`CH`, `NX` and `XX`.")]),
    Spec::new("georadius", -6)
        .run(radius::georadius)
        .flags("write denyoom")
        .acl("geo")
        .keys(&[
            KeySpec::at(1, "RO access"),
            behind("STORE", 6, "OW update"),
            behind("STOREDIST", 6, "OW update"),
        ])
        .arguments(&[
            KEY,
            double("longitude"),
            double("latitude"),
            double("radius"),
            one_of(
                "unit",
                &[token("m", "M"), token("km", "KM"), token("ft", "FT"), token("mi", "MI")],
            ),
            token("withcoord", "WITHCOORD").optional(),
            token("withdist", "WITHDIST").optional(),
            token("withhash", "WITHHASH").optional(),
            block(
                "count",
                &[integer("count").token("COUNT"), token("any", "ANY").since("6.2.0").optional()],
            )
            .optional(),
            one_of("order", &[token("asc", "ASC"), token("desc", "DESC")]).optional(),
            key("key").key_spec(1).token("STORE").optional(),
            key("key").key_spec(2).token("STOREDIST").optional(),
        ])
        .docs(
            "3.2.0",
            "O(N+log(M)) for N nearby members in an index of M",
            "Finds the members within a radius of a point, and optionally stores them.",
        )
        .history(&[("6.2.0", "`ANY` with `COUNT`."), ("7.0.0", "Units are case-insensitive.")])
        .deprecated("6.2.0", "`GEOSEARCH` and `GEOSEARCHSTORE` with the `BYRADIUS` argument"),
    Spec::new("georadiusbymember", -5)
        .run(radius::georadiusbymember)
        .flags("write denyoom")
        .acl("geo")
        .keys(&[
            KeySpec::at(1, "RO access"),
            behind("STORE", 5, "OW update"),
            behind("STOREDIST", 5, "OW update"),
        ])
        .arguments(&[
            KEY,
            string("member"),
            double("radius"),
            one_of(
                "unit",
                &[token("m", "M"), token("km", "KM"), token("ft", "FT"), token("mi", "MI")],
            ),
            token("withcoord", "WITHCOORD").optional(),
            token("withdist", "WITHDIST").optional(),
            token("withhash", "WITHHASH").optional(),
            block("count", &[integer("count").token("COUNT"), token("any", "ANY").optional()])
                .optional(),
            one_of("order", &[token("asc", "ASC"), token("desc", "DESC")]).optional(),
            key("key").key_spec(1).token("STORE").optional(),
            key("key").key_spec(2).token("STOREDIST").optional(),
        ])
        .docs(
            "3.2.0",
            "O(N+log(M)) for N nearby members in an index of M",
            "Finds the members within a radius of a member, and optionally stores them.",
        )
        .history(&[("7.0.0", "Units are case-insensitive.")])
        .deprecated(
            "6.2.0",
            "`GEOSEARCH` and `GEOSEARCHSTORE` with the `BYRADIUS` and `FROMMEMBER` arguments",
        ),
    Spec::new("georadius_ro", -6)
        .run(radius::georadius_ro)
        .flags("readonly")
        .acl("geo")
        .keys(&[KeySpec::at(1, "RO access")])
        .arguments(&[
            KEY,
            double("longitude"),
            double("latitude"),
            double("radius"),
            one_of(
                "unit",
                &[token("m", "M"), token("km", "KM"), token("ft", "FT"), token("mi", "MI")],
            ),
            token("withcoord", "WITHCOORD").optional(),
            token("withdist", "WITHDIST").optional(),
            token("withhash", "WITHHASH").optional(),
            block(
                "count",
                &[integer("count").token("COUNT"), token("any", "ANY").since("6.2.0").optional()],
            )
            .optional(),
            one_of("order", &[token("asc", "ASC"), token("desc", "DESC")]).optional(),
        ])
        .docs(
            "3.2.10",
            "O(N+log(M)) for N nearby members in an index of M",
            "Finds the members within a radius of a point.",
        )
        .history(&[("6.2.0", "`ANY` with `COUNT`.")])
        .deprecated("6.2.0", "`GEOSEARCH` with the `BYRADIUS` argument"),
    Spec::new("georadiusbymember_ro", -5)
        .run(radius::georadiusbymember_ro)
        .flags("readonly")
        .acl("geo")
        .keys(&[KeySpec::at(1, "RO access")])
        .arguments(&[
            KEY,
            string("member"),
            double("radius"),
            one_of(
                "unit",
                &[token("m", "M"), token("km", "KM"), token("ft", "FT"), token("mi", "MI")],
            ),
            token("withcoord", "WITHCOORD").optional(),
            token("withdist", "WITHDIST").optional(),
            token("withhash", "WITHHASH").optional(),
            block("count", &[integer("count").token("COUNT"), token("any", "ANY").optional()])
                .optional(),
            one_of("order", &[token("asc", "ASC"), token("desc", "DESC")]).optional(),
        ])
        .docs(
            "3.2.10",
            "O(N+log(M)) for N nearby members in an index of M",
            "Finds the members within a radius of a member.",
        )
        .deprecated("6.2.0", "`GEOSEARCH` with the `BYRADIUS` and `FROMMEMBER` arguments"),
    Spec::new("geohash", -2)
        .run(read::geohash)
        .flags("readonly")
        .acl("geo")
        .keys(&[KeySpec::at(1, "RO access")])
        .arguments(&[KEY, string("member").multiple()])
        .docs("3.2.0", "O(N) for N members", "Returns the Geohash strings of members."),
    Spec::new("geopos", -2)
        .run(read::geopos)
        .flags("readonly")
        .acl("geo")
        .keys(&[KeySpec::at(1, "RO access")])
        .arguments(&[KEY, string("member").multiple()])
        .docs("3.2.0", "O(N) for N members", "Returns the longitude and latitude of members."),
    Spec::new("geodist", -4)
        .run(read::geodist)
        .flags("readonly")
        .acl("geo")
        .keys(&[KeySpec::at(1, "RO access")])
        .arguments(&[
            KEY,
            string("member1"),
            string("member2"),
            one_of(
                "unit",
                &[token("m", "M"), token("km", "KM"), token("ft", "FT"), token("mi", "MI")],
            )
            .optional(),
        ])
        .docs("3.2.0", "O(1)", "Returns the distance between two members."),
    Spec::new("geosearch", -7)
        .run(search::geosearch)
        .flags("readonly")
        .acl("geo")
        .keys(&[KeySpec::at(1, "RO access")])
        .arguments(&[
            KEY,
            one_of(
                "from",
                &[
                    string("member").token("FROMMEMBER"),
                    block("longitude_latitude", &[double("longitude"), double("latitude")])
                        .token("FROMLONLAT"),
                ],
            )
            .optional(),
            one_of(
                "by",
                &[
                    block(
                        "circle",
                        &[
                            double("radius").token("BYRADIUS"),
                            one_of(
                                "unit",
                                &[
                                    token("m", "M"),
                                    token("km", "KM"),
                                    token("ft", "FT"),
                                    token("mi", "MI"),
                                ],
                            ),
                        ],
                    ),
                    block(
                        "box",
                        &[
                            double("width").token("BYBOX"),
                            double("height"),
                            one_of(
                                "unit",
                                &[
                                    token("m", "M"),
                                    token("km", "KM"),
                                    token("ft", "FT"),
                                    token("mi", "MI"),
                                ],
                            ),
                        ],
                    ),
                    POLYGON,
                ],
            ),
            one_of("order", &[token("asc", "ASC"), token("desc", "DESC")]).optional(),
            block("count", &[integer("count").token("COUNT"), token("any", "ANY").optional()])
                .optional(),
            token("withcoord", "WITHCOORD").optional(),
            token("withdist", "WITHDIST").optional(),
            token("withhash", "WITHHASH").optional(),
        ])
        .docs(
            "6.2.0",
            "O(N+log(M)) for N nearby members in an index of M",
            "Finds the members inside a circle, box or polygon.",
        )
        .history(&[("7.0.0", "Units are case-insensitive.")]),
    Spec::new("geosearchstore", -8)
        .run(search::geosearchstore)
        .flags("write denyoom")
        .acl("geo")
        .keys(&[KeySpec::at(1, "OW update"), KeySpec::at(2, "RO access")])
        .arguments(&[
            key("destination"),
            key("source").key_spec(1),
            one_of(
                "from",
                &[
                    string("member").token("FROMMEMBER"),
                    block("longitude_latitude", &[double("longitude"), double("latitude")])
                        .token("FROMLONLAT"),
                ],
            )
            .optional(),
            one_of(
                "by",
                &[
                    block(
                        "circle",
                        &[
                            double("radius").token("BYRADIUS"),
                            one_of(
                                "unit",
                                &[
                                    token("m", "M"),
                                    token("km", "KM"),
                                    token("ft", "FT"),
                                    token("mi", "MI"),
                                ],
                            ),
                        ],
                    ),
                    block(
                        "box",
                        &[
                            double("width").token("BYBOX"),
                            double("height"),
                            one_of(
                                "unit",
                                &[
                                    token("m", "M"),
                                    token("km", "KM"),
                                    token("ft", "FT"),
                                    token("mi", "MI"),
                                ],
                            ),
                        ],
                    ),
                    POLYGON,
                ],
            ),
            one_of("order", &[token("asc", "ASC"), token("desc", "DESC")]).optional(),
            block("count", &[integer("count").token("COUNT"), token("any", "ANY").optional()])
                .optional(),
            token("storedist", "STOREDIST").optional(),
        ])
        .docs(
            "6.2.0",
            "O(N+log(M)) for N nearby members in an index of M",
            "Stores the members inside a circle, box or polygon in another key.",
        )
        .history(&[("7.0.0", "Units are case-insensitive.")]),
];

/// A key spec for the single key after the keyword `word`, which is searched for from argument
/// `start_from` on.
const fn behind(word: &'static str, start_from: i16, flags: &str) -> KeySpec {
    KeySpec::new(
        flags,
        BeginSearch::Keyword { word, start_from },
        FindKeys::Range { last: 0, step: 1, limit: 0 },
    )
}
