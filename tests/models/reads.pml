/* Replies and queries across power failures: R6, R9, R10, P8, Q2, Q3 and Q10 to Q13.
 *
 * The guests write the records of one fixed history, in any causal order. Any machine loses power,
 * any number of times, and keeps any causally closed part of its unsynced copies. Any one guest
 * lies to clients, and its server may also lose its disk. A read returns the last batch's number.
 *
 * Parameters:
 *   HISTORY   One of the three below.
 *   VOUCHED   If 1, each read follows either Q3 or Q13. Otherwise all follow Q3.
 *   PROCESS   If 1, the durability is `process`: no machine fails, and guests count their own votes
 *             at once (P8). Otherwise it is `disk`, and all hosts sync first.
 *   LIAR      If given, only this server lies. Some variants then fail much sooner.
 */
#include "common.pml"

#ifndef VOUCHED
#define VOUCHED 0
#endif
#ifndef PROCESS
#define PROCESS 0
#endif

mtype = {
    R6AsksOne,       /* A recovery needs the answer of only one other host. */
    R9ReplyAtOnce,   /* A reply does not wait for the disk. */
    R10SendsAtOnce,  /* A host sends an own record before it has synced it. */
    Q2AnswerAtOnce,  /* The answer to a query does not wait for the disk. */
    Q2NotActive,     /* A guest answers while it catches up. */
    Q3FewAnswers,    /* f + 1 answers suffice. */
    Q3HighestNumber, /* Other digests need only be below the highest number of the f + 1. */
    Q10OldVoucher,   /* The liar can use a voucher from before the read. */
    Q11Unread,       /* A guest states its host's lengths, though it has read less. */
    Q11OpenBatch,    /* A guest answers before it has executed the last live batch. */
    Q11EnteredTerm,  /* It looks at the term that it has entered, which may not be open. */
    Q11AnswerAtOnce, /* A vouched answer does not wait for the disk. */
    Q12Recovering,   /* A host vouches while it recovers. */
    Q13FewAnswers,   /* f answers suffice, even if only correct guests give them. */
    Q13AnyLengths    /* The lengths may differ. */
};
/* The last one is checked only on demand, and must fail: Q13 serves while a server is down. */
mtype = { one_history, believed_is_durable, read_is_fresh, reads_need_all };

/* Each history lists its records as (number, writer, the records that it has seen). COMMITS is the
 * last batch that a set of them commits (C1). LAST_LIVE is the last live batch of its highest open
 * term. It is BETWEEN_TERMS if f + 1 have left a term, and the next one is not open. */
#define TWO_BATCHES 1
#define INHERITED 2
#define ABANDONED 3
#if HISTORY == TWO_BATCHES
#define RECORDS 4
#define COMMITS(set) (HAS(set, 3) -> 2 : HAS(set, 2))
#define LAST_LIVE(set) (HAS(set, 1) -> 2 : HAS(set, 0))
#define BETWEEN_TERMS(set) false
#define ACCEPT_RECORDS (ONLY(2) | ONLY(3))
inline history() {
    record(0, 0, 0);                 /* PROPOSE(term 0, batch 1) */
    record(1, 0, ONLY(0));           /* PROPOSE(term 0, batch 2) */
    record(2, 1, ONLY(0));           /* ACCEPT(term 0, upto 1) */
    record(3, 2, ONLY(1))            /* ACCEPT(term 0, upto 2) */
}
#elif HISTORY == INHERITED
#define RECORDS 6
#define COMMITS(set) (HAS(set, 5) -> 2 : HAS(set, 1))
#define LAST_LIVE(set) (HAS(set, 4) -> 2 : HAS(set, 0))
#define BETWEEN_TERMS(set) (HAS(set, 2) && HAS(set, 3) && !HAS(set, 4))
#define ACCEPT_RECORDS (ONLY(1) | ONLY(5))
inline history() {
    record(0, 0, 0);                 /* PROPOSE(term 0, batch 1) */
    record(1, 2, ONLY(0));           /* ACCEPT(term 0, upto 1) */
    record(2, 0, ONLY(0));           /* CHANGE(0) */
    record(3, 1, 0);                 /* CHANGE(0) */
    record(4, 1, ONLY(2) | ONLY(3)); /* PROPOSE(term 1, batch 2) */
    record(5, 0, ONLY(4))            /* ACCEPT(term 1, upto 2) */
}
#elif HISTORY == ABANDONED
#define RECORDS 5
#define COMMITS(set) HAS(set, 4)
#define LAST_LIVE(set) (HAS(set, 3) || HAS(set, 0))
#define BETWEEN_TERMS(set) (HAS(set, 1) && HAS(set, 2) && !HAS(set, 3))
#define ACCEPT_RECORDS ONLY(4)
inline history() {
    record(0, 0, 0);                 /* PROPOSE(term 0, batch 1) */
    record(1, 1, 0);                 /* CHANGE(0) */
    record(2, 2, 0);                 /* CHANGE(0) */
    record(3, 1, ONLY(1) | ONLY(2)); /* PROPOSE(term 1, batch 1) */
    record(4, 2, ONLY(3))            /* ACCEPT(term 1, upto 1) */
}
#endif
hidden byte writer[RECORDS], seen[RECORDS];
inline record(number, by, after) { writer[number] = by; seen[number] = after }

