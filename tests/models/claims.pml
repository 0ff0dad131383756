/* What a turn leaves behind: the claims of a replaced guest. U17, with U1 and section 6.
 *
 * The cluster is idle, so only a new term brings a checkpoint. A guard may replace its guest at any
 * time, which includes every schedule of turns.pml. Stores take any time. The attacker holds one
 * guest at a time, erases its store, and repeats what its earlier guests have claimed. It moves on
 * as soon as the replaced server is clean, or else when the correct guests have nothing left to do.
 *
 * Cuts are numbers. Term t has its checkpoint at 2t + 1. The cut 2t + 2 covers all later records
 * of that term. The stable cut starts at 0, and every store has that snapshot.
 *
 * Parameters: TERMS, in which intruders act (up to 4); ATTACKER, 1 or 0.
 */
#include "common.pml"

mtype = {
    WithoutU17,       /* A new guest ignores the claims of earlier ones. */
    U17Once,          /* It leaves only one term. */
    U17Impatient,     /* It leaves although it only waits for the stores. */
    U17ExemptsByCut,  /* A claim is exempt if its cut is right, whatever its digest. */
    U17NoExemption,   /* No claim is exempt. */
    CleanIfExempt,    /* A server is clean although its store lacks an exempt claim's snapshot. */
    CleanIfErased,    /* A server is clean although its store lacks the stable snapshot. */
    WithoutU1         /* Nobody follows a server that has left the term. */
};
mtype = { stable_is_true, stable_is_stored, becomes_clean, terms_end, costs_no_vote };

#define NOBODY N
byte intruder = NOBODY;
byte replaced = NOBODY;  /* The server of the last break-in, until the attacker moves on. */

byte term;
byte left;               /* The servers that have left the term. */
byte has_left_once;      /* The same, for U17Once: since their guest began. */
bool term_has_failed;
byte newest = 1;         /* The cut of the last checkpoint that was due. */
byte stable;
byte bystander = NOBODY; /* The server on whose claim the stable checkpoint does not rest. */

/* Sets of cuts. Claims are dropped when the stable cut reaches them. */
short due = ONLY(1);
short stored[N] = ONLY(0);
short true_claims[N];
short false_claims[N];
short inherited[N];      /* For U17NoExemption: the true claims of earlier guests. */

hidden byte i;

#define AFTER(cut) (~(ONLY((cut) + 1) - 1))
#define HAS_LEFT(i) HAS(left, i)
#define CLAIMS_TRULY(i) HAS(true_claims[i], cut)
#define CLAIMS_FALSELY(i) HAS(false_claims[i], cut)
#define STORES_STABLE(i) HAS(stored[i], stable)

/* Section 6: a claim counts if it lies after the stable cut, and after its writer's last claim. */
#define COUNTS(i, cut) ((cut) > stable && (true_claims[i] | false_claims[i]) < ONLY(cut))

/* U17, step 1. An active guest has executed all batches (P6), so every true claim is exempt. */
#define OPEN(i) (false_claims[i] & (broken(U17ExemptsByCut) -> ~due : ~0) | inherited[i])

/* The least that a clean server needs. A claim also says that its snapshot is stored. */
#define IS_CLEAN(i) (OPEN(i) == 0 \
    && (WITHIN(true_claims[i], stored[i]) || broken(CleanIfExempt)) \
    && (STORES_STABLE(i) || i == bystander || broken(CleanIfErased)))
/* U17, step 4, asks for more: the stable cut covers the exempt claims too, and the guest votes. */
#define IS_SHOWN_CLEAN(i) (IS_CLEAN(i) && true_claims[i] == 0 && !HAS_LEFT(i))

/* Section 6: f + 1 equal claims make a checkpoint stable, and void all claims up to its cut. */
inline claim(claims) {
    claims = claims | ONLY(cut);
    promise(stable_is_true, COUNT(CLAIMS_FALSELY) <= F);
    if
    :: COUNT(CLAIMS_TRULY) > F ->
        stable = cut;
        due = due & AFTER(stable);
        EACH_SERVER(i) {
            when(!CLAIMS_TRULY(i), bystander = i);
            true_claims[i] = true_claims[i] & AFTER(stable);
            false_claims[i] = false_claims[i] & AFTER(stable);
            inherited[i] = inherited[i] & AFTER(stable);
            stored[i] = stored[i] & AFTER(stable - 1)
        }
        promise(stable_is_stored, COUNT(STORES_STABLE) > 0)
    :: else
    fi;
    cut = 0
}

