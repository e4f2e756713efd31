//! Follows the manual's procedures that change roles, restore or upgrade, and fails if one loses an
//! acknowledged write. The steps are in `python/procedures.py`.

use super::namespaces::run_isolated;

macro_rules! procedures {
    ($($name:ident,)*) => {$(
        #[test]
        fn $name() {
            let program = concat!(env!("CARGO_MANIFEST_DIR"), "/python/procedures.py");
            run_isolated(&format!("/usr/bin/python3 -B '{program}' {}", stringify!($name)));
        }
    )*};
}

procedures! {
    migrate_offline,
    migrate_standalone,
    migrate_sentinel,
    migrate_cluster,
    swap_roles,
    synchronous_failover,
    force_quorum,
    force_quorum_under_sentinel,
    restore_sentinel,
    restore_file,
    enable_tls,
    upgrade_standalone,
    upgrade_sentinel,
    upgrade_cluster,
    scrape_metrics,
}
