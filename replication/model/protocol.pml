/*
 * Synchronous replication in one shard. README.md states the protocol, and the rule numbers in the
 * comments refer to it. To read the protocol itself, take every flawed(...) as false.
 *
 * Each inline below "Steps" is one atomic step of one node. Any enabled step may run next, and none
 * has to, so there are no timeouts and no failure detector. A partition, a frozen process and a
 * lost message are all steps that do not run. Messages are delayed as follows:
 *
 * - A request for a promise can arrive at any time after the nomination, even if the candidate has
 *   given up. It can arrive more than once.
 * - Log entries wait in the replica's `stream`, even after the primary has stepped down or crashed.
 * - A promise or an acknowledgement is recorded at its receiver at once, but takes effect only in a
 *   separate step (`win`, `commit_next`). That step can be arbitrarily late, or never run.
 * - A heartbeat can arrive at any time after its sender's election, and more than once.
 */

#include "flaws.pml"
#include "state.pml"

/* `check trace` defines TRACE when it replays a counterexample. */
#ifdef TRACE
#define trace(...) printf(__VA_ARGS__)
#else
#define trace(...) skip
#endif

/* ---- Quorums (rules 1 and 2) ---- */

#define commits_in(ids, members) \
  (count((ids) & (flawed(count_non_members) -> 31 : (members))) >= K + 1)

#define elects_in(ids, members) \
  ((members) != 0 && count((ids) & (members)) >= count(members) - K - flawed(small_promise_quorum))

/* Applies `test` to node n's membership, and to both sets if that is joint. */
#define is_quorum(test, ids, n, old_only, new_only) \
  ((test(ids, node[n].members) || (flawed(old_only) && node[n].old_members != 0)) && \
   (node[n].old_members == 0 || test(ids, node[n].old_members) || flawed(new_only)))

/* Rule 19. A primary needs no lease from itself, because it steps down before it promises. */
#define belongs_to_each_set(n) \
  (has(node[n].members, node[n].id) && \
   (node[n].old_members == 0 || has(node[n].old_members, node[n].id)))
#define has_lease(n) \
  ((belongs_to_each_set(n) || flawed(lease_to_non_member)) && \
   is_quorum(commits_in, node[n].leases | only(node[n].id), n, commit_old_only, commit_new_only))

#include "properties.pml"

/* ---- Parts of steps ---- */

#ifdef LEASES
hidden byte grantor, other, relied;

/*
 * Time is abstract. A lease ends for its grantor, and for the candidates that wait for it, as soon
 * as no primary relies on it. Real clocks end it later, which only delays elections.
 */
inline end_unused_leases() {
  relied = 0;
  for (other : 0 .. NODES - 1) { relied = relied | node[other].leases }
  for (grantor : 0 .. IDS - 1) {
    if
    :: !has(relied, grantor) ->
      lease_holder[grantor] = 0;
      for (other : 0 .. NODES - 1) { node[other].awaited[grantor] = 0 }
    :: else
    fi
  }
}
#endif

/* Ends the node's role and closes its link. Held replies become -UNCOMMITTED (rule 6). */
inline step_down(n) {
  for (w : 1 .. writes) {
    if
    :: write[w].holder == n + 1 && !flawed(keep_held_replies) ->
      reach(uncommitted_reply, true);
      write[w].holder = 0;
      write[w].offset = 0
    :: else
    fi
  }
  for (i : 0 .. IDS - 1) { node[n].acked[i] = (flawed(keep_old_acks) -> node[n].acked[i] : 0) }
  node[n].role = REPLICA;
  node[n].inherited = 0;
  node[n].promises = 0;
  node[n].donor = 0;
  node[n].best_term = 0;
  node[n].best_length = 0;
  node[n].commit = 0;
  node[n].link = 0;
  node[n].catch_up = 0;
#ifdef SYNCED
  node[n].donor_crashed = false;
#endif
#ifdef LEASES
  node[n].leases = 0;
  node[n].answered = 0;
  for (i : 0 .. IDS - 1) { node[n].awaited[i] = 0 }
  end_unused_leases();
#endif
  truncate_log(node[n].stream, 0)
}

