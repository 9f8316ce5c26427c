/* Preloaded into the model test, to see the syncs of both Python and LevelDB. `disk.py` reads the journal.

Before each sync, rename and unlink, one event is appended to the journal as a line of fields:

    inode synced (0 for none), then for each entry of the tree: directory's inode, name, inode, size (-1 for a directory)

Each file is hard-linked into the vault, which preserves its contents and keeps its inode number from being reused.
Nothing is really synced. Syncs and writes can also be made to fail. */

#define _GNU_SOURCE
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

volatile long events;         /* the number of lines in the journal */
volatile long syncs_to_fail;  /* if positive, counts down the main thread's syncs, and the last one fails */
volatile long writes_to_fail; /* the same for the writes of all threads to files; half of the last one is done */
volatile long stall_ms;       /* how long each sync of another thread waits, unless this is reset meanwhile */

static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static FILE *journal;
static int root = -1, vault = -1;
static int held[1000], held_count;  /* open directories, whose inode numbers must not be reused either */
static ino_t linked[1 << 12];       /* a cache of the inodes that are in the vault */

/* List a directory recursively and close it. Return 0 if another thread changed it meanwhile. */
static int list(int directory, FILE *line) {
    struct stat own, status;
    char inode[32];
    int is_consistent = 1;
    if (directory < 0) return 0;
    fstat(directory, &own);
    snprintf(inode, sizeof inode, "%lu", own.st_ino);
    if (!mkdirat(vault, inode, 0700)) {
        if (held_count == sizeof held / sizeof *held) abort();
        held[held_count++] = dup(directory);
    }
    DIR *entries = fdopendir(directory);
    for (struct dirent *entry; is_consistent && (entry = readdir(entries));) {
        const char *name = entry->d_name;
        if (name[0] == '.') continue;
        if (fstatat(directory, name, &status, 0)) {
            is_consistent = 0;
        } else if (S_ISDIR(status.st_mode)) {
            fprintf(line, " %lu %s %lu -1", own.st_ino, name, status.st_ino);
            is_consistent = list(openat(directory, name, O_RDONLY), line);
        } else {
            fprintf(line, " %lu %s %lu %ld", own.st_ino, name, status.st_ino, status.st_size);
            ino_t *cached = &linked[status.st_ino % (sizeof linked / sizeof *linked)];
            if (*cached == status.st_ino) continue;
            snprintf(inode, sizeof inode, "%lu", status.st_ino);
            is_consistent = !linkat(directory, name, vault, inode, 0) || errno == EEXIST;
            if (is_consistent) *cached = status.st_ino;
        }
    }
    closedir(entries);
    return is_consistent;
}

void record(unsigned long synced) {
    pthread_mutex_lock(&mutex);
    for (int is_done = !journal; !is_done;) {
        char *text;
        size_t size;
        FILE *line = open_memstream(&text, &size);
        is_done = list(openat(root, ".", O_RDONLY), line);
        fclose(line);
        if (is_done) {
            fprintf(journal, "%lu%s\n", synced, text);
            events++;
        }
        free(text);
    }
    pthread_mutex_unlock(&mutex);
}

void start(const char *root_path, const char *vault_path, const char *journal_path) {
    pthread_mutex_lock(&mutex);
    root = open(root_path, O_RDONLY);
    vault = open(vault_path, O_RDONLY);
    journal = fopen(journal_path, "w");
    events = 0;
    memset(linked, 0, sizeof linked);
    pthread_mutex_unlock(&mutex);
}

void stop(void) {
    pthread_mutex_lock(&mutex);
    if (journal) {
        fclose(journal);
        close(root);
        close(vault);
    }
    while (held_count) close(held[--held_count]);
    journal = NULL;
    syncs_to_fail = writes_to_fail = stall_ms = 0;
    pthread_mutex_unlock(&mutex);
}

static int is_main_thread(void) { return syscall(SYS_gettid) == getpid(); }

static int fails_to_sync(void) {
    if (!is_main_thread() || syncs_to_fail <= 0 || --syncs_to_fail) return 0;
    record(0);
    errno = EIO;
    return 1;
}

int sync_file_range(int descriptor, off64_t offset, off64_t size, unsigned flags) {
    return flags & SYNC_FILE_RANGE_WAIT_AFTER && fails_to_sync() ? -1 : 0;
}

static ssize_t write_or_fail(long call, int descriptor, const void *data, size_t size, off64_t offset) {
    struct stat status;
    int fails = writes_to_fail > 0 && !fstat(descriptor, &status) && S_ISREG(status.st_mode) && !--writes_to_fail;
    ssize_t written = syscall(call, descriptor, data, fails ? size / 2 : size, offset);
    if (fails) errno = ENOSPC;
    return fails ? -1 : written;
}

ssize_t write(int descriptor, const void *data, size_t size) {
    return write_or_fail(SYS_write, descriptor, data, size, 0);
}

ssize_t pwrite64(int descriptor, const void *data, size_t size, off64_t offset) {
    return write_or_fail(SYS_pwrite64, descriptor, data, size > 8 ? size / 2 : size, offset); /* a short write */
}

int fsync(int descriptor) {
    struct stat status;
    for (long waited = 0; !is_main_thread() && waited < stall_ms; waited++) usleep(1000);
    if (fails_to_sync()) return -1;
    if (fstat(descriptor, &status)) return -1;
    record(status.st_ino);
    return 0;
}

int fdatasync(int descriptor) { return fsync(descriptor); }

int unlinkat(int directory, const char *path, int flags) {
    record(0);
    return syscall(SYS_unlinkat, directory, path, flags);
}

int unlink(const char *path) { return unlinkat(AT_FDCWD, path, 0); }

int rename(const char *source, const char *target) {
    record(0);
    return renameat(AT_FDCWD, source, AT_FDCWD, target);
}
