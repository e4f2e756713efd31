# Runs one file of Valkey's test suite and reports each result to run.py.
#
# Usage, in a copy of Valkey's tree: tclsh overlay.tcl FILE [OPTION OF THE SUITE...]
#
# The suite's own harness stops at the first exception. This script loads the harness without its
# main program and wraps its procedures, so that a file continues after a failure.

namespace eval overlay {
    variable file [lindex $::argv 0]
    variable events [open events.tsv w]
    fconfigure $events -buffering line -encoding utf-8

    # Patterns for `string match`, one per line.
    variable skips [split [exec cat skips.txt] \n]

    # How often each test name has occurred, the latest name, and how many tests are running: a
    # test can contain other tests.
    variable occurrences {}
    variable latest "the start"
    variable depth 0
}
set argv [lrange $argv 1 end]
fconfigure stdout -buffering line

proc overlay::printable {text} {
    string trim [regsub -all {[^ -~]+} $text " "]
}

proc overlay::report {status name {message ""}} {
    variable events
    puts "[clock format [clock seconds] -format %T] $status: $name"
    puts $events "$status\t[printable $name]\t[printable [string range $message 0 1000]]"
}

# Reports an exception that no test caught. The rest of the enclosing block does not run.
proc overlay::report_abort {message} {
    variable latest
    puts $::errorInfo
    report fail "(abort) after $latest" $message
}

# Announces a test and returns its unique name, or an empty string if the test is to be skipped.
proc overlay::begin {name} {
    variable occurrences
    variable skips
    set name [printable $name]
    dict incr occurrences $name
    if {[dict get $occurrences $name] > 1} {
        append name " (#[dict get $occurrences $name])"
    }
    variable latest $name
    foreach pattern $skips {
        if {[string match $pattern $name]} {
            report skip $name
            return ""
        }
    }
    report start $name
    return $name
}

# Evaluates a script up to the line that starts its main program.
proc overlay::load_definitions {path main} {
    set script [exec cat $path]
    set end [string last \n$main $script]
    if {$end < 0} {
        error "$path has no line that starts with: $main"
    }
    uplevel #0 [string range $script 0 $end]
}

# The sentinel and legacy cluster suites start a fixed set of servers for the whole file.
if {[regexp {^(sentinel|cluster)/tests/(.*)} $overlay::file -> suite unit]} {
    overlay::load_definitions tests/$suite/run.tcl "if \{\[catch main"

    # Each test depends on the state that the previous one left, so a failure ends the file.
    proc test {name code} {
        set name [overlay::begin $name]
        if {$name eq ""} return
        if {[catch {uplevel 1 $code} message] == 1} {
            overlay::report fail $name $message
            error $message $::errorInfo REPORTED
        }
        overlay::report pass $name
    }

    proc run_tests {} {
        if {[catch {source ../tests/$::unit.tcl} message] == 1} {
            if {$::errorCode eq "REPORTED"} {
                puts $::errorInfo
            } else {
                overlay::report_abort $message
            }
        }
        if {[file exists $::leaked_fds_file]} {
            overlay::report fail "(leaked file descriptors)" [exec cat $::leaked_fds_file]
        }
    }

    proc end_tests {} {}

    main
    overlay::report end ""
    exit
}

overlay::load_definitions tests/test_helper.tcl "if \{\$::client\}"
set numclients 1
set test_server_fd ""
# One test needs a port that is in use, and takes that of the coordinating process.
set test_server_port 21110
socket -server {} -myaddr 127.0.0.1 $test_server_port
set curfile tests/$overlay::file.tcl

# The harness sends its results to a coordinating process. The wrapper of `test` reports those of
# tests, which leaves servers that fail to start.
proc send_data_packet {fd status data {elapsed 0}} {
    if {$status eq "err"} {
        puts $data
        if {[string match "Can't start *" $data]} {
            error "the server did not start: [string range $data end-300 end]"
        }
    }
}

# Returns whether a connection has no unread replies and is not blocked or in a transaction.
proc overlay::is_usable {socket} {
    puts -nonewline $socket "PING overlay\r\n"
    flush $socket
    fconfigure $socket -blocking 0
    set reply ""
    for {set waited 0} {$waited < 3000 && ![string match *\n $reply]} {incr waited 10} {
        after 10
        append reply [read $socket]
    }
    fconfigure $socket -blocking 1
    expr {$reply eq "\$7\r\noverlay\r\n"}
}

