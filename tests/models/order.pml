/* The order: section 4 of the specification, and the theorem of section 8.
 *
 * Every guest lies: it appends any record that would count, at any time. Records that do not count
 * are left out, and so are `seen` and the window. The search of the real reader has those.
 *
 * Parameters: TERMS and BATCHES.
 */
#include "common.pml"

mtype = {
    V1LateVote,    /* A vote counts after its writer's CHANGE. */
    V2FewChanges,  /* f CHANGEs open a term. */
    B1BatchOnly,   /* Votes are compared by their batch alone. */
    C1FewVotes     /* f votes commit. */
};
mtype = { commits_agree };

typedef Term {
    bool is_open;
    byte base;
    byte last;
    byte chain[BATCHES + 1];  /* For each batch: 1 + the term that has proposed it. */
    byte vote[N];             /* For each writer: 1 + its highest batch, or 0 without a vote. */
    byte changed              /* The writers of a CHANGE of this term, until the next opens. */
};
Term term[TERMS];
byte segment[N];
byte committed[BATCHES + 1];  /* As in `chain`, or 0. */

hidden byte i, b, earlier, parent, base;

#define IS_SEQUENCER (t % N == me)
#define HAS_REACHED_TERM(i) (segment[i] >= t)
#define VOTES_FOR_BATCH(i) (term[t].vote[i] > b)
#define IS_CITED(i) HAS(cited, i)

/* C1: f + 1 votes of one term commit its chain. */
inline vote_for(batch) {
    term[t].vote[me] = batch + 1;
    for (b : 1 .. BATCHES) {
        when(COUNT(VOTES_FOR_BATCH) >= F + 1 - broken(C1FewVotes),
            promise(commits_agree, committed[b] == 0 || committed[b] == term[t].chain[b]);
            committed[b] = term[t].chain[b])
    }
    skip
}

/* B1: the base is the cited writers' highest vote, by term and then by batch. By V1, their votes
 * of earlier terms all stand before the cited CHANGEs. */
inline open_term() {
    parent = 0;
    base = 0;
    for (earlier : 0 .. t - 1) {
        EACH_SERVER(i) {
            b = term[earlier].vote[i];
            when(IS_CITED(i) && b > 0 && (earlier > parent && !broken(B1BatchOnly) || b > base),
                parent = earlier;
                base = b - 1)
        }
    }
    for (b : 1 .. base) { term[t].chain[b] = term[parent].chain[b] }
    term[t - 1].changed = 0;
    term[t].is_open = true;
    term[t].base = base;
    term[t].last = base
}

proctype guest(byte me) {
    byte t, upto, cited;
    do
    :: atomic {
        select (t : (broken(V1LateVote) -> 0 : segment[me]) .. TERMS - 1);
        if
        /* R1, step 4, and V1: a CHANGE of a term that f + 1 writers have reached. */
        :: t >= segment[me] && t + 1 < TERMS && COUNT(HAS_REACHED_TERM) > F ->
            printf("%d leaves term %d\n", me, t);
            when(!term[t + 1].is_open, term[t].changed = term[t].changed | ONLY(me));
            segment[me] = t + 1

        /* V2, steps 2 to 4: an opening cites f + 1 CHANGEs, and is a vote for the base (V3). */
        :: IS_SEQUENCER && segment[me] == t && !term[t].is_open ->
            select (cited : 1 .. ONLY(N) - 1);
            when(WITHIN(cited, term[t - 1].changed) &&
                    COUNT(IS_CITED) == F + 1 - broken(V2FewChanges),
                printf("%d opens term %d\n", me, t);
                d_step { open_term(); vote_for(term[t].base) })

        /* V2, step 5: the next batch, which is a vote too (V3). */
        :: d_step {
            IS_SEQUENCER && segment[me] == t && term[t].is_open && term[t].last < BATCHES ->
            term[t].last++;
            printf("%d proposes batch %d in term %d\n", me, term[t].last, t);
            term[t].chain[term[t].last] = t + 1;
            vote_for(term[t].last)
        }

        /* V1 and V3: a rising vote in its segment, for the base or a live batch. */
        :: term[t].is_open && (segment[me] == t || broken(V1LateVote) && segment[me] > t) ->
            select (upto : term[t].base .. term[t].last);
            when(upto >= term[t].vote[me],
                printf("%d votes for batch %d in term %d\n", me, upto, t);
                d_step { vote_for(upto) })

        :: else
        fi;
        /* The choices are no part of the state. */
        d_step { t = 0; upto = 0; cited = 0 }
    }
    od
}

init {
    atomic { term[0].is_open = true; run guest(0); run guest(1); run guest(2) }
}
