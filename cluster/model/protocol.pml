/*
 * The handover of one slot between synchronous shards. README.md states the rules that the comments
 * cite. Each step is atomic, and ends by sending every message that the node's state allows.
 */

#include "flaws.pml"
#include "state.pml"
#include "properties.pml"

#define this node[me]
#define my_shard shard[shard_of(me)]
#define other_shard(distance) shard[(shard_of(me) + (distance)) % SHARDS]
#define highest_claim max(shard[0].claim, max(shard[1].claim, shard[SHARDS - 1].claim))

/* Messages */

/* Rule 2 */
#define is_confirmed \
  (this.stage != CLAIMING && (!this.has_uncommitted || flawed(confirm_before_commit)))

inline send_messages() {
  highest_epoch = max(highest_epoch, this.epoch);
  if
  :: this.claims ->
    my_shard.claim = max(my_shard.claim, this.epoch);
    my_shard.confirmed_claim = max(my_shard.confirmed_claim, (is_confirmed -> this.epoch : 0))
  :: else
  fi;

  /* Rule 3 */
  if
  :: this.stage == RECEIVED && !this.has_uncommitted -> migration[this.name].ready = true
  :: else
  fi;

  /* Rule 4 */
  if
  :: this.log.status == OFFERED && (!this.has_uncommitted || flawed(grant_before_commit)) ->
    migration[this.log.offer].grant = this.log.epoch
  :: else
  fi;

  /* Rules 5 and 6. The source would ignore any other refusal. */
  for (i : 1 .. MIGRATIONS) {
    if
    :: has(this.log.refused, i) && !this.claims && !this.has_uncommitted ->
      migration[i].refusal = true
    :: else
    fi
  }
}

/* The log */

inline log_owned() {
  this.claims = true;
  this.log.status = OWNED;
  this.log.epoch = this.epoch;
  this.log.offer = 0;
  this.has_uncommitted = true
}

inline end_migration() {
  this.stage = IDLE;
  this.name = 0
}

#define can_write (writes < WRITES && is_leader(me) && accepts_writes(me))
inline write() {
  this.log.keys = this.log.keys | key_of_write(writes);
  this.held = this.held | key_of_write(writes);
  this.has_uncommitted = true;
  writes++;
  trace(me, "runs a write\n")
}

/*
 * Commits the whole log. Committing a prefix later has the same effect as committing it while it
 * was the whole log.
 */
#define can_commit (is_leader(me) && this.has_uncommitted)
inline commit() {
  reach(handed_over, me != 0 && this.held != 0 && shard[0].committed.keys == 0);
  reach(handed_over_failovers,
    me != 0 && this.held != 0 && shard[0].committed.keys == 0 && failed_over == 3);
  reach(grant_by_successor, this.log.status == OFFERED && my_shard.committed.status == OWNED &&
    my_shard.deposed_log_can_win && node[me + 1].log.status == OFFERED);
  copy_log(my_shard.committed, this.log);
  my_shard.deposed_log_can_win = false;
  this.has_uncommitted = false;
  acknowledged = acknowledged | this.held;
  this.held = 0;
  ever_accepted = ever_accepted | this.log.accepted;
  trace(me, "commits its log\n")
}

/* Changes of leader (rule 1) */

/*
 * A vote or TAKEOVER gives a node the highest epoch, and a restarted node has an old one. Its view
 * may be arbitrarily stale, so it claims the slot. The shard may never elect it.
 */
#define can_promote (failovers < FAILOVERS && is_leader(me))
inline promote(has_highest_epoch) {
  failovers++;
  highest_epoch = highest_epoch + has_highest_epoch;
  my_shard.promoted = (has_highest_epoch -> highest_epoch : OLD_EPOCH);
  my_shard.claim = max(my_shard.claim, my_shard.promoted);
  describe(me, unelected, my_shard.promoted, "is promoted or restarts, and claims the slot\n")
}

/*
 * The logs that a successor can have. A log that ends between the first two results from an earlier
 * election, after which the deposed leader appends the rest.
 */
#define COMMITTED_LOG 0
#define LEADERS_LOG 1
#define DEPOSED_LOG 2
hidden Log inherited;

