// Preloaded by slow_disks.rs. Delays a call that syncs by as many milliseconds as the file
// ${SLOW_DISK}CALL says. The file is read again and again, so a test can end a delay.
// If the file ${SLOW_DISK}count exists, each call adds a byte to it.

#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static long delay_of(const char *call) {
    char path[4096];
    long ms = 0;
    snprintf(path, sizeof path, "%s%s", getenv("SLOW_DISK"), call);
    FILE *file = fopen(path, "re");
    if (file) {
        if (fscanf(file, "%ld", &ms) != 1) ms = 0;
        fclose(file);
    }
    return ms;
}

static void count(void) {
    char path[4096];
    snprintf(path, sizeof path, "%scount", getenv("SLOW_DISK"));
    int file = open(path, O_WRONLY | O_APPEND | O_CLOEXEC);
    if (file < 0) return;
    if (write(file, ".", 1) != 1) abort();
    close(file);
}

static void delay(const char *call) {
    count();
    for (long waited = 0, left; (left = delay_of(call) - waited) > 0; waited += 50) {
        usleep(1000 * (left < 50 ? left : 50));
    }
}

int fdatasync(int fd) {
    delay("fdatasync");
    return syscall(SYS_fdatasync, fd);
}

int msync(void *address, size_t length, int flags) {
    delay("msync");
    return syscall(SYS_msync, address, length, flags);
}