inline become_primary(n) {
  node[n].role = ELECTED;
  node[n].log_term = node[n].term;
  node[n].inherited = node[n].log.length;
#ifdef LEASES
  leader_of[node[n].term] = only(node[n].id);
#endif
  node[n].complete = true
}

hidden byte is_prefix;

/* Whether n's log is a prefix of p's. The server decides this by replication ID and offset. */
inline compare_logs(n, p) {
  is_prefix = node[n].log.length <= node[p].log.length;
  for (i : 0 .. node[n].log.length - 1) {
    is_prefix =
      is_prefix && (node[n].log.entry[i] == node[p].log.entry[i] || flawed(resync_by_offset))
  }
}

/* Primary n appends an entry, and sends it on every link of its term. */
inline append(n, new_entry) {
  push(node[n].log, new_entry);
  for (j : 0 .. NODES - 1) {
    if
    :: node[j].link == node[n].log_term -> push(node[j].stream, new_entry)
    :: else
    fi
  }
  read_membership(n)
}

/*
 * Clients read every write as early as the primary allows (rule 4), which is the worst case. The
 * primary knows no offsets for the slots of its inherited log, so it does not hold those reads.
 */
inline serve_reads(n) {
  for (i : 0 .. node[n].log.length - 1) {
    w = node[n].log.entry[i];
    if
    :: is_write(w) && serves_clients(n) && !is_bound_by(n, write[w].read_in) &&
       (i < node[n].inherited || i < node[n].commit || flawed(read_uncommitted)) ->
      reach(read_of_inherited, i < node[n].inherited && write[w].acked_in == 0);
      trace("  a client reads write %d\n", w);
      write[w].read_in = node[n].log_term
    :: else
    fi
  }
}

/* Candidate c receives node n's promise, log position and lease (rules 8, 9 and 20). */
inline record_promise(c, n) {
#ifdef LEASES
  node[c].answered = node[c].answered | only(node[n].id);
  node[c].awaited[node[n].id] =
    (c == n && flawed(ignore_own_lease) -> 0 : lease_holder[node[n].id]);
#endif
  if
  :: node[n].complete ->
    node[c].promises = node[c].promises | only(node[n].id);
    if
    :: (node[n].log_term > node[c].best_term && !flawed(longest_log_wins)) ||
       ((node[n].log_term == node[c].best_term || flawed(longest_log_wins)) &&
        node[n].log.length > node[c].best_length) ->
      node[c].donor = n;
#ifdef SYNCED
      node[c].donor_crashed = false;
#endif
      node[c].best_term = node[n].log_term;
      node[c].best_length = node[n].log.length
    :: else
    fi
  :: else
  fi
}

#define has_inherited_log(n) (node[n].link != 0 && node[n].log.length >= node[n].inherited)

/* Replica n acknowledges its log's end if it may (rule 13), and may become complete (rule 15). */
inline acknowledge(n) {
  read_membership(n);
  if
  :: has_inherited_log(n) && (node[n].log_term == node[n].link || flawed(ack_without_log_term)) ->
    node[n].inherited = 0;
    if
    :: !node[n].complete && node[n].log.length >= node[n].catch_up ->
      reach(complete_again, true);
      trace("  node %d is complete again\n", n);
      node[n].complete = true;
      node[n].catch_up = 0
    :: else
    fi;
    for (j : 0 .. NODES - 1) {
      if
      :: is_primary_of(j, node[n].link) && node[n].log.length > node[j].commit &&
         node[n].log.length > node[j].acked[node[n].id] ->
        node[j].acked[node[n].id] = node[n].log.length
      :: else
      fi
    }
  :: else
  fi
}

/* Replica n's log or link has changed. With SYNCED, the acknowledgement waits for `sync_log`. */
inline handle_progress(n) {
#ifdef SYNCED
  if
  :: flawed(ack_unsynced) -> acknowledge(n)
  :: else -> read_membership(n)
  fi
#else
  acknowledge(n)
#endif
}

/* Node n keeps only `remaining` entries. An incomplete node's log term is never used. */
inline lose_log(n, remaining, is_marked) {
  for (i : remaining .. MAX_LOG - 1) {
    w = node[n].log.entry[i];
    reach(lost_acked_write, is_write(w) && write[w].acked_in != 0)
  }
  truncate_log(node[n].log, remaining);
  read_membership(n);
  node[n].complete = node[n].complete && !(is_marked);
  node[n].log_term = ((is_marked) || remaining == 0 -> 0 : node[n].log_term);
  save_log(n)
}

