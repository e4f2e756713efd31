//! Client-side caching follows changes of permissions.

use std::sync::Arc;

use ringfort_core::tracking::Tracking;
use ringfort_core::tracking::testing::Cache;

use super::user;

#[test]
fn cache_is_flushed_when_its_user_loses_read_permissions() {
    for (before, after, is_flushed) in [
        ("~* +@all", "~* +@all >password", false),
        ("~* +@all", "%R~* +@read", false),
        ("~a* +get db=1", "~b* %R~a* +get +mget db=1,2", false),
        ("~a* +get", "(~a* +get)", false),
        ("~* +get|a", "~* +get", false),
        ("~* +@all", "~a* +@all", true),
        ("~a* ~b* +@all", "~a* +@all", true),
        ("~a* +@all", "%W~a* +@all", true),
        ("%W~a* +@all", "+@all", true),
        ("~* +@all", "~* +@all -hget", true),
        ("~* +@all", "~* +@all db=0", true),
        ("~* +get|a", "~* +get|b", true),
        ("~a* +get (~b* +get)", "~a* +get", true),
    ] {
        let mut tracking = Tracking::new(Arc::default(), 0);
        let cache = Cache::new(&tracking);
        tracking.set_user(cache.id, &Arc::new(user(before)));
        cache.told();
        tracking.set_user(cache.id, &Arc::new(user(after)));
        assert_eq!(cache.told() == ["*"], is_flushed, "{before} → {after}");
    }
}
