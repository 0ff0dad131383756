/* What all models share. docs/internals/models.md says how to run them. */

#define N 3
#define F 1
#define EACH_SERVER(i) for (i : 0 .. N - 1)
#define OTHER(i, nth) (((i) + (nth)) % N)

/* The number of servers for which a macro holds. */
#define COUNT(test) (test(0) + test(1) + test(2))
#define MAX(a, b) ((a) > (b) -> (a) : (b))

/* Sets are bit masks. */
#define ONLY(member) (1 << (member))
#define HAS(set, member) (((set) & ONLY(member)) != 0)
#define WITHIN(part, whole) (((part) & ~(whole)) == 0)

/* Each model lists its broken variants as an mtype. -DBROKEN=Name selects one. */
#ifndef BROKEN
#define BROKEN 0
#endif
#define broken(variant) (BROKEN == variant)

/* An `if` that never blocks. */
#define when(condition, ...) if :: (condition) -> __VA_ARGS__ :: else fi

/* Its promises are an mtype too. With -DPROMISE=name, only that one is checked. */
#ifndef PROMISE
#define PROMISE 0
#endif
#define promise(name, condition) when((PROMISE == 0 || PROMISE == name) && !(condition), \
    printf("violated: %e\n", name); assert(false))
