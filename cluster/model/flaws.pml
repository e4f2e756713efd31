/*
 * Deliberate flaws. -DFLAW=name removes or weakens one rule of protocol.pml, which shows that the
 * rule is needed and that the properties can fail. README.md describes each counterexample.
 */

mtype:flaw = {
  no_flaw,

  /* Claims */
  adopt_lower_epoch,      /* A successor keeps a config epoch below the logged one. */
  confirm_before_commit,  /* A heartbeat is confirmed before its claim is committed. */
  delete_on_unconfirmed,  /* An unconfirmed claim makes a leader delete its keys. */
  delete_on_old_claim,    /* A confirmed claim does so whatever its epoch. */

  /* The source */
  write_while_paused,     /* The source does not pause writes. */
  grant_before_commit,    /* The grant leaves before the offer is committed. */
  source_keeps_claim,     /* A successor with an offer keeps its inherited claim. */
  bump_during_offer,      /* A source claims an offered slot under a new epoch. */
  take_back_on_timer,     /* The source stops waiting for the target. */
  take_back_on_any_name,  /* The refusal of another migration counts. */
  offer_becomes_lost,     /* Rule 7 also applies to an offered slot. */

  /* The target */
  claim_copy_on_timer,    /* A successor claims the slot because it has keys there. */
  target_keeps_claim,     /* A successor without `owned` keeps its inherited claim. */
  refuse_before_commit,   /* The refusal leaves before it is committed. */
  refuse_while_claiming,  /* A repeated grant is refused while the claim waits for a majority. */
  forget_accepted,        /* The accepted names are dropped together with the slot. */
  import_during_offer     /* A shard imports a slot while its own offer is open. */
};

#ifndef FLAW
#define FLAW no_flaw
#endif
#define flawed(name) (FLAW == name)