/* ---- Steps: clients and commits ---- */

#define can_write(n) (serves_clients(n) && writes < WRITES)

/* The write runs at once, and its reply is held (rule 3). */
inline client_write(n) {
  writes++;
  trace("node %d runs write %d\n", n, writes);
  for (i : 0 .. node[n].log.length - 1) {
    w = node[n].log.entry[i];
    write[writes].before = write[writes].before | (is_write(w) -> only(w) : 0)
  }
  append(n, writes);
  write[writes].holder = n + 1;
  write[writes].offset = node[n].log.length;
  serve_reads(n)
}

/* A term's first commit is the whole inherited log (rule 5). */
#define next_commit(n) (node[n].commit == 0 -> node[n].inherited : node[n].commit + 1)
#define if_acked(n, i) (node[n].acked[i] >= next_commit(n) -> only(i) : 0)
#define can_commit(n) (is_primary(n) && next_commit(n) <= node[n].log.length)

/* Does nothing without a commit quorum. */
inline commit_next(n) {
#ifdef SYNCED
  set = (flawed(count_unsynced_primary) -> only(node[n].id) : 0);
#else
  set = only(node[n].id);
#endif
  for (i : 0 .. IDS - 1) { set = set | if_acked(n, i) }
  if
  :: is_quorum(commits_in, set, n, commit_old_only, commit_new_only) ||
     flawed(commit_alone) || node[n].members_missing ->
    reach(commit_before_own_sync, !has(set, node[n].id));
    node[n].commit = next_commit(n);
    node[n].role = SERVING;
    trace("node %d commits offset %d in term %d\n", n, node[n].commit, node[n].log_term);
    for (i : 0 .. IDS - 1) {
      node[n].acked[i] = (node[n].acked[i] > node[n].commit -> node[n].acked[i] : 0)
    }
    for (w : 1 .. writes) {
      if
      :: write[w].holder == n + 1 && write[w].offset <= node[n].commit ->
        trace("  write %d is acknowledged\n", w);
        write[w].holder = 0;
        write[w].offset = 0;
        write[w].acked_in = node[n].log_term;
        reach_acknowledgement_goals(n)
      :: else
      fi
    }
    serve_reads(n)
  :: else
  fi
}

inline reach_acknowledgement_goals(n) {
  reach(ack_after_failover, n != 0);
  reach(ack_in_three_terms,
        w >= 3 && write[1].acked_in == 1 && write[2].acked_in == 2 && write[w].acked_in == 3);
  reach(ack_after_crash, n != 0 && crashes > 0);
#if OUTAGES > 0
  reach(ack_after_outage, outages > 0);
#endif
  reach(ack_after_wipe, n != 0 && wipes > 0);
  reach(ack_after_change,
        n != 0 && node[n].old_members == 0 && node[n].members != only(MEMBERS) - 1);
  reach(ack_during_change, node[n].old_members != 0);
  reach(ack_by_wiped_node, node[n].id >= NODES && has(node[n].members, node[n].id))
}

/* ---- Steps: elections ---- */

#define is_awake(n) (node[n].to_ask == 0) /* Always true without the flaw relearn_term. */

/*
 * Voters, sentinels or an operator nominate any node at any time (rule 7). Real terms are unique
 * and totally ordered, so the node takes any unused number above its stored term.
 */
#define can_run(n, t) (t <= TERMS && t > node[n].term && !has(used_terms, t) && is_awake(n))

inline nominate(n, t) {
  trace("node %d is nominated and takes term %d\n", n, t);
  used_terms = used_terms | only(t);
  step_down(n);
  node[n].term = t;
  node[n].role = CANDIDATE;
  record_promise(n, n)
}

/* Node n receives a request for a promise (rule 8). A repeated request is answered again. */
#define can_promise(n, t) \
  (t >= 2 && has(used_terms, t) && is_awake(n) && \
   (t > node[n].term || (t == node[n].term && node[n].role == REPLICA && node[n].link == 0) || \
    (t < node[n].term && (flawed(answer_older_term) || flawed(lower_stored_term)))))

