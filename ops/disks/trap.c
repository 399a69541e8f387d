// Preloaded into a process, stops it just before its TRAP_SYNC-th sync of a file or folder whose
// path contains TRAP_PATH. It begins to count at the first path that contains TRAP_AFTER. SIGCONT
// lets the sync go on.
#define _GNU_SOURCE
#include <limits.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

static int sync_with(int call, int fd) {
    static _Atomic int counts, seen;
    char link[32], path[PATH_MAX] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    if (readlink(link, path, sizeof path - 1) > 0 && strstr(path, getenv("TRAP_AFTER")))
        counts = 1;
    if (counts && strstr(path, getenv("TRAP_PATH")) && ++seen == atoi(getenv("TRAP_SYNC")))
        raise(SIGSTOP);
    return syscall(call, fd);
}

int fsync(int fd) { return sync_with(SYS_fsync, fd); }
int fdatasync(int fd) { return sync_with(SYS_fdatasync, fd); }