inline leave(server) {
    printf("%d leaves term %d\n", server, term);
    left = left | ONLY(server);
    promise(costs_no_vote, ATTACKER)
}

inline replace(server) {
    printf("guest %d is replaced\n", server);
    when(broken(U17NoExemption), inherited[server] = true_claims[server]);
    has_left_once = has_left_once & ~ONLY(server)
}

#define me _pid
active [N] proctype correct_guest() {
    byte cut;
    do
    /* Section 6: it stores the newest snapshot, and claims it afterwards. */
    :: d_step {
        me != intruder && !HAS(stored[me], newest) ->
        printf("%d stores cut %d\n", me, newest);
        stored[me] = stored[me] | ONLY(newest)
    }
    :: d_step {
        me != intruder && HAS(stored[me], newest) && COUNTS(me, newest) ->
        printf("%d claims cut %d\n", me, newest);
        cut = newest;
        claim(true_claims[me])
    }
    /* State transfer. */
    :: d_step {
        me != intruder && !STORES_STABLE(me) ->
        printf("%d fetches cut %d\n", me, stable);
        stored[me] = stored[me] | ONLY(stable)
    }
    /* U17, steps 2 and 3: it leaves, unless the newest checkpoint is above all open claims. */
    :: d_step {
        me != intruder && OPEN(me) != 0 && !HAS_LEFT(me) && !broken(WithoutU17) &&
            !HAS(has_left_once, me) && (OPEN(me) >= ONLY(newest) || broken(U17Impatient)) ->
        when(broken(U17Once), has_left_once = has_left_once | ONLY(me));
        leave(me)
    }
    /* U1. */
    :: d_step { me != intruder && left != 0 && !HAS_LEFT(me) && !broken(WithoutU1) -> leave(me) }
    od
}

/* P4: f + 1 CHANGEs begin a term. Its cut covers all earlier claims, except that an intruder may
 * claim again in it. One term may get no checkpoint, because its opening gets no votes in time. */
active proctype terms() {
    do
    :: atomic {
        COUNT(HAS_LEFT) > F ->
        term++;
        printf("term %d begins\n", term);
        promise(terms_end, term <= TERMS + term_has_failed);
        left = 0;
        if
        :: newest = 2 * term + 1; due = due | ONLY(newest)
        :: !term_has_failed -> term_has_failed = true
        fi
    }
    od
}

active proctype attacker_and_guards() {
    byte server, cut;
    do
    :: atomic {
        ATTACKER && intruder == NOBODY && replaced == NOBODY ->
        select (intruder : 0 .. N - 1);
        printf("break-in at %d\n", intruder);
        stored[intruder] = 0;
        promise(stable_is_stored, COUNT(STORES_STABLE) > 0)
    }
    /* Section 6: a claim's cut is within its record's `seen`. */
    :: atomic {
        intruder != NOBODY && term < TERMS ->
        select (cut : 1 .. 2 * term + 2);
        if
        :: COUNTS(intruder, cut) ->
            printf("%d claims a false snapshot at cut %d\n", intruder, cut);
            d_step { claim(false_claims[intruder]) }
        :: COUNTS(intruder, cut) && HAS(due, cut) ->
            printf("%d claims cut %d, and stores nothing\n", intruder, cut);
            d_step { claim(true_claims[intruder]) }
        :: else -> cut = 0
        fi
    }
    :: d_step { intruder != NOBODY && term < TERMS -> leave(intruder) }
    :: d_step { intruder != NOBODY -> replace(intruder); replaced = intruder; intruder = NOBODY }
    :: d_step { replaced != NOBODY && IS_CLEAN(replaced) -> replaced = NOBODY }
    :: replaced != NOBODY && !IS_SHOWN_CLEAN(replaced) ->
        /* `timeout` holds when no other process can take a step. */
        atomic {
            timeout ->
            promise(becomes_clean, IS_SHOWN_CLEAN(replaced));
            replaced = NOBODY
        }
    /* An ordinary turn. */
    :: atomic {
        select (server : 0 .. N - 1);
        when(server != intruder, replace(server));
        server = 0
    }
    od
}