inline promise(n, t, is_delivered) {
  trace("node %d promises term %d, reply delivered: %d\n", n, t, is_delivered);
  if
  :: flawed(ack_after_promise) && node[n].link != 0
  :: flawed(serve_after_promise) && is_primary(n)
  :: else -> step_down(n)
  fi;
  node[n].term = (t < node[n].term && flawed(answer_older_term) -> node[n].term : t);
  for (j : 0 .. NODES - 1) {
#ifdef SYNCED
    node[j].donor_crashed = node[j].donor_crashed && !(node[j].donor == n && node[j].term == t);
#endif
    if
    :: is_delivered && node[j].role == CANDIDATE && node[j].term == t -> record_promise(j, n)
    :: else
    fi
  }
}

/* A node that has crashed since its last promise serves no fetch (rule 15). */
#ifdef SYNCED
#define donor_serves(n) (!node[n].donor_crashed || flawed(fetch_after_crash))
#else
#define donor_serves(n) true
#endif

/* Whether the candidate has the best log, or the node that reported it still does (rule 10). */
#define donor_of(n) node[node[n].donor]
#define can_fetch(n) \
  (node[n].role == CANDIDATE && node[n].promises != 0 && \
   (node[n].donor == n || flawed(unchecked_fetch) || \
    ((donor_of(n).term == node[n].term || flawed(answer_older_term)) && donor_serves(n) && \
     donor_of(n).log_term == node[n].best_term && donor_of(n).log.length == node[n].best_length)))

/*
 * A part of the fetch: one more entry, or a full sync if the logs diverge. The candidate keeps its
 * log term, and may crash or give up before it wins.
 */
#define can_fetch_part(n) (can_fetch(n) && node[n].donor != n && !flawed(keep_own_log))

inline fetch_part(n) {
  j = node[n].donor;
  compare_logs(n, j);
  if
  :: is_prefix && node[n].log.length < node[j].log.length ->
    push(node[n].log, node[j].log.entry[node[n].log.length])
  :: else -> copy_log(node[n].log, node[j].log)
  fi;
  trace("node %d fetches up to offset %d from node %d\n", n, node[n].log.length, j);
  node[n].donor = (node[n].log.length == node[j].log.length -> n : j);
  read_membership(n)
}

hidden byte may_win;

#ifdef LEASES
/* Clears `may_win` while candidate n waits for a lease (rule 20). Node `best` has the best log. */
inline await_leases(n, best) {
  for (i : 0 .. IDS - 1) {
    /* The nodes whose promises make the lease void. */
    set = node[n].awaited[i];
    set = (set == UNKNOWN -> node[best].members | node[best].old_members : set);
    if
    :: may_win && (set & ~node[n].answered) != 0 && !flawed(win_during_lease) ->
      reach(wait_for_lease, true);
      reach(wait_for_unknown_holder, node[n].awaited[i] == UNKNOWN);
      may_win = false
    :: else
    fi
  }
}
#endif

/* Fetches the rest and becomes the primary (rules 9 and 10). Does nothing without a quorum. */
inline win(n) {
  j = (flawed(elect_by_own_members) -> n : node[n].donor);
  may_win = is_quorum(elects_in, node[n].promises, j, elect_old_only, elect_new_only);
#ifdef LEASES
  await_leases(n, j);
#endif
  if
  :: may_win ->
    j = (flawed(keep_own_log) && node[n].log.length > 0 -> n : node[n].donor);
    trace("node %d wins term %d with the log of node %d\n", n, node[n].term, j);
    reach(fetch_from_other, node[j].log.length > node[n].log.length);
    reach(election_during_change, node[j].old_members != 0);
    copy_log(node[n].log, node[j].log);
    read_membership(n);
    step_down(n);
    become_primary(n);
    serve_reads(n)
  :: else
  fi
}

/* ---- Steps: following a primary ---- */

/*
 * Any node, in any role, may be told to follow any other. The handshake succeeds only with an
 * elected primary whose term is not below the stored term (rule 11). A refused handshake changes
 * nothing on disk.
 */
