// usage: slow_syncs FILE MILLISECONDS PROGRAM [ARGUMENT...]
//
// Runs the program under this process id. While FILE exists, each sync of the program and of its
// descendants waits that long before it begins. A seccomp filter hands the syncs to a supervisor,
// so this also works for programs that do not use the C library. It needs Linux 5.19.
#define _GNU_SOURCE
#include <err.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <poll.h>
#include <pthread.h>
#include <stddef.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#define HAND_OVER(call) \
    BPF_JUMP(BPF_JMP | BPF_JEQ, call, 0, 1), BPF_STMT(BPF_RET, SECCOMP_RET_USER_NOTIF)

static const char *switch_file;
static int delay_ms;
static int listener;

// Returns the file on which the syncs of this process and of its descendants arrive.
static int install_filter(void) {
    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        HAND_OVER(SYS_fsync),
        HAND_OVER(SYS_fdatasync),
        HAND_OVER(SYS_msync),
        BPF_STMT(BPF_RET, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog filter = {sizeof rules / sizeof rules[0], rules};
    // As with a real disk, only a fatal signal interrupts the wait.
    int flags = SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)) err(1, "prctl");
    int file = syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, &filter);
    if (file < 0) err(1, "seccomp");
    return file;
}

// Lets one sync go on, after the delay.
static void *release(void *notification) {
    struct seccomp_notif *sync = notification;
    struct seccomp_notif_resp answer = {.id = sync->id, .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};
    if (access(switch_file, F_OK) == 0) poll(NULL, 0, delay_ms);
    ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &answer); // It fails if the caller was killed.
    free(sync);
    return NULL;
}

// Gives each sync a thread, so that none waits for another. Returns when the program has ended.
static void supervise(int program) {
    struct pollfd files[] = {{.fd = program, .events = POLLIN}, {.fd = listener, .events = POLLIN}};
    while (poll(files, 2, -1) > 0 && !files[0].revents) {
        struct seccomp_notif *sync = calloc(1, sizeof *sync);
        if (!sync) err(1, "calloc");
        if (ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, sync)) {
            free(sync); // A signal has interrupted the caller.
            continue;
        }
        pthread_t thread;
        if (pthread_create(&thread, NULL, release, sync)) errx(1, "cannot start a thread");
        pthread_detach(thread);
    }
}

static pid_t fork_or_exit(void) {
    pid_t child = fork();
    if (child < 0) err(1, "fork");
    return child;
}

int main(int count, char **words) {
    if (count < 4) errx(2, "usage: slow_syncs FILE MILLISECONDS PROGRAM [ARGUMENT...]");
    switch_file = words[1];
    delay_ms = atoi(words[2]);
    listener = install_filter();
    int program = syscall(SYS_pidfd_open, getpid(), 0);
    if (program < 0) err(1, "pidfd_open");
    // After two forks, the supervisor is no child of the program.
    if (fork_or_exit() == 0) {
        if (fork_or_exit() == 0) supervise(program);
        return 0;
    }
    wait(NULL);
    execvp(words[3], words + 3);
    err(127, "%s", words[3]);
}