byte liar;
bool liar_recovers;
byte exposed[N], synced[N];  /* Sets of records. */
byte counted[N];             /* Own votes that are only in the write file (P8). */
byte executed[N];            /* A batch that a correct guest has executed at least. */
byte believed;               /* The last batch that any client has believed. */

/* One read at a time. Reads do not affect each other, except through `believed`. */
#define NONE 255
byte believed_before = NONE;
byte answer[N] = NONE;
bool wants_vouchers;         /* Q10. */
/* The first vouched answer. The liar's batch is NONE, and equals any other. */
byte first_server = NONE, first_batch, first_lengths;

/* R9: the disk of one correct server proves all that clients believe. */
#define PROVES_BELIEVED(i) (i != liar && COMMITS(synced[i]) >= believed)
#define RECOVERS (me == liar && liar_recovers)
#define HOLDS(i) HAS(exposed[i], r)
#define HAS_ALL_OF(i) WITHIN(exposed[i], exposed[me])
/* R10, step 3: a host passes on a copy only when it is synced. */
#define SENDS(i) HAS((writer[r] == i -> exposed[i] : synced[i]), r)
/* R4. */
#define MAY_FOLLOW(set) (!HAS(set, r) && WITHIN(seen[r], set))

inline believe(batch) {
    believed = MAX(believed, batch);
    promise(believed_is_durable, PROCESS || COUNT(PROVES_BELIEVED) > 0)
}

inline write_or_copy() {
    if
    /* R10, step 1. A record that is written again could differ from the first one (R3). */
    :: MAY_FOLLOW(exposed[me]) && writer[r] == me && !RECOVERS ->
        printf("%d writes record %d\n", me, r);
        promise(one_history, COUNT(HOLDS) == 0);
        exposed[me] = exposed[me] | ONLY(r);
        counted[me] = counted[me] & ~ONLY(r);
        when(!broken(R10SendsAtOnce), synced[me] = exposed[me])
    /* R5, and R10, step 2: a copy is exposed at once. */
    :: MAY_FOLLOW(exposed[me]) && COUNT(SENDS) > 0 ->
        printf("%d copies record %d\n", me, r);
        exposed[me] = exposed[me] | ONLY(r);
        when(PROCESS, synced[me] = exposed[me])
    :: PROCESS && MAY_FOLLOW(exposed[me]) && writer[r] == me && HAS(ACCEPT_RECORDS, r) ->
        printf("%d counts record %d early\n", me, r);
        counted[me] = counted[me] | ONLY(r)
    :: else
    fi
}

/* R10, step 5. The new guest answers only when it has read what is left (P6, and Q2, step 1). */
inline lose_power() {
    printf("%d loses power\n", me);
    for (r : 0 .. RECORDS - 1) {
        if
        :: HOLDS(me) && MAY_FOLLOW(synced[me]) -> synced[me] = synced[me] | ONLY(r)
        :: true
        fi
    }
    exposed[me] = synced[me];
    executed[me] = (me == liar || broken(Q2NotActive) -> 0 : COMMITS(synced[me]))
}

/* R9, steps 4 and 5: the last batch for which a guest may answer. */
#define ANSWERABLE(variant) COMMITS((broken(variant) -> exposed[me] : synced[me]) | counted[me])

inline end_read(result) {
    printf("the read returns batch %d\n", result);
    promise(read_is_fresh, result >= believed_before);
    believe(result);
    believed_before = NONE;
    answer[OTHER(liar, 1)] = NONE;
    answer[OTHER(liar, 2)] = NONE;
    wants_vouchers = false;
    first_server = NONE;
    first_batch = 0;
    first_lengths = 0
}

/* Sets `view` to what the host exposes. With the variant, any causally closed part will do. */
inline choose_view(variant) {
    if
    :: broken(variant) ->
        for (r : 0 .. RECORDS - 1) {
            if
            :: HOLDS(me) && MAY_FOLLOW(view) -> view = view | ONLY(r)
            :: true
            fi
        }
        r = 0
    :: else -> view = exposed[me]
    fi
}

#define IS_ASKED (wants_vouchers && first_server != me)
#define IS_EMPTY(i) (i != liar && exposed[i] == 0)
/* Q11. */
#define MUST_EXECUTE(set) \
    (broken(Q11OpenBatch) || broken(Q11EnteredTerm) && BETWEEN_TERMS(set) -> 0 : LAST_LIVE(set))