#define can_follow(n, p) \
  (p < NODES && p != n && is_awake(n) && \
   (is_primary(p) -> node[p].log_term >= node[n].term || flawed(follow_older_term) \
                   : flawed(follow_anyone) && node[p].term >= node[n].term))

/* Kinds of sync */
#define PARTIAL 0 /* If the logs diverge, this is a full sync too. */
#define FULL 1
#define FAILED 2 /* A full sync that discards the old data and then fails. */

/* The handshake and, in a full sync, the snapshot (rule 12). */
inline follow(n, p, sync) {
  trace("node %d follows node %d\n", n, p);
  compare_logs(n, p);
  step_down(n);
  node[n].term = (node[p].log_term > node[n].term -> node[p].log_term : node[n].term);
  if
  :: sync == FAILED ->
    trace("  the full sync discards the log and fails\n");
    crashes++;
    lose_log(n, 0, !flawed(unmarked_discard))
  :: sync != FAILED && !is_primary(p) ->
    /* Only with the flaw follow_anyone. */
    copy_log(node[n].log, node[p].log);
    read_membership(n);
    node[n].log_term = node[p].log_term
  :: else ->
    node[n].link = node[p].log_term;
    node[n].inherited = node[p].inherited;
    copy_log(node[n].stream, node[p].log);
    if
    :: !node[n].complete ->
      node[n].catch_up = (flawed(complete_at_commit_offset) -> node[p].commit : node[p].log.length)
    :: else
    fi;
    if
    :: sync == PARTIAL && is_prefix && node[n].log.length > 0 ->
      reach(partial_resync, node[n].log_term != 0 && node[n].log_term < node[n].link &&
                            node[n].log.length < node[n].inherited)
    :: else ->
      trace("  by a full sync\n");
      reach(divergent_full_sync, !is_prefix);
      copy_log(node[n].log, node[p].log);
      j = (flawed(stale_snapshot) && node[p].commit > 0 -> node[p].commit : node[p].log.length);
      truncate_log(node[n].log, j)
    fi;
    node[n].log_term = (flawed(early_log_term) -> node[n].link : node[n].log_term);
    handle_progress(n)
  fi
}

/*
 * A complete node installs the snapshot of any complete node, at any time, with its log term. It
 * stays complete if its position does not fall (rule 12). This allows more than the server does.
 */
#define can_install(n, p) \
  (p < NODES && p != n && node[n].role == REPLICA && node[n].complete && node[p].complete && \
   node[n].log.length > 0 && node[p].log.length > 0 && node[p].log_term <= node[n].term && \
   (node[p].log_term > node[n].log_term || flawed(install_older_log) || \
    (node[p].log_term == node[n].log_term && node[p].log.length >= node[n].log.length)))

inline install(n, p) {
  trace("node %d installs the snapshot of node %d\n", n, p);
  compare_logs(n, p);
  reach(divergent_install, !is_prefix);
  step_down(n);
  copy_log(node[n].log, node[p].log);
  node[n].log_term = node[p].log_term;
  read_membership(n)
}

/* The log term is stored after the data, so a crash can separate the two (rule 13). */
#define can_adopt(n) \
  (has_inherited_log(n) && node[n].log_term != node[n].link && !flawed(ack_without_log_term))

inline adopt_log_term(n) {
  trace("node %d adopts log term %d\n", n, node[n].link);
  node[n].log_term = node[n].link;
  handle_progress(n)
}

#define can_receive(n) (node[n].stream.length > node[n].log.length)

inline receive(n) {
  set = 0;
  for (j : 0 .. NODES - 1) { set = set | is_primary_of(j, node[n].link) }
  reach(late_entry, set == 0);
  push(node[n].log, node[n].stream.entry[node[n].log.length]);
  trace("node %d receives offset %d in term %d\n", n, node[n].log.length, node[n].link);
  handle_progress(n)
}

/* ---- Steps: syncing the log ---- */

#ifdef SYNCED
/* Node n syncs its log with its log term, and acknowledges it, even as a primary (rule 15). */
inline sync_log(n) {
  trace("node %d syncs offset %d with log term %d\n", n, node[n].log.length, node[n].log_term);
  if
  :: is_primary(n) && node[n].log.length > node[n].commit ->
    node[n].acked[node[n].id] = node[n].log.length
  :: else -> acknowledge(n)
  fi;
  save_log(n)
}
#endif