# Undoes what a failed test may have left: stopped servers and unusable default connections.
# `deferred` maps each client to whether it deferred its replies before the test. If it did, a later
# test reads those replies.
proc overlay::recover {deferred} {
    foreach server $::servers {
        catch {exec kill -CONT [dict get $server pid]}
        if {![dict exists $server client]} continue
        set client [dict get $server client]
        set id [lindex [interp alias {} $client] end]
        if {![info exists ::valkey::fd($id)]} continue
        if {[dict exists $deferred $id] && [dict get $deferred $id]} continue
        set ::valkey::deferred($id) 0
        set ::valkey::readraw($id) 0
        if {[catch {is_usable $::valkey::fd($id)} usable] || !$usable} {
            # The client reconnects on its next command, so copies of the handle stay valid.
            catch {close $::valkey::fd($id)}
            set ::valkey::fd($id) {}
            if {!$::singledb} {
                catch {$client select 9}
            }
        }
    }
}

rename test overlay_test
proc test {name code {okpattern undefined} {tags {}}} {
    set unique [overlay::begin $name]
    if {$unique eq ""} return
    if {![tags_acceptable [concat $::tags $tags] reason]} {
        overlay::report skip $unique $reason
        return
    }

    set saved [list $::tags $::cur_test]
    set deferred [array get ::valkey::deferred]
    set failures [llength $::tests_failed]
    incr overlay::depth
    set failed [catch {uplevel 1 [list overlay_test $name $code $okpattern $tags]} message]
    incr overlay::depth -1
    lassign $saved ::tags ::cur_test

    if {$failed} {
        puts "$name: $::errorInfo"
    } elseif {[llength $::tests_failed] > $failures} {
        set failed 1
        set message [lindex $::tests_failed end 1]
    }
    # An enclosing test does not fail with this one.
    set ::tests_failed [lrange $::tests_failed 0 $failures-1]

    if {$failed} {
        overlay::report fail $unique $message
        overlay::recover $deferred
    } else {
        overlay::report pass $unique
    }
}

# An exception outside any test ends only the innermost `start_server` block.
rename start_server overlay_start_server
proc start_server {options {code undefined}} {
    if {"start-other-server" in $options} {
        # This server is Valkey, which has no such directives.
        lappend options omit {workers repl-protect-data}
    }
    set tags $::tags
    set status [catch {uplevel 1 [list overlay_start_server $options $code]} result details]
    set ::tags $tags
    if {$status == 1 && $overlay::depth == 0} {
        overlay::report_abort $result
        return
    }
    return -options $details $result
}

# Rewrites the copy of the test file. The pattern must occur in it.
proc overlay::rewrite {pattern replacement} {
    set script [exec cat $::curfile]
    if {![regsub -all $pattern $script $replacement script]} {
        error "$::curfile has no match for: $pattern"
    }
    set channel [open $::curfile w]
    puts $channel $script
    close $channel
}

# A Ringfort replica reconnects at once, which can abort the setup of the async_loading tests. Those
# that check the replica's data would then not run.
if {$overlay::file eq "integration/replication"} {
    # Writes after CLIENT KILL in one transaction are to force a full sync. Ringfort answers a PSYNC
    # while they run, so the replica is stopped until then.
    overlay::rewrite {\$master multi\s+?\$master client kill type replica.*?\$master exec} \
        {pause_process [srv -1 pid]; &; resume_process [srv -1 pid]}
    # The replica is to stay between two syncs. The primary refuses it, so that it cannot resume.
    overlay::rewrite {REPLICAOF no one\}\s+\}} {&; $master config set maxclients 1}
}

# The test of expire events fails before it restores the threshold. At 1 ms, LATENCY RESET itself
# can be recorded as an event.
if {$overlay::file eq "unit/latency-monitor"} {
    overlay::rewrite {test \{LATENCY RESET is able to reset events\} \{} \
        {&; r config set latency-monitor-threshold 200}
}

# The INFO that polls for the blocked client can run on another worker before its BLPOP.
if {$overlay::file eq "unit/introspection"} {
    overlay::rewrite {(assert_match \{\*"blpop"\*"mylist"\*"0"\*\}) \[\$rd read\]} \
        {while {[string match {*"info"*} [set line [$rd read]]]} {}; \1 $line}
}

# One test sends a million commands before it reads a reply, which can stall its TCP connection for
# minutes. Later releases of Redis and Valkey have changed that test too.
if {$overlay::file eq "unit/maxmemory"} {
    overlay::rewrite {\$rd_master read} {break}
    overlay::rewrite {\$rd_master setrange key:0 0 \[string repeat A \$payload_len\]} \
        {&; if {$k % 1000 == 999} {for {set n 0} {$n < 1000} {incr n} {$rd_master read}}}
}

# The harness sources a file inside a procedure, so the file's variables are not global.
if {[catch {execute_test_file $overlay::file} message]} {
    overlay::report_abort $message
}
overlay::report end ""
