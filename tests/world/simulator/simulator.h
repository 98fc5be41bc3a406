/* What the parts of the simulator share. mod.rs explains the design. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <pthread.h>
#include <stdbool.h>
#include <stdint.h>
#include <sys/syscall.h>
#include <unistd.h>

#pragma GCC visibility push(hidden)

#define THREADS_MAX 4096

/* Every process inherits these: the memory of `world`, and an epoll instance with all descriptors that are awaited. */
#define WORLD_FD 900
#define READINESS_FD 901

#define MICROSECOND 1000LL
#define MILLISECOND 1000000LL
#define SECOND 1000000000LL
#define NEVER INT64_MAX

/* What a thread waits for, unless it is the address of a futex or of another thread. */
enum { FOR_TIME, FOR_IO, FOR_CHILD };

struct thread {
    /* A futex, which is set when the thread may run. */
    uint32_t turn;
    /* 0 in a free slot. */
    pid_t pid;
    pthread_t handle;
    uintptr_t awaited;
    /* It can run from this time on. Waking a thread sets it to 0. */
    int64_t deadline;
    int64_t cpu_time;
    int pending_signal;
    bool is_paused;
};

/* Only the thread that has the turn changes it. Times are nanoseconds of the virtual monotonic clock. */
struct world {
    int64_t now;
    /* Separate generators, so that a request for random bytes does not change the schedule. */
    uint64_t schedule_random, data_random;
    uint64_t steps, hash;
    pid_t root, running_pid, exiting_tid;
    int running, slots_used;
    uint16_t ports_used;
    struct thread threads[THREADS_MAX];
};

extern struct world *world;

/* Null in a thread outside the simulation. */
extern __thread struct thread *self __attribute__((tls_model("initial-exec")));

#define EACH_THREAD(name) for (struct thread *name = world->threads; name < world->threads + world->slots_used; name++)

/* The C library's function of that name. */
#define REAL(name) ({ static __typeof__(name) *real; real ?: (real = dlsym(RTLD_NEXT, #name)); })

/* scheduler.c */
_Noreturn void fail(const char *reason);
uint64_t draw(uint64_t *generator);
struct thread *add_thread(pid_t pid);
void await_turn(void);
void pass_turn(void);
void run_process(struct thread *first);
bool wait_for(uintptr_t awaited, int64_t deadline);
int wake(pid_t pid, uintptr_t awaited, int count);
void sleep_until(int64_t deadline);

/* io.c */
bool can_block(int descriptor);
bool await_ready(int descriptor, short events);

/* clocks.c */
void replace_clocks(void);
int64_t time_after(int64_t start, const struct timespec *duration);

#pragma GCC visibility pop
