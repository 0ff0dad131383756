/* The guards' turns: U4 and U18. Does every break-in end, and does a guest with the state remain?
 *
 * One round is half a turn. A correct guest beats in every round (U4). An intruder writes records
 * or not, as it likes, and avoids U6. Machines die and return. The guards' clocks agree, but a
 * guest that is replaced as a round begins may still write a last record in it.
 *
 * Parameters:
 *   INTRUDERS, DEAD  the most compromised guests, and the most dead machines, at one time
 *   FAULTS           a fault begins only while fewer servers than this are faulty or loading
 *   SLOW             0: a new guest beats within half a turn; 1: it loads for any time
 *   PERIODS          how long a break-in may last; 0: for any time, but after three with an alert
 */
#include "common.pml"

mtype = {
    WithoutU18,       /* A guard skips every turn in which another guest is away. */
    U18SkipsThree,    /* It skips three turns. */
    U18AsksNobody,    /* It takes the third turn even if no other guest writes. */
    U18OldRecords,    /* A record from before its own turn counts as writing. */
    U18NoAlert        /* It says nothing when it cannot take the third turn. */
};
mtype = { break_in_ends, operator_knows, a_guest_remains, one_is_correct };

#define SKIPS (2 + broken(U18SkipsThree))
#define PERIOD (2 * N)

mtype = { Correct, Intruder, Loading, Dead };
mtype guest[N] = Correct;
byte round;       /* Within the period. */
byte silent[N];   /* Rounds since the last one with a record, up to 2. */
byte skipped[N];  /* Turns in a row, up to SKIPS. */
bool is_taken;    /* The present turn. */
byte last_record; /* The servers whose old guest may still write in this round. */

/* All servers are alike, so only server 0's break-ins are timed. */
byte age;
bool has_alerted;

#define me (round / 2)
#define IS_CORRECT(i) (guest[i] == Correct)
#define IS_INTRUDER(i) (guest[i] == Intruder)
#define IS_DEAD(i) (guest[i] == Dead)
#define MAY_FAIL (N - COUNT(IS_CORRECT) < FAULTS)

/* What the guard sees. Its host knows which other hosts are connected (R8). */
#define WROTE(i, rounds) (!IS_DEAD(i) && silent[i] < (rounds))
#define OTHERS_WROTE(rounds) (WROTE(OTHER(me, 1), rounds) + WROTE(OTHER(me, 2), rounds))

inline end_guest(server, successor) {
    guest[server] = successor;
    skipped[server] = 0;
    when(server == 0, age = 0; has_alerted = false)
}

inline take_turn() {
    printf("guest %d is replaced\n", me);
    when(guest[me] != Loading, last_record = ONLY(me));
    end_guest(me, Loading);
    is_taken = true;
    promise(a_guest_remains, COUNT(IS_CORRECT) + COUNT(IS_INTRUDER) > 0);
#ifdef WANTS_CORRECT_GUEST
    promise(one_is_correct, COUNT(IS_CORRECT) > 0)
#endif
}

/* The guard whose turn it is decides at its start, and again at its middle. */
inline guard() {
    if
    :: IS_DEAD(me) || is_taken
    :: else ->
        if
        /* U4: all others have written since the middle of the previous turn. */
        :: OTHERS_WROTE(1 + round % 2) == N - 1 -> take_turn()
        :: else -> when(round % 2 == 1, skip_or_insist())
        fi
    fi
}

/* U18: the third turn is taken if one other guest has written during its first half. */
inline skip_or_insist() {
    if
    :: broken(WithoutU18)
    :: !broken(WithoutU18) && skipped[me] < SKIPS ->
        printf("guard %d skips its turn\n", me);
        skipped[me]++
    :: else ->
        if
        :: OTHERS_WROTE(1 + broken(U18OldRecords)) > 0 || broken(U18AsksNobody) -> take_turn()
        :: else -> when(me == 0, has_alerted = !broken(U18NoAlert))
        fi
    fi
}

inline fail_or_return(i) {
    if
    :: IS_CORRECT(i) && MAY_FAIL && COUNT(IS_INTRUDER) < INTRUDERS ->
        printf("break-in at %d\n", i);
        guest[i] = Intruder
    :: !IS_DEAD(i) && MAY_FAIL && COUNT(IS_DEAD) < DEAD ->
        printf("machine %d dies\n", i);
        end_guest(i, Dead);
        silent[i] = 2
    :: IS_DEAD(i) ->
        printf("machine %d returns\n", i);
        guest[i] = Loading
    :: true
    fi
}

inline write_or_not(i) {
    if
    :: guest[i] == Loading -> guest[i] = Correct
    :: guest[i] != Loading || SLOW
    fi;
    if
    :: IS_CORRECT(i) || IS_INTRUDER(i) || HAS(last_record, i) -> silent[i] = 0
    :: !IS_CORRECT(i) -> when(silent[i] < 2, silent[i]++)
    fi
}

inline end_round() {
    when(IS_INTRUDER(0) && age <= 3 * PERIOD, age++);
    promise(break_in_ends, PERIODS == 0 || age <= PERIODS * PERIOD);
    promise(operator_knows, age <= 3 * PERIOD || has_alerted);
    last_record = 0;
    round = (round + 1) % PERIOD;
    when(round % 2 == 0, is_taken = false)
}

active proctype cluster() {
    byte i;
    do
    :: atomic { d_step { guard() }; EACH_SERVER(i) { fail_or_return(i) } }
       atomic { EACH_SERVER(i) { write_or_not(i) }; end_round() }
    od
}
