/* Virtual time: clocks, sleeps, the duration of syncs and the dates of files. */

#include "simulator.h"

#include <fcntl.h>
#include <stdarg.h>
#include <string.h>
#include <sys/stat.h>

/* The system time at monotonic time 0: 2026-01-01. */
#define EPOCH (1767225600 * SECOND)

/* After so many readings within one turn the time jumps, so that a loop that watches the clock ends. One jump outlasts
 * the calibration of the metrics' clock, which would otherwise end at a time that the real cycle counter decides. */
#define READINGS_PER_JUMP 10000
#define JUMP (200 * MILLISECOND)

#define SYNC_MAX (2 * MILLISECOND)

static int read_clock(clockid_t clock, struct timespec *time)
{
    static uint64_t step, readings;
    if (self) {
        readings = step == world->steps ? readings + 1 : 1;
        step = world->steps;
        if (readings % READINGS_PER_JUMP == 0)
            world->now += JUMP;
    }

    int64_t value = world->now;
    if (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)
        value += EPOCH;
    else if (clock == CLOCK_THREAD_CPUTIME_ID)
        value = self ? self->cpu_time : 0;
    else if (clock == CLOCK_PROCESS_CPUTIME_ID)
        value = 0;
    *time = (struct timespec){value / SECOND, value % SECOND};
    return 0;
}

/* rustix calls the vDSO without the C library, so this process's copy of the vDSO gets a jump to `read_clock`. */
void replace_clocks(void)
{
    void *entry = dlsym(dlopen("linux-vdso.so.1", RTLD_LAZY | RTLD_NOLOAD), "__vdso_clock_gettime");
    void *target = read_clock;
    uint8_t jump[12] = {0x48, 0xb8, [10] = 0xff, 0xe0}; /* mov rax, target; jmp rax */
    memcpy(jump + 2, &target, sizeof target);

    int memory = open("/proc/self/mem", O_WRONLY);
    if (!entry || REAL(syscall)(SYS_pwrite64, memory, jump, sizeof jump, entry) != sizeof jump)
        fail("this kernel does not let a process change its vDSO; use real=true");
    REAL(close)(memory);
}

/* For all processes at once, as if their hosts had been suspended. */
void simulator_skip(int64_t duration)
{
    world->now += duration;
}

int64_t time_after(int64_t start, const struct timespec *duration)
{
    if (!duration || duration->tv_sec >= (NEVER - start) / SECOND)
        return NEVER;
    return start + duration->tv_sec * SECOND + duration->tv_nsec;
}

int clock_nanosleep(clockid_t clock, int flags, const struct timespec *time, struct timespec *left)
{
    if (!self)
        return REAL(clock_nanosleep)(clock, flags, time, left);

    if (flags & TIMER_ABSTIME)
        sleep_until(time_after(0, time) - (clock == CLOCK_REALTIME ? EPOCH : 0));
    else
        sleep_until(time_after(world->now, time));
    return 0;
}

int nanosleep(const struct timespec *duration, struct timespec *left)
{
    return self ? clock_nanosleep(CLOCK_MONOTONIC, 0, duration, left) : REAL(nanosleep)(duration, left);
}

static int wait_for_sync(void)
{
    sleep_until(world->now + draw(&world->schedule_random) % SYNC_MAX);
    return 0;
}

int fsync(int file)
{
    return self ? wait_for_sync() : REAL(fsync)(file);
}

int fdatasync(int file)
{
    return self ? wait_for_sync() : REAL(fdatasync)(file);
}

/* The kernel's statistics say how long a thread has waited for a core, in real time. */
int open64(const char *path, int flags, ...)
{
    if (self && !strcmp(path, "/proc/thread-self/schedstat"))
        return errno = ENOENT, -1;

    va_list rest;
    va_start(rest, flags);
    mode_t mode = (flags & O_CREAT) || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(rest, mode_t) : 0;
    va_end(rest);
    return REAL(open64)(path, flags, mode);
}

/* The kernel dates files by the real time, which is later than any virtual one. The S3 server reports these dates. */
int close(int file)
{
    struct stat status;
    if (self && (fcntl(file, F_GETFL) & O_ACCMODE) != O_RDONLY && !fstat(file, &status) && S_ISREG(status.st_mode)) {
        struct timespec times[2] = {{.tv_nsec = UTIME_OMIT}};
        read_clock(CLOCK_REALTIME, &times[1]);
        if (status.st_mtime > times[1].tv_sec)
            futimens(file, times);
    }
    return REAL(close)(file);
}