/* Q13. The client gets `batch`, with a voucher that fits. It ignores an answer that differs. */
inline receive_vouched(lengths) {
    printf("%d answers with batch %d and the vouched records %d\n", me, batch, lengths);
    if
    :: broken(Q13FewAnswers) && me != liar -> end_read(batch)
    :: first_server == NONE -> first_server = me; first_batch = batch; first_lengths = lengths
    :: first_server != NONE && (first_lengths == lengths || broken(Q13AnyLengths)) &&
       (first_batch == batch || first_batch == NONE || batch == NONE) ->
        when(batch == NONE, batch = first_batch);
        when(PROMISE == reads_need_all && batch > 0, promise(reads_need_all, COUNT(IS_EMPTY) == 0));
        end_read(batch)
    :: else
    fi
}

proctype server(byte me) {
    byte r, batch, view;
    do
    :: atomic { select (r : 0 .. RECORDS - 1); write_or_copy(); r = 0 }
    :: d_step { synced[me] != exposed[me] -> printf("%d syncs\n", me); synced[me] = exposed[me] }
    :: atomic { !PROCESS -> lose_power(); r = 0 }
    :: d_step {
        me == liar && !PROCESS ->
        printf("%d loses its disk\n", me);
        exposed[me] = 0;
        synced[me] = 0;
        liar_recovers = true
    }
    /* R6, steps 4 to 7. The others have synced before they answered (R10, step 3). */
    :: d_step {
        RECOVERS && COUNT(HAS_ALL_OF) >= N - broken(R6AsksOne) ->
        printf("%d has recovered\n", me);
        EACH_SERVER(r) { synced[r] = exposed[r] }
        r = 0;
        liar_recovers = false
    }
    /* P5: with the liar's help, one correct reply is believed. */
    :: atomic {
        me != liar && believed < ANSWERABLE(R9ReplyAtOnce) ->
        select (batch : believed + 1 .. ANSWERABLE(R9ReplyAtOnce));
        printf("%d replies for batch %d\n", me, batch);
        executed[me] = MAX(executed[me], batch);
        believe(batch);
        batch = 0
    }
    /* Q2. A guest may lag behind its host. */
    :: atomic {
        me != liar && believed_before != NONE && !wants_vouchers && answer[me] == NONE ->
        select (batch : executed[me] .. ANSWERABLE(Q2AnswerAtOnce));
        printf("%d answers with batch %d\n", me, batch);
        executed[me] = batch;
        answer[me] = batch;
        batch = 0
    }
    /* Q11. The voucher fits only if the guest has read all that its host exposes. */
    :: atomic {
        me != liar && IS_ASKED ->
        choose_view(Q11Unread);
        batch = COMMITS(view | counted[me]);
        if
        :: batch >= MAX(executed[me], MUST_EXECUTE(view)) && batch <= ANSWERABLE(Q11AnswerAtOnce) ->
            executed[me] = batch;
            receive_vouched(exposed[me])
        :: else
        fi;
        batch = 0;
        view = 0
    }
    /* Q12. The liar gives any result, but only lengths for which its host has vouched. */
    :: atomic {
        me == liar && IS_ASKED && (!liar_recovers || broken(Q12Recovering)) ->
        choose_view(Q10OldVoucher);
        batch = NONE;
        receive_vouched(view);
        batch = 0;
        view = 0
    }
    od
}

/* Q3, steps 1 and 2. The liar repeats the digest of the answer `backed`, with a very high number.
 * The lowest number of these f + 1 is thus `backed`. */
#define ACCEPTS(backed, other) (backed != NONE && \
    (other == NONE -> broken(Q3FewAnswers) : other <= backed || broken(Q3HighestNumber)))
#define FIRST answer[OTHER(liar, 1)]
#define SECOND answer[OTHER(liar, 2)]

proctype client() {
    do
    :: d_step { believed_before == NONE -> printf("a read begins\n"); believed_before = believed }
    :: d_step {
        VOUCHED && believed_before == NONE ->
        printf("a vouched read begins\n");
        believed_before = believed;
        wants_vouchers = true
    }
    :: d_step { ACCEPTS(FIRST, SECOND) -> end_read(FIRST) }
    :: d_step { ACCEPTS(SECOND, FIRST) -> end_read(SECOND) }
    od
}

init {
    atomic {
        d_step { history() }
#ifdef LIAR
        liar = LIAR;
#else
        /* The broken variants fail soonest if a backup lies, so that case comes first. */
        if :: liar = 1 :: liar = 2 :: liar = 0 fi;
#endif
        printf("%d lies\n", liar);
        run server(0);
        run server(1);
        run server(2);
        run client()
    }
}
