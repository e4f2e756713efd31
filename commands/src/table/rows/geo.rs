//! The geospatial commands. A geospatial index is stored as a sorted set.

use super::common::*;
use crate::handlers::geo::{radius, read, search, write};
use crate::table::build::*;
use crate::table::spec::{Argument, BeginSearch, FindKeys, KeySpec, Spec};

const LONGITUDE: Argument = double("longitude");
const LATITUDE: Argument = double("latitude");
const MEMBER: Argument = string("member");
const RADIUS: Argument = double("radius");
const UNIT: Argument =
    one_of("unit", &[token("m", "M"), token("km", "KM"), token("ft", "FT"), token("mi", "MI")]);
const WITHCOORD: Argument = token("withcoord", "WITHCOORD").optional();
const WITHDIST: Argument = token("withdist", "WITHDIST").optional();
const WITHHASH: Argument = token("withhash", "WITHHASH").optional();
const COUNT_ANY: Argument =
    block("count", &[integer("count").token("COUNT"), token("any", "ANY").optional()]).optional();
const COUNT_ANY_SINCE_6_2: Argument = block(
    "count",
    &[integer("count").token("COUNT"), token("any", "ANY").since("6.2.0").optional()],
)
.optional();
const STORE: Argument = key("key").key_spec(1).token("STORE").optional();
const STOREDIST: Argument = key("key").key_spec(2).token("STOREDIST").optional();

const POLYGON: Argument = block(
    "polygon",
    &[
        integer("num-vertices").token("BYPOLYGON"),
        block("vertices", &[LONGITUDE, LATITUDE]).multiple(),
    ],
)
.since("9.0.0");

const CENTER: Argument = one_of(
    "from",
    &[
        MEMBER.token("FROMMEMBER"),
        block("longitude_latitude", &[LONGITUDE, LATITUDE]).token("FROMLONLAT"),
    ],
)
.optional();
const SHAPE: Argument = one_of(
    "by",
    &[
        block("circle", &[RADIUS.token("BYRADIUS"), UNIT]),
        block("box", &[double("width").token("BYBOX"), double("height"), UNIT]),
        POLYGON,
    ],
);

const O_SEARCH: &str = "O(N+log(M)) for N nearby members in an index of M";

pub const COMMANDS: &[Spec] = &[
    Spec::new("geoadd", -5)
        .run(write::geoadd)
        .flags("write denyoom")
        .keys(&[KeySpec::at(1, "RW update")])
        .arguments(&[
            KEY,
            NX_OR_XX.since("6.2.0"),
            token("change", "CH").since("6.2.0").optional(),
            block("longitude_latitude_member", &[LONGITUDE, LATITUDE, MEMBER]).multiple(),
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
        .keys(&[
            KeySpec::at(1, "RO access"),
            behind("STORE", 6, "OW update"),
            behind("STOREDIST", 6, "OW update"),
        ])
        .arguments(&[
            KEY,
            LONGITUDE,
            LATITUDE,
            RADIUS,
            UNIT,
            WITHCOORD,
            WITHDIST,
            WITHHASH,
            COUNT_ANY_SINCE_6_2,
            ORDER,
            STORE,
            STOREDIST,
        ])
        .docs(
            "3.2.0",
            O_SEARCH,
            "Finds the members within a radius of a point, and optionally stores them.",
        )
        .history(&[("6.2.0", "`ANY` with `COUNT`."), ("7.0.0", "Units are case-insensitive.")])
        .deprecated("6.2.0", "`GEOSEARCH` and `GEOSEARCHSTORE` with the `BYRADIUS` argument"),
    Spec::new("georadiusbymember", -5)
        .run(radius::georadiusbymember)
        .flags("write denyoom")
        .keys(&[
            KeySpec::at(1, "RO access"),
            behind("STORE", 5, "OW update"),
            behind("STOREDIST", 5, "OW update"),
        ])
        .arguments(&[
            KEY, MEMBER, RADIUS, UNIT, WITHCOORD, WITHDIST, WITHHASH, COUNT_ANY, ORDER, STORE,
            STOREDIST,
        ])
        .docs(
            "3.2.0",
            O_SEARCH,
            "Finds the members within a radius of a member, and optionally stores them.",
        )
        .history(&[("7.0.0", "Units are case-insensitive.")])
        .deprecated(
            "6.2.0",
            "`GEOSEARCH` and `GEOSEARCHSTORE` with the `BYRADIUS` and `FROMMEMBER` arguments",
        ),
    read_key("georadius_ro", -6, radius::georadius_ro)
        .arguments(&[
            KEY,
            LONGITUDE,
            LATITUDE,
            RADIUS,
            UNIT,
            WITHCOORD,
            WITHDIST,
            WITHHASH,
            COUNT_ANY_SINCE_6_2,
            ORDER,
        ])
        .docs("3.2.10", O_SEARCH, "Finds the members within a radius of a point.")
        .history(&[("6.2.0", "`ANY` with `COUNT`.")])
        .deprecated("6.2.0", "`GEOSEARCH` with the `BYRADIUS` argument"),
    read_key("georadiusbymember_ro", -5, radius::georadiusbymember_ro)
        .arguments(&[KEY, MEMBER, RADIUS, UNIT, WITHCOORD, WITHDIST, WITHHASH, COUNT_ANY, ORDER])
        .docs("3.2.10", O_SEARCH, "Finds the members within a radius of a member.")
        .deprecated("6.2.0", "`GEOSEARCH` with the `BYRADIUS` and `FROMMEMBER` arguments"),
    read_key("geohash", -2, read::geohash).arguments(&[KEY, MEMBER.multiple()]).docs(
        "3.2.0",
        "O(N) for N members",
        "Returns the Geohash strings of members.",
    ),
    read_key("geopos", -2, read::geopos).arguments(&[KEY, MEMBER.multiple()]).docs(
        "3.2.0",
        "O(N) for N members",
        "Returns the longitude and latitude of members.",
    ),
    read_key("geodist", -4, read::geodist)
        .arguments(&[KEY, string("member1"), string("member2"), UNIT.optional()])
        .docs("3.2.0", "O(1)", "Returns the distance between two members."),
    read_key("geosearch", -7, search::geosearch)
        .arguments(&[KEY, CENTER, SHAPE, ORDER, COUNT_ANY, WITHCOORD, WITHDIST, WITHHASH])
        .docs("6.2.0", O_SEARCH, "Finds the members inside a circle, box or polygon.")
        .history(&[("7.0.0", "Units are case-insensitive.")]),
    Spec::new("geosearchstore", -8)
        .run(search::geosearchstore)
        .flags("write denyoom")
        .keys(&[KeySpec::at(1, "OW update"), KeySpec::at(2, "RO access")])
        .arguments(&[
            key("destination"),
            key("source").key_spec(1),
            CENTER,
            SHAPE,
            ORDER,
            COUNT_ANY,
            token("storedist", "STOREDIST").optional(),
        ])
        .docs(
            "6.2.0",
            O_SEARCH,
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
