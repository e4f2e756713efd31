//! Random geo commands produce the same replies and data as in Redis.

use crate::common::differential::compare;
use crate::common::geo_commands::places;

#[test]
fn geo_commands_match_redis_with_one_worker() {
    compare("places", 1, 4, 2000, places);
}

#[test]
fn geo_commands_match_redis_with_four_workers() {
    compare("places", 4, 4, 2000, places);
}