/* ---- Steps: read leases ---- */

#ifdef LEASES
#define can_grant(n, t) \
  (t <= TERMS && leader_of[t] != 0 && leader_of[t] != only(node[n].id) && \
   (t >= node[n].term || flawed(grant_after_promise)))

/* Node n receives a heartbeat of term t, whose sender may have stepped down (rules 19 and 20). */
inline grant(n, t) {
  trace("node %d grants a lease to the primary of term %d\n", n, t);
  i = node[n].id;
  lease_holder[i] =
    (lease_holder[i] == 0 || lease_holder[i] == leader_of[t] || flawed(overwrite_holder)
       -> leader_of[t] : UNKNOWN);
  for (j : 0 .. NODES - 1) {
    node[j].leases = node[j].leases | (is_primary_of(j, t) -> only(i) : 0)
  }
  end_unused_leases()
}

/* The IDs are divided among the processes. It does not matter which process takes this step. */
#define can_expire(n, the_id) ((the_id) < IDS && (the_id) % NODES == n)

/* Time passes until no primary relies on a lease from `the_id`. */
inline expire(the_id) {
  trace("node ID %d: its leases end\n", the_id);
  for (j : 0 .. NODES - 1) { node[j].leases = node[j].leases & ~only(the_id) }
  end_unused_leases()
}
#endif

/* ---- Steps: restarts ---- */

/* Held replies and acknowledgements end with the process, whatever the flaw. */
inline stop_process(n) {
  step_down(n);
  for (w : 1 .. writes) {
    if
    :: write[w].holder == n + 1 -> write[w].holder = 0; write[w].offset = 0
    :: else
    fi
  }
  for (i : 0 .. IDS - 1) { node[n].acked[i] = 0 }
}

/* A restarted node assumes that it has just granted a lease (rule 20). */
inline assume_lease(n) {
#ifdef LEASES
  lease_holder[node[n].id] = (flawed(forget_lease) -> 0 : UNKNOWN);
  end_unused_leases()
#else
  skip
#endif
}

/*
 * Node n restarts from disk with `kept` entries (rules 14 and 15). A node that `is_synced` has kept
 * everything that others rely on, and stays complete. A primary may still lose entries that it has
 * sent but not committed. Any other node is incomplete, even if it has kept every entry. With
 * SYNCED, `recover` replaces the case of `is_synced`.
 */
#define relied_on(n) \
  (is_primary(n) -> (node[n].commit == 0 -> node[n].inherited : node[n].commit) \
                  : node[n].log.length)

hidden byte old_role;

inline restart(n, kept, is_synced) {
  trace("node %d restarts at offset %d, synced: %d\n", n, kept, is_synced);
  crashes++;
  old_role = node[n].role;
  stop_process(n);
  assume_lease(n);
  node[n].term = (flawed(forget_promise) -> node[n].log_term : node[n].term);
  node[n].members_missing = flawed(commit_before_members_load);
  lose_log(n, kept, !is_synced && !flawed(count_incomplete));
  if
  :: flawed(resume_after_restart) && old_role >= ELECTED && node[n].log.length > 0 ->
    /* The old links have ended, so they must not carry the new process's entries. */
    for (j : 0 .. NODES - 1) {
      if
      :: node[j].link == node[n].term -> node[j].link = 0; truncate_log(node[j].stream, 0)
      :: else
      fi
    }
    become_primary(n)
  :: else
  fi
}

#ifdef SYNCED
/*
 * Node n restarts with exactly what it has synced, and is complete if it was then (rule 15). It may
 * lose entries that it has reported, inherited or committed, and a full sync may be undone. A crash
 * that keeps more is a `sync_log` whose acknowledgement is not used, followed by this step.
 */
