//! Directives for the process: daemon mode, logging and shutdown.

use crate::directive::*;
use crate::setting::{
    LogLevel, OomScoreAdj, OomScoreAdjValues, ShutdownOn, Supervised, SyslogFacility, Text, check,
};

directives! {
    /// The directives for daemonizing, logging, the pid file and shutdown.
    pub struct Process in process {
        daemonize: bool = "daemonize", ValueSyntax::Own, IMMUTABLE, "no";
        supervised: Supervised = "supervised", ValueSyntax::Own, IMMUTABLE, "no";
        pidfile: Text = "pidfile", OPTIONAL_TEXT, IMMUTABLE, "";
        loglevel: LogLevel = "loglevel", ValueSyntax::Own, 0, "notice";
        /// The path of the log file; empty means standard output.
        logfile: Text = "logfile", TEXT, IMMUTABLE, "";
        syslog_enabled: bool = "syslog-enabled", ValueSyntax::Own, IMMUTABLE | INERT, "no";
        syslog_ident: Text = "syslog-ident", TEXT, IMMUTABLE | INERT, "redis";
        syslog_facility: SyslogFacility = "syslog-facility", ValueSyntax::Own, IMMUTABLE | INERT, "local0";
        databases: u32 = "databases", number(1, INT_MAX), IMMUTABLE, "16";
        /// How many times per second background tasks run; clamped to between 1 and 500.
        hz: i32 = "hz", number(0, INT_MAX), 0, "10";
        dynamic_hz: bool = "dynamic-hz", ValueSyntax::Own, INERT, "yes";
        always_show_logo: bool = "always-show-logo", ValueSyntax::Own, IMMUTABLE, "no";
        set_proc_title: bool = "set-proc-title", ValueSyntax::Own, IMMUTABLE | INERT, "yes";
        proc_title_template: Text = "proc-title-template", checked_text(check::proc_title_template), INERT,
            "{title} {listen-addr} {server-mode}";
        shutdown_on_sigint: ShutdownOn = "shutdown-on-sigint", ValueSyntax::Own, MULTI, "default";
        shutdown_on_sigterm: ShutdownOn = "shutdown-on-sigterm", ValueSyntax::Own, MULTI, "default";
        /// The maximum number of seconds that a shutdown waits for replicas.
        shutdown_timeout_seconds: u32 = "shutdown-timeout", number(0, INT_MAX), 0, "10";
        crash_log_enabled: bool = "crash-log-enabled", ValueSyntax::Own, 0, "yes";
        crash_memcheck_enabled: bool = "crash-memcheck-enabled", ValueSyntax::Own, INERT, "yes";
        use_exit_on_panic: bool = "use-exit-on-panic", ValueSyntax::Own, HIDDEN | INERT, "no";
        watchdog_period: u32 = "watchdog-period", number(0, INT_MAX), HIDDEN | INERT, "0";
        /// Keys and values use transparent huge pages unless this is `yes`, the default of Redis.
        disable_thp: bool = "disable-thp", ValueSyntax::Own, IMMUTABLE, "no";
        oom_score_adj: OomScoreAdj = "oom-score-adj", ValueSyntax::Own, INERT, "no";
        oom_score_adj_values: OomScoreAdjValues = "oom-score-adj-values", ValueSyntax::Own, MULTI | INERT, "0 200 800";
        ignore_warnings: Text = "ignore-warnings", TEXT, INERT, "";
        locale_collate: Text = "locale-collate", TEXT, INERT, "";
        server_cpulist: Text = "server_cpulist" / "server-cpulist", OPTIONAL_TEXT, IMMUTABLE | INERT, "";
        bio_cpulist: Text = "bio_cpulist" / "bio-cpulist", OPTIONAL_TEXT, IMMUTABLE | INERT, "";
        aof_rewrite_cpulist: Text = "aof_rewrite_cpulist" / "aof-rewrite-cpulist", OPTIONAL_TEXT, IMMUTABLE | INERT, "";
        bgsave_cpulist: Text = "bgsave_cpulist" / "bgsave-cpulist", OPTIONAL_TEXT, IMMUTABLE | INERT, "";
        io_threads: u32 = "io-threads", number(1, 256), IMMUTABLE | INERT, "1";
        io_threads_do_reads: bool = "io-threads-do-reads", ValueSyntax::Own, IMMUTABLE | INERT, "no";
    }
}

impl Process {
    /// Returns the supervisor's name as INFO reports it.
    pub fn supervisor(&self) -> &'static str {
        match self.supervised {
            Supervised::Auto => Supervised::No.word(),
            supervised => supervised.word(),
        }
    }
}
