/* Preloaded into a node: its disk and its system clock obey the knobs of machine.rs. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#define NEXT(name) ({ static __typeof__(name) *next; next ?: (next = dlsym(RTLD_NEXT, #name)); })

#define SLEEP_MS_MAX 100
#define SECOND_NS 1000000000LL

/* In the order of `Knob`. */
static volatile struct {
    int64_t slow_ms, is_hung, stalls_syncs, is_full, skew_us, step_us, is_journaled, journal_bytes;
} *knobs;

/* A write, followed by the bytes that it replaced. Or a sync of the writes before the journal position `offset`. */
struct record {
    int64_t is_sync, inode, offset, length, old_size, replaced;
};

static int directory, journal;
static pthread_mutex_t journal_lock = PTHREAD_MUTEX_INITIALIZER;

static void require(int condition)
{
    if (!condition) {
        perror("machine.c");
        abort();
    }
}

__attribute__((constructor)) static void start(void)
{
    directory = open(getenv("WORLD_MACHINE"), O_RDONLY);
    journal = openat(directory, "journal", O_WRONLY);
    knobs = mmap(NULL, sizeof *knobs, PROT_READ | PROT_WRITE, MAP_SHARED, openat(directory, "knobs", O_RDWR), 0);
    require(journal >= 0 && knobs != MAP_FAILED);
}

int clock_gettime(clockid_t clock, struct timespec *time)
{
    int result = NEXT(clock_gettime)(clock, time);
    if (result == 0 && clock == CLOCK_REALTIME && knobs) {
        int64_t ns = time->tv_sec * SECOND_NS + time->tv_nsec + (knobs->skew_us + knobs->step_us) * 1000;
        *time = (struct timespec){ns / SECOND_NS, ns % SECOND_NS};
    }
    return result;
}

/* Sleeps in steps, so that the end of a fault also ends the calls that are waiting. */
static void wait_for_disk(void)
{
    for (int64_t waited_ms = 0, left_ms; (left_ms = knobs->is_hung ? SLEEP_MS_MAX : knobs->slow_ms - waited_ms) > 0;) {
        int64_t ms = left_ms < SLEEP_MS_MAX ? left_ms : SLEEP_MS_MAX;
        nanosleep(&(struct timespec){0, ms * 1000000}, NULL);
        waited_ms += ms;
    }
}

/* A record counts only once `journal_bytes` includes it, so a kill leaves no partial one. */
static void append(struct record *record)
{
    ssize_t size = sizeof *record + record->replaced;
    pthread_mutex_lock(&journal_lock);
    require(NEXT(pwrite64)(journal, record, size, knobs->journal_bytes) == size);
    knobs->journal_bytes += size;
    pthread_mutex_unlock(&journal_lock);
}

static void journal_write(int file, const struct stat *status, size_t length, off64_t offset)
{
    /* The link finds the file after a rename, and keeps its inode number from being reused. */
    char path[32], name[32];
    sprintf(path, "/proc/self/fd/%d", file);
    sprintf(name, "%020lu", status->st_ino);
    if (linkat(AT_FDCWD, path, directory, name, AT_SYMLINK_FOLLOW) && errno != EEXIST)
        return;

    struct record *record = malloc(sizeof *record + length);
    ssize_t replaced = NEXT(pread64)(file, record + 1, length, offset);
    require(replaced >= 0);
    *record = (struct record){0, status->st_ino, offset, length, status->st_size, replaced};
    append(record);
    free(record);
}

static void journal_sync(int file, int64_t position)
{
    struct stat status;
    if (knobs->is_journaled && !fstat(file, &status))
        append(&(struct record){.is_sync = 1, .inode = status.st_ino, .offset = position});
}

ssize_t pread64(int file, void *buffer, size_t length, off64_t offset)
{
    wait_for_disk();
    return NEXT(pread64)(file, buffer, length, offset);
}

ssize_t pwrite64(int file, const void *buffer, size_t length, off64_t offset)
{
    if (knobs->is_hung)
        wait_for_disk();

    struct stat status;
    if ((knobs->is_full || knobs->is_journaled) && !fstat(file, &status)) {
        if (knobs->is_full && offset + (off64_t)length > status.st_size) {
            errno = ENOSPC;
            return -1;
        }
        if (knobs->is_journaled)
            journal_write(file, &status, length, offset);
    }
    return NEXT(pwrite64)(file, buffer, length, offset);
}

/* The journal cannot undo a truncation, so that counts as a sync. */
int ftruncate64(int file, off64_t length)
{
    journal_sync(file, knobs->journal_bytes);
    return NEXT(ftruncate64)(file, length);
}

static int sync_with(int (*sync)(int), int file)
{
    int64_t position = knobs->journal_bytes;
    wait_for_disk();
    while (knobs->stalls_syncs)
        nanosleep(&(struct timespec){1, 0}, NULL);

    int result = sync(file);
    if (result == 0)
        journal_sync(file, position);
    return result;
}

int fsync(int file)
{
    return sync_with(NEXT(fsync), file);
}

int fdatasync(int file)
{
    return sync_with(NEXT(fdatasync), file);
}
