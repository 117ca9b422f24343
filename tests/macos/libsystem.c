// The functions of macOS that ticketing/common/macos.py calls, answered from the hidden /proc at PROC.
// It also takes away what only Linux has: birth times, a parent's death signal and the adoption of orphans.
#define _GNU_SOURCE
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static int fail(int number) {
    errno = number;
    return -1;
}

// Returns the number of bytes, which a zero follows.
static size_t read_file(const char *path, char *buffer, size_t size) {
    int file = open(path, O_RDONLY | O_CLOEXEC);
    ssize_t count = file < 0 ? 0 : read(file, buffer, size - 1);
    if (file >= 0) close(file);
    if (count < 0) count = 0;
    buffer[count] = 0;
    return count;
}

struct process {
    char state;
    int parent;
    unsigned long long started;
};

static int read_process(int pid, struct process *process) {
    char path[256], line[1024];
    snprintf(path, sizeof path, PROC "/%d/stat", pid);
    read_file(path, line, sizeof line);
    const char *rest = strrchr(line, ')');
    return rest && sscanf(rest, ") %c %d %*s %*s %*s %*s %*s %*s %*s %*s %*s %*s %*s %*s %*s %*s %*s %*s %*s %llu",
                          &process->state, &process->parent, &process->started) == 3;
}

int gethostuuid(unsigned char id[16], const struct timespec *wait) {
    if (wait->tv_sec == 0 && wait->tv_nsec == 0) abort();  // macOS could wait for ever.
    memcpy(id, "an imitated Mac.", 16);
    return 0;
}

int sysctlbyname(const char *name, char *value, size_t *size, void *new_value, size_t new_size) {
    if (strcmp(name, "kern.bootsessionuuid") || new_value || new_size) return fail(ENOENT);
    if (*size < 37) return fail(ENOMEM);
    *size = snprintf(value, 37, "5D1C7A52-0000-4000-8000-000000000001") + 1;
    return 0;
}

// Only CTL_KERN, KERN_PROCARGS2.
int sysctl(int *name, unsigned length, char *value, size_t *size, void *new_value, size_t new_size) {
    static const char program[16] = "/bin/program";
    char path[256], arguments[8192];
    if (length != 3 || name[0] != 1 || name[1] != 49 || new_value || new_size) return fail(ENOENT);
    snprintf(path, sizeof path, PROC "/%d/cmdline", name[2]);
    size_t bytes = read_file(path, arguments, sizeof arguments), needed = sizeof(int) + sizeof program + bytes;
    if (!bytes || (value && *size < needed)) return fail(EINVAL);
    *size = needed;
    if (value) {
        int count = 0;
        for (size_t i = 0; i < bytes; i++) count += !arguments[i];
        memcpy(mempcpy(mempcpy(value, &count, sizeof count), program, sizeof program), arguments, bytes);
    }
    return 0;
}

int proc_listchildpids(int parent, int *pids, int bytes) {
    DIR *folder = opendir(PROC);
    struct process process;
    int count = 0;
    if (!folder) return 0;
    for (struct dirent *entry; count < bytes / (int)sizeof *pids && (entry = readdir(folder));) {
        int pid = atoi(entry->d_name);
        if (pid && read_process(pid, &process) && process.parent == parent) pids[count++] = pid;
    }
    closedir(folder);
    return count;
}

// Only the start time of PROC_PIDTBSDINFO. Like macOS, it does not find a zombie.
int proc_pidinfo(int pid, int flavor, uint64_t argument, uint64_t *info, int bytes) {
    struct process process;
    if (flavor != 3 || argument || bytes < 136 || !read_process(pid, &process) || process.state == 'Z') return 0;
    memset(info, 0, 136);
    info[15] = process.started / 100;
    info[16] = process.started % 100 * 10000;
    return 136;
}

int prctl(int option, unsigned long a, unsigned long b, unsigned long c, unsigned long d) {
    enum { SET_PDEATHSIG = 1, SET_CHILD_SUBREAPER = 36 };
    if (option == SET_PDEATHSIG || option == SET_CHILD_SUBREAPER) return fail(EINVAL);
    return syscall(SYS_prctl, option, a, b, c, d);
}

int statx(int folder, const char *path, int flags, unsigned mask, struct statx *status) {
    int result = syscall(SYS_statx, folder, path, flags, mask, status);
    if (!result) status->stx_mask &= ~STATX_BTIME;
    return result;
}
