/* Passes one turn among the threads of all processes, and advances the time when none of them can run. */

#include "simulator.h"

#include <linux/futex.h>
#include <signal.h>
#include <stdio.h>
#include <sys/epoll.h>

/* The virtual duration of a turn. */
#define STEP (5 * MICROSECOND)

#define EVENTS_MAX 64

struct world *world;
__thread struct thread *self;

_Noreturn void fail(const char *reason)
{
    dprintf(STDERR_FILENO, "simulator: %s\n", reason);
    _exit(70);
}

/* SplitMix64. */
uint64_t draw(uint64_t *generator)
{
    uint64_t value = *generator += 0x9e3779b97f4a7c15;
    value = (value ^ value >> 30) * 0xbf58476d1ce4e5b9;
    value = (value ^ value >> 27) * 0x94d049bb133111eb;
    return value ^ value >> 31;
}

struct thread *add_thread(pid_t pid)
{
    int slot = 0;
    while (slot < world->slots_used && world->threads[slot].pid)
        slot++;
    if (slot == THREADS_MAX)
        fail("too many threads");

    world->slots_used += slot == world->slots_used;
    world->threads[slot] = (struct thread){.pid = pid};
    return &world->threads[slot];
}

static void wake_for_io(void)
{
    struct epoll_event events[EVENTS_MAX];
    int count = REAL(epoll_wait)(READINESS_FD, events, EVENTS_MAX, 0);
    for (int at = 0; at < count; at++) {
        struct thread *thread = &world->threads[events[at].data.u32];
        if (thread->awaited == FOR_IO)
            thread->deadline = 0;
    }
    if (count == EVENTS_MAX)
        wake_for_io();
}

static struct thread *choose(void)
{
    struct thread *chosen = NULL;
    uint64_t candidates = 0;
    int64_t earliest = NEVER;
    EACH_THREAD(thread) {
        if (!thread->pid || thread->is_paused)
            continue;
        if (thread->deadline <= world->now && draw(&world->schedule_random) % ++candidates == 0)
            chosen = thread;
        if (thread->deadline < earliest)
            earliest = thread->deadline;
    }
    if (chosen)
        return chosen;

    if (earliest == NEVER)
        fail("deadlock: every thread waits without a deadline");
    world->now = earliest;
    return choose();
}

/* Gives the turn to a process that is about to start or to be killed. */
void run_process(struct thread *first)
{
    world->running = first - world->threads;
    __atomic_store_n(&world->running_pid, first->pid, __ATOMIC_RELEASE);
}

void pass_turn(void)
{
    world->now += STEP;
    wake_for_io();
    struct thread *next = choose();
    next->cpu_time += STEP;
    run_process(next);

    world->steps++;
    world->hash = (world->hash ^ world->now ^ (uint64_t)world->running << 48) * 0x100000001b3;

    __atomic_store_n(&next->turn, 1, __ATOMIC_RELEASE);
    if (next != self)
        REAL(syscall)(SYS_futex, &next->turn, FUTEX_WAKE, 1);
}

void await_turn(void)
{
    /* The main thread, which has no handle, ends its process once the root is gone. */
    static const struct timespec interval = {.tv_sec = 2};
    while (!__atomic_exchange_n(&self->turn, 0, __ATOMIC_ACQUIRE)) {
        long result = REAL(syscall)(SYS_futex, &self->turn, FUTEX_WAIT, 0, self->handle ? NULL : &interval);
        if (result < 0 && errno == ETIMEDOUT && self->pid != world->root && getppid() != world->root)
            _exit(70);
    }

    /* A thread frees its memory after its last turn, which affects the addresses that others get. */
    while (world->exiting_tid && REAL(syscall)(SYS_tkill, world->exiting_tid, 0) == 0)
        usleep(20);
    world->exiting_tid = 0;

    int pending = self->pending_signal;
    self->pending_signal = 0;
    if (pending)
        raise(pending);
}

/* Lets others run. Returns false at the deadline, and true if the thread was woken, which may be spurious. */
bool wait_for(uintptr_t awaited, int64_t deadline)
{
    int error = errno;
    self->awaited = awaited;
    self->deadline = deadline > 0 ? deadline : 1;
    pass_turn();
    await_turn();

    bool is_woken = self->deadline == 0;
    self->deadline = 0;
    errno = error;
    return is_woken;
}

int wake(pid_t pid, uintptr_t awaited, int count)
{
    int woken = 0;
    EACH_THREAD(thread) {
        if (woken < count && thread->pid == pid && thread->awaited == awaited && thread->deadline) {
            thread->deadline = 0;
            woken++;
        }
    }
    return woken;
}

void sleep_until(int64_t deadline)
{
    while (wait_for(FOR_TIME, deadline))
        ;
}
