//! Directives for search.

use crate::directive::*;

directives! {
    /// The defaults of the `FT.*` commands.
    pub struct Search in search {
        /// The milliseconds after which a [query](search.md) fails, unless it has its own TIMEOUT. 0
        /// sets no limit. Redis's default is 500, after which it returns a partial result.
        timeout_ms: i64 = "search-timeout", number(0, LONG_MAX), 0, "5000";
        /// The dialect of a query without DIALECT.
        default_dialect: u32 = "search-default-dialect", number(1, 4), 0, "1";
    }
}