#define can_elect (is_leader(me) && my_shard.promoted != 0)
inline elect(which_log, is_outranked) {
  if
  :: which_log == COMMITTED_LOG -> copy_log(inherited, my_shard.committed)
  :: which_log == LEADERS_LOG -> copy_log(inherited, this.log)
  :: which_log == DEPOSED_LOG -> copy_log(inherited, node[me + 1].log)
  fi;
  reach(offer_dropped, this.log.status == OFFERED && inherited.status == OWNED);
  reach(decision_dropped, this.log.accepted > inherited.accepted);
  reach(decision_inherited, inherited.accepted > my_shard.committed.accepted);
  reach(older_log_wins, inherited.accepted > this.log.accepted);

  copy_node(node[me + 1], this);
  copy_log(this.log, inherited);
  end_migration();
  this.held = 0;
  this.has_uncommitted = true;
  this.epoch = max(my_shard.promoted, (flawed(adopt_lower_epoch) -> 0 : this.log.epoch));
  my_shard.promoted = 0;
  my_shard.deposed_log_can_win = true;
  failed_over = failed_over | only(shard_of(me));

  /* Adoption (rules 4, 5 and 7) */
  this.claims = flawed(source_keeps_claim) && this.log.status == OFFERED;
  if
  :: this.log.status == OWNED && is_outranked && highest_claim > this.log.epoch ->
    reach(lost_on_adoption, true);
    losses++;
    this.log.status = LOST;
    trace(me, "is elected, and logs the slot as lost\n")
  :: this.log.status == OWNED && !(is_outranked && highest_claim > this.log.epoch) ->
    log_owned();
    trace(me, "is elected, and adopts the slot\n")
  :: flawed(target_keeps_claim) && this.log.status == ABSENT && node[me + 1].claims ->
    log_owned();
    trace(me, "is elected, and keeps its inherited claim\n")
  :: else -> trace(me, "is elected, and its log lacks `owned`\n")
  fi
}

/* The leader that logged an offer still claims the slot, but only under the epoch in the offer. */
#define can_bump (bumps < BUMPS && this.claims && this.stage != CLAIMING)
inline bump() {
  bumps++;
  this.epoch = highest_epoch + 1;
  this.has_uncommitted = true;
  if
  :: this.log.status == OWNED -> log_owned()
  :: else -> this.claims = flawed(bump_during_offer)
  fi;
  trace(me, "takes a new epoch\n")
}

/* The source (rules 3, 4 and 6) */

#define can_start (migrations < MIGRATIONS && this.log.status == OWNED && this.stage == IDLE)
inline start(distance) {
  migrations++;
  migration[migrations].target = (shard_of(me) + distance) % SHARDS;
  this.name = migrations;
  this.stage = COPYING;
  trace(me, "starts a migration\n")
}

inline pause() {
  migration[this.name].keys = this.log.keys;
  this.stage = PAUSED;
  trace(me, "pauses writes, and sends the last keys\n")
}

#define can_cancel (this.stage == COPYING || this.stage == PAUSED)
inline cancel() {
  end_migration();
  trace(me, "cancels the migration\n")
}

#define can_offer (this.stage == PAUSED && migration[this.name].ready)
inline log_offer() {
  this.log.status = OFFERED;
  this.log.offer = this.name;
  this.has_uncommitted = true;
  end_migration();
  trace(me, "receives READY, and logs the offer\n")
}

#define can_take_back \
  (this.log.status == OFFERED && (migration[this.log.offer].refusal || \
    flawed(take_back_on_timer) || (flawed(take_back_on_any_name) && migration[1].refusal)))
inline take_back() {
  reach(taken_back, is_leader(me));
  reach(taken_back_failovers, is_leader(me) && failed_over == 3);
  this.epoch++;
  log_owned();
  trace(me, "takes the slot back\n")
}

/* Rules 6 and 7. A claim from before this shard owned the slot has a lower epoch. */
#define supersedes(other) \
  ((flawed(delete_on_unconfirmed) -> other.claim : other.confirmed_claim) > \
    (flawed(delete_on_old_claim) -> 0 : this.log.epoch))
#define can_delete \
  ((this.log.status == OFFERED || this.log.status == LOST) && \
    (supersedes(other_shard(1)) || supersedes(other_shard(SHARDS - 1))))
inline delete_keys() {
  this.claims = false;
  this.log.status = ABSENT;
  this.log.epoch = 0;
  this.log.offer = 0;
  this.log.keys = 0;
  this.log.accepted = (flawed(forget_accepted) -> 0 : this.log.accepted);
  this.has_uncommitted = true;
  trace(me, "receives another shard's claim, and deletes its keys\n")
}

/* The target (rules 3 and 5) */

#define is_target_of(m) (exists(me) && (m) <= migrations && migration[m].target == shard_of(me))

/* The keys arrive on one connection, so only one leader receives them. */
#define can_import(m) \
  (is_target_of(m) && !migration[m].is_connected && this.stage == IDLE && \
    (this.log.status == ABSENT || (flawed(import_during_offer) && this.log.status == OFFERED)))
inline import(m) {
  migration[m].is_connected = true;
  this.name = m;
  this.stage = RECEIVING;
  this.log.keys = FIRST_KEY;
  this.has_uncommitted = true;
  trace(me, "begins the import\n")
}

#define can_receive_rest (this.stage == RECEIVING && migration[this.name].keys != 0)
inline receive_rest() {
  this.stage = RECEIVED;
  this.log.keys = migration[this.name].keys;
  this.has_uncommitted = true;
  trace(me, "receives the last keys\n")
}

/* The new epoch is the lowest possible one, because the node may not know of any others. */
#define can_claim (this.stage == RECEIVED && migration[this.name].grant != 0)
inline claim_slot() {
  this.stage = CLAIMING;
  this.claims = true;
  this.epoch = max(this.epoch, migration[this.name].grant) + 1;
  trace(me, "receives the grant, and claims the slot\n")
}