inline recover(n) {
  trace("node %d restarts from its synced log, at offset %d\n", n, node[n].synced_log.length);
  reach(lost_inherited_entry, is_primary(n) && node[n].synced_complete &&
                              node[n].synced_log.length < node[n].inherited);
  stop_process(n);
  assume_lease(n);
  for (j : 0 .. NODES - 1) {
    if
    :: node[j].promises != 0 && node[j].donor == n ->
      reach(lost_reported_entry,
            node[n].synced_complete && node[n].synced_log.length < node[j].best_length);
      node[j].donor_crashed = true
    :: else
    fi
  }
  copy_log(node[n].log, node[n].synced_log);
  read_membership(n);
  if
  :: flawed(keep_unsynced_log_term)
  :: else -> node[n].log_term = node[n].synced_log_term
  fi;
  node[n].complete = node[n].synced_complete;
  save_log(n)
}

hidden byte crashing;

inline outage() {
  outages++;
  for (crashing : 0 .. NODES - 1) { recover(crashing) }
}
#endif

/* Node n restarts with an empty disk, as a new node that is not a member (rule 16). */
inline wipe(n) {
  trace("node %d restarts with an empty disk\n", n);
  old_role = node[n].role;
  stop_process(n);
  truncate_log(node[n].log, 0);
  node[n].term = 0;
  node[n].log_term = 0;
  node[n].complete = !flawed(keep_id) && !flawed(relearn_term);
  node[n].id = (node[n].complete -> NODES + wipes : node[n].id);
  node[n].to_ask = (flawed(relearn_term) -> K + 1 : 0);
  node[n].asked = 0;
  wipes++;
  if
  :: flawed(resume_after_wipe) && old_role >= ELECTED && !has(used_terms, TERMS) ->
    ids_of(only(NODES) - 1);
    push(node[n].log, FINAL | set);
    used_terms = used_terms | only(TERMS);
    node[n].term = TERMS;
    become_primary(n)
  :: else
  fi;
  save_log(n);
  read_membership(n)
}

/* Only with the flaw relearn_term: a wiped node asks node p for its term. */
#define can_ask(n, p) (p < NODES && !is_awake(n) && is_awake(p) && !has(node[n].asked, p))

inline ask(n, p) {
  trace("node %d learns term %d from node %d\n", n, node[p].term, p);
  node[n].term = (node[p].term > node[n].term -> node[p].term : node[n].term);
  node[n].to_ask--;
  node[n].asked = (is_awake(n) -> 0 : node[n].asked | only(p))
}

/* ---- Steps: membership changes ---- */

/* Converts a set of nodes to their current IDs, in `set`. */
inline ids_of(nodes) {
  set = 0;
  for (j : 0 .. NODES - 1) { set = set | (has(nodes, j) -> only(node[j].id) : 0) }
}

#define can_change(n) (node[n].role == SERVING && node[n].old_members == 0 && changes < CHANGES)

hidden byte is_allowed;

/* Starts a change to any other set of at least K + 1 nodes, even one without n (rule 17). */
inline begin_change(n, nodes) {
  ids_of(nodes);
  is_allowed = set != node[n].members;
  for (j : 0 .. NODES - 1) {
    if
    :: flawed(admit_at_commit_offset) && has(set & ~node[n].members, node[j].id) ->
      is_allowed = is_allowed && node[j].log_term == node[n].log_term &&
                   node[j].log.length >= node[n].commit
    :: else
    fi
  }
  if
  :: is_allowed ->
    trace("node %d begins a change from ID mask %d to %d\n", n, node[n].members, set);
    changes++;
    append(n, (flawed(admit_at_commit_offset) -> FINAL : JOINT) | set)
  :: else
  fi
}

/* Rule 18 */
#define can_finish_change(n) \
  (node[n].role == SERVING && node[n].old_members != 0 && \
   (node[n].commit >= node[n].joint_offset || flawed(finish_early)))

inline finish_change(n) {
  trace("node %d finishes the change to ID mask %d\n", n, node[n].members);
  set = node[n].members;
  append(n, FINAL | set)
}

/* ---- Processes ---- */

/* Sets `choice` to any value that passes test(me, value). Blocks if there is none. */
#define option(test, value) :: test(me, value) -> choice = value
#if NODES > 3
#define choose_node(test) if option(test, 0) option(test, 1) option(test, 2) option(test, 3) fi
#else
#define choose_node(test) if option(test, 0) option(test, 1) option(test, 2) fi
#endif
#define choose_term(test) if option(test, 2) option(test, 3) option(test, 4) option(test, 5) fi
#define choose_up_to_5(test) \
  if \
  option(test, 0) option(test, 1) option(test, 2) option(test, 3) option(test, 4) option(test, 5) \
  fi

