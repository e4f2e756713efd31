/*
 * Deliberate flaws. -DFLAW=name removes or weakens one rule of protocol.pml, which shows that the
 * rule is needed and that the properties can fail. README.md describes each counterexample.
 */

mtype:flaw = {
  no_flaw,

  /* Commits and replies */
  commit_alone,               /* The primary commits without a replica. */
  count_non_members,          /* The primary counts itself and replicas that are not members. */
  keep_old_acks,              /* Acknowledgements survive the primary's term. */
  read_uncommitted,           /* Replies to reads are not held. */
  serve_early,                /* A primary serves before its inherited log is committed. */
  keep_held_replies,          /* Held replies survive the primary's term. */

  /* Elections */
  small_promise_quorum,       /* One promise fewer is enough. */
  lower_stored_term,          /* A node promises a term below its stored term, and stores it. */
  answer_older_term,          /* A node promises such a term, but keeps its stored term. */
  ack_after_promise,          /* A replica keeps its link after a promise. */
  serve_after_promise,        /* A primary keeps its role after a promise. */
  longest_log_wins,           /* Logs are compared by offset alone. */
  keep_own_log,               /* The candidate does not fetch the best log. */
  unchecked_fetch,            /* The candidate accepts a log that changed since the promise. */

  /* Following a primary */
  follow_older_term,          /* A node follows a primary below its stored term. */
  follow_anyone,              /* A node copies the log of a node that won no election. */
  resync_by_offset,           /* A partial resync does not compare histories. */
  stale_snapshot,             /* A full sync uses a snapshot from before the handshake. */
  install_older_log,          /* A snapshot with a lower position leaves a node complete. */
  early_log_term,             /* A replica adopts the log term in the handshake. */
  ack_without_log_term,       /* A replica acknowledges without adopting the log term. */

  /* Restarts and lost state */
  forget_promise,             /* A promised term is not stored. */
  count_incomplete,           /* The promise of a node that lost its log's tail counts. */
  unmarked_discard,           /* A full sync discards the log without marking the node. */
  complete_at_commit_offset,  /* A returning node only has to reach the commit offset. */
  ack_unsynced,               /* A replica acknowledges unsynced data, and stays complete. */
  count_unsynced_primary,     /* The primary counts its unsynced log, and stays complete. */
  keep_unsynced_log_term,     /* A crash loses unsynced data, but not its log term. */
  fetch_after_crash,          /* A node serves a fetch although it has crashed since its promise. */
  resume_after_restart,       /* A restarted primary continues its term. */
  resume_after_wipe,          /* A wiped primary continues as the primary of an empty log. */
  commit_before_members_load, /* A restarted node commits against an empty member list. */
  keep_id,                    /* A wiped node keeps its ID, and is merely incomplete. */
  relearn_term,               /* Like keep_id, but the node first asks K + 1 others for the term. */

  /* Membership changes */
  admit_at_commit_offset,     /* A node at the commit offset joins without a joint entry. */
  finish_early,               /* The final entry does not wait for the joint entry's commit. */
  commit_old_only,            /* A joint membership commits with the old quorum alone. */
  commit_new_only,            /* A joint membership commits with the new quorum alone. */
  elect_old_only,             /* A joint membership elects with the old quorum alone. */
  elect_new_only,             /* A joint membership elects with the new quorum alone. */
  elect_by_own_members,       /* The candidate counts promises by its own log's membership. */

  /* Read leases */
  read_without_lease,         /* A primary answers reads without a lease. */
  lease_to_non_member,        /* A primary outside its membership relies on leases. */
  grant_after_promise,        /* A member grants a lease below its stored term. */
  win_during_lease,           /* The candidate does not wait for reported leases. */
  ignore_own_lease,           /* The candidate does not wait for the lease that it granted. */
  forget_lease,               /* A restarted member reports no lease. */
  overwrite_holder            /* A member reports only the holder of its latest lease. */
};

#ifndef FLAW
#define FLAW no_flaw
#endif
#define flawed(name) (FLAW == name)