/* A majority may answer at any time, even to a deposed leader. */
inline accept() {
  reach(deposed_accepts, migration[this.name].refusal);
  reach(retried, is_leader(me) && this.name == 2 && migration[1].refusal);
  reach(moved_back, me == 0);
  reach(passed_on, me != 0 && this.name == 2 && shard[0].committed.offer == 1 &&
    has(ever_accepted, 1));
  this.log.accepted = this.log.accepted | only(this.name);
  log_owned();
  end_migration();
  trace(me, "logs `owned` and the acceptance\n")
}

/* Covers a timeout, a withdrawn claim, and a successor that drops the keys of an import. */
#define can_give_up (this.log.status == ABSENT && this.log.keys != 0)
inline give_up() {
  reach(claim_withdrawn, this.stage == CLAIMING);
  end_migration();
  this.claims = false;
  this.log.keys = 0;
  this.has_uncommitted = true;
  trace(me, "gives up the import, and drops its keys\n")
}

/* The leader that imports migration m gives up first. */
#define can_refuse(m) \
  (is_target_of(m) && migration[m].grant != 0 && !has(this.log.accepted | this.log.refused, m) && \
    (this.name != (m) || (flawed(refuse_while_claiming) && this.stage == CLAIMING)))
inline refuse(m) {
  reach(deposed_refuses, has(ever_accepted, m));
  this.log.refused = this.log.refused | only(m);
  this.has_uncommitted = true;
  migration[m].refusal = migration[m].refusal || flawed(refuse_before_commit);
  trace(me, "receives the grant, and logs a refusal\n")
}

#define can_claim_copy (flawed(claim_copy_on_timer) && can_give_up && this.stage == IDLE)
inline claim_copy() {
  log_owned();
  trace(me, "claims the slot because it has keys there\n")
}

/* Lost slots (rule 7) */

#define can_lose \
  (losses < LOSSES && highest_claim > this.epoch && \
    (this.log.status == OWNED || (flawed(offer_becomes_lost) && this.log.status == OFFERED)))
inline lose() {
  losses++;
  end_migration();
  this.claims = false;
  this.log.status = LOST;
  this.log.offer = 0;
  this.has_uncommitted = true;
  trace(me, "receives a higher claim, and logs the slot as lost\n")
}

/* The heartbeat without the slot may be arbitrarily old, so this step needs no message. */
inline reclaim() {
  reach(reclaimed, me == leader_of(1) && shard[0].committed.keys == 0);
  this.epoch = max(this.epoch, highest_claim) + 1;
  log_owned();
  trace(me, "claims the lost slot again\n")
}

#define step(guard, action) d_step { guard -> action; send_messages(); skip }
#define finish_step(action) d_step { action; send_messages(); choice = 0; variant = 0 }

#define choose_migration(can) \
  if \
  :: can(1) -> choice = 1 \
  :: can(2) -> choice = 2 \
  :: can(3) -> choice = 3 \
  fi

proctype run_node(byte me) {
end:
  do
  :: step(can_write, write())
  :: step(can_commit, commit())
  :: step(can_bump, bump())

  :: atomic {
      can_promote;
      if :: choice = false :: choice = true fi;
      finish_step(promote(choice))
    }
  :: atomic {
      can_elect;
      if
      :: choice = COMMITTED_LOG
      :: this.has_uncommitted -> choice = LEADERS_LOG
      :: my_shard.deposed_log_can_win -> choice = DEPOSED_LOG
      fi;
      if :: variant = false :: losses < LOSSES -> variant = true fi;
      finish_step(elect(choice, variant))
    }

  :: atomic {
      can_start;
      if :: choice = 1 :: SHARDS > 2 -> choice = 2 fi;
      finish_step(start(choice))
    }
  :: step(this.stage == COPYING, pause())
  :: step(can_cancel, cancel())
  :: step(can_offer, log_offer())
  :: step(can_take_back, take_back())
  :: step(can_delete, delete_keys())

  :: atomic { choose_migration(can_import); finish_step(import(choice)) }
  :: step(can_receive_rest, receive_rest())
  :: step(can_claim, claim_slot())
  :: step(this.stage == CLAIMING, accept())
  :: step(can_give_up, give_up())
  :: atomic { choose_migration(can_refuse); finish_step(refuse(choice)) }
  :: step(can_claim_copy, claim_copy())

  :: step(can_lose, lose())
  :: step(this.log.status == LOST, reclaim())
  od
}

/* Starts from a working cluster, and then checks every reachable state. */
init {
  d_step {
    node[0].epoch = FIRST_EPOCH;
    node[0].claims = true;
    node[0].log.status = OWNED;
    node[0].log.epoch = FIRST_EPOCH;
    node[0].log.keys = INITIAL_KEYS;
    copy_log(shard[0].committed, node[0].log);
    shard[0].claim = FIRST_EPOCH;
    shard[0].confirmed_claim = FIRST_EPOCH
  }
  atomic {
    for (choice : 0 .. 2 * SHARDS - 1) { run run_node(choice) }
    choice = 0
  }
  do
  :: d_step { check_properties(); skip }
  od
}