/*
 * `choice` and `variant` are a step's arguments. They are 0 between steps. Spin does not allow a
 * d_step to end with a loop, hence the `skip`s.
 */
proctype run_node(byte me) {
  byte choice, variant;
  do
  :: d_step { can_write(me) -> client_write(me); skip }
  :: d_step { can_commit(me) -> commit_next(me); skip }
  :: d_step { can_receive(me) -> receive(me); skip }
  :: d_step { can_adopt(me) -> adopt_log_term(me); skip }
  :: d_step { can_fetch_part(me) -> fetch_part(me); skip }
  :: d_step { can_fetch(me) -> win(me); skip }
  :: atomic {
      choose_term(can_run);
      d_step { nominate(me, choice); choice = 0 }
    }
  :: atomic {
      choose_term(can_promise);
      if :: variant = true :: variant = false fi; /* Is the reply delivered? */
      d_step { promise(me, choice, variant); choice = 0; variant = 0 }
    }
  :: atomic {
      choose_node(can_follow);
      if :: variant = PARTIAL :: variant = FULL :: crashes < CRASHES -> variant = FAILED fi;
      d_step { follow(me, choice, variant); choice = 0; variant = 0 }
    }
#ifdef INSTALLS
  :: atomic {
      choose_node(can_install);
      d_step { install(me, choice); choice = 0 }
    }
#endif
#ifdef LEASES
  :: atomic {
      choose_up_to_5(can_grant);
      d_step { grant(me, choice); choice = 0 }
    }
  :: atomic {
      choose_up_to_5(can_expire);
      d_step { expire(choice); choice = 0 }
    }
#endif
#ifdef SYNCED
  :: d_step { sync_log(me); skip }
  :: d_step { crashes < CRASHES -> crashes++; recover(me); skip }
#endif
#if CRASHES > 0
  :: atomic {
      crashes < CRASHES;
      select(choice : 0 .. node[me].log.length);
#ifndef SYNCED
      if :: variant = false :: choice >= relied_on(me) -> variant = true fi;
#endif
      d_step { restart(me, choice, variant); choice = 0; variant = 0 }
    }
#endif
#if WIPES > 0
  :: d_step { wipes < WIPES -> wipe(me); skip }
  :: atomic {
      choose_node(can_ask);
      d_step { ask(me, choice); choice = 0 }
    }
#endif
#if CHANGES > 0
  :: atomic {
      can_change(me);
      /* The sets of two or three of the first three nodes. */
      if :: choice = 3 :: choice = 5 :: choice = 6 :: choice = 7 fi;
      d_step { begin_change(me, choice); choice = 0 }
    }
  :: d_step { can_finish_change(me) -> finish_change(me); skip }
#endif
  od
}

hidden byte candidates, primaries, without_state;

/* Starts from a working shard, and then checks every reachable state. */
init {
  d_step {
    for (j : 0 .. NODES - 1) {
      node[j].id = j;
      node[j].term = 1;
      node[j].log_term = 1;
      node[j].complete = true;
      push(node[j].log, FINAL | (only(MEMBERS) - 1));
      save_log(j);
      read_membership(j)
    }
    used_terms = only(1);
    become_primary(0);
    node[0].commit = 1;
    node[0].role = SERVING
  }
  atomic {
    run run_node(0);
    run run_node(1);
#if NODES > 3
    run run_node(3);
#endif
    run run_node(2)
  }
  do
#if OUTAGES > 0
  :: d_step { outages < OUTAGES -> outage(); skip }
#endif
  :: d_step {
      check_properties();
      candidates = 0;
      primaries = 0;
      without_state = 0;
      for (j : 0 .. NODES - 1) {
        candidates = candidates + (node[j].role == CANDIDATE);
        primaries = primaries + (node[j].role == SERVING);
        without_state = without_state + (!node[j].complete || node[j].log.length == 0)
      }
      reach(two_candidates, candidates > 1);
      reach(two_primaries, primaries > 1);
      reach(two_without_state, without_state > K);
      skip
    }
  od
}
