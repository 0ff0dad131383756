// A member of a Corosync process group: `cpg send|receive MEMBERS`.
//
// The sender runs the loads that bench/plain.py asks for. It times each message from sending it in
// agreed order until its own node delivers it. A receiver takes the deliveries of another node.

#include <sys/uio.h>

#include <corosync/cpg.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

enum { PATIENCE_MS = 30000 };

static cpg_handle_t handle;
static size_t members, wanted_members;
static int sending, complete;
// The latency of each delivered message, in microseconds.
static double *latencies;
static size_t delivered, capacity;

static void require(int holds, const char *problem) {
    if (!holds) {
        fprintf(stderr, "cpg: %s\n", problem);
        exit(1);
    }
}

// Returns 0 if Corosync is busy and the call must be repeated.
static int done(cs_error_t status, const char *call) {
    if (status != CS_OK && status != CS_ERR_TRY_AGAIN) {
        fprintf(stderr, "cpg: %s failed with error %d\n", call, status);
        exit(1);
    }
    return status == CS_OK;
}

static double micros(clockid_t clock) {
    struct timespec time;
    clock_gettime(clock, &time);
    return time.tv_sec * 1e6 + time.tv_nsec / 1e3;
}

// A message begins with the time at which it was sent.
static void on_message(cpg_handle_t from, const struct cpg_name *group, uint32_t node, uint32_t pid,
                       void *message, size_t bytes) {
    double sent;
    if (!sending) return;
    require(bytes >= sizeof sent, "a message is too short");
    memcpy(&sent, message, sizeof sent);
    if (delivered == capacity) {
        capacity = 2 * capacity + 65536;
        require((latencies = realloc(latencies, capacity * sizeof sent)) != NULL, "out of memory");
    }
    latencies[delivered++] = micros(CLOCK_MONOTONIC) - sent;
}

static void on_members(cpg_handle_t from, const struct cpg_name *group,
                       const struct cpg_address *all, size_t count,
                       const struct cpg_address *left, size_t left_count,
                       const struct cpg_address *joined, size_t joined_count) {
    members = count;
    require(!complete || members == wanted_members, "the group has changed");
    complete = members == wanted_members;
}

// Handles all that has arrived. Returns 0 if nothing arrives in time.
static int dispatch(int timeout_ms) {
    struct pollfd events = {.events = POLLIN};
    done(cpg_fd_get(handle, &events.fd), "cpg_fd_get");
    return poll(&events, 1, timeout_ms) > 0
        && done(cpg_dispatch(handle, CS_DISPATCH_ALL), "cpg_dispatch");
}

static int ascending(const void *a, const void *b) {
    double x = *(const double *)a, y = *(const double *)b;
    return (x > y) - (x < y);
}

static double quantile(size_t percent) { return latencies[(delivered * percent + 99) / 100 - 1]; }

static void measure(size_t bytes, size_t outstanding, double time_ms) {
    struct iovec message = {malloc(bytes), bytes};
    require(message.iov_base && bytes >= sizeof(double) && outstanding, "the load is invalid");
    memset(message.iov_base, 'v', bytes);
    double start = micros(CLOCK_MONOTONIC), cpu = micros(CLOCK_PROCESS_CPUTIME_ID);
    size_t sent = delivered = 0;
    for (;;) {
        double now = micros(CLOCK_MONOTONIC);
        int more = sent == 0 || now < start + 1e3 * time_ms;
        if (more && sent - delivered < outstanding) {
            memcpy(message.iov_base, &now, sizeof now);
            if (done(cpg_mcast_joined(handle, CPG_TYPE_AGREED, &message, 1), "cpg_mcast_joined"))
                sent++;
            else
                dispatch(1);
        } else if (delivered < sent) {
            require(dispatch(PATIENCE_MS), "a message was not delivered");
        } else {
            break;
        }
    }
    double seconds = (micros(CLOCK_MONOTONIC) - start) / 1e6;
    cpu = micros(CLOCK_PROCESS_CPUTIME_ID) - cpu;
    qsort(latencies, delivered, sizeof *latencies, ascending);
    printf("{\"operations\": %zu, \"p50_us\": %f, \"p99_us\": %f, \"max_us\": %f, \"per_s\": %f, "
           "\"client_cpu_us\": %f}\n",
           sent, quantile(50), quantile(99), quantile(100), sent / seconds, cpu / sent);
    free(message.iov_base);
}

int main(int count, char **words) {
    require(count == 3, "run bench/peers instead");
    sending = strcmp(words[1], "send") == 0;
    wanted_members = strtoul(words[2], NULL, 10);
    setlinebuf(stdout);

    cpg_callbacks_t callbacks = {on_message, on_members};
    struct cpg_name group = {5, "peers"};
    while (!done(cpg_initialize(&handle, &callbacks), "cpg_initialize")) poll(NULL, 0, 10);
    while (!done(cpg_join(handle, &group), "cpg_join")) poll(NULL, 0, 10);
    if (!sending) return !done(cpg_dispatch(handle, CS_DISPATCH_BLOCKING), "cpg_dispatch");

    while (!complete) require(dispatch(PATIENCE_MS), "the other members did not join");
    puts("ready");
    size_t bytes, outstanding;
    double time_ms;
    while (scanf("%zu %zu %lf", &bytes, &outstanding, &time_ms) == 3)
        measure(bytes, outstanding, time_ms);
    return 0;
}
