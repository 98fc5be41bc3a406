/* Threads, futexes and random bytes. */

#include "simulator.h"

#include <limits.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <stdlib.h>
#include <sys/random.h>

/* After waking another, a thread loses its turn once in so many times, and is stalled once in so many. */
#define PREEMPTED_ONE_IN 4
#define STALLED_ONE_IN 500
#define STALL_MAX (10 * MILLISECOND)

struct start {
    void *(*routine)(void *);
    void *argument;
    struct thread *thread;
};

static pthread_key_t exit_key;

/* Registers itself again until the last round, so that the other destructors run within the thread's turn. */
static void on_thread_exit(void *round)
{
    if ((uintptr_t)round < PTHREAD_DESTRUCTOR_ITERATIONS) {
        pthread_setspecific(exit_key, (char *)round + 1);
        return;
    }

    wake(self->pid, (uintptr_t)self, INT_MAX);
    self->pid = 0;
    self = NULL;
    world->exiting_tid = gettid();
    pass_turn();
}

__attribute__((constructor)) static void create_exit_key(void)
{
    pthread_key_create(&exit_key, on_thread_exit);
}

static void *run_thread(void *argument)
{
    struct start start = *(struct start *)argument;
    self = start.thread;
    await_turn();

    free(argument);
    pthread_setspecific(exit_key, (void *)1);
    return start.routine(start.argument);
}

int pthread_create(pthread_t *handle, const pthread_attr_t *attributes, void *(*routine)(void *), void *argument)
{
    if (!self)
        return REAL(pthread_create)(handle, attributes, routine, argument);

    struct start *start = malloc(sizeof *start);
    *start = (struct start){routine, argument, add_thread(self->pid)};
    if (REAL(pthread_create)(handle, attributes, run_thread, start))
        fail("cannot create a thread");
    start->thread->handle = *handle;
    return 0;
}

int pthread_join(pthread_t handle, void **result)
{
    if (self) {
        EACH_THREAD(thread) {
            while (thread->pid == self->pid && thread->handle == handle)
                wait_for((uintptr_t)thread, NEVER);
        }
    }
    return REAL(pthread_join)(handle, result);
}

int sched_yield(void)
{
    if (self)
        sleep_until(world->now);
    return 0;
}

/* Every machine has two processors. */
int sched_getaffinity(pid_t pid, size_t size, cpu_set_t *set)
{
    (void)pid;
    CPU_ZERO_S(size, set);
    CPU_SET_S(0, size, set);
    CPU_SET_S(1, size, set);
    return 0;
}

static void maybe_preempt(void)
{
    uint64_t luck = draw(&world->schedule_random);
    if (luck % STALLED_ONE_IN == 0)
        sleep_until(world->now + draw(&world->schedule_random) % STALL_MAX);
    else if (luck % PREEMPTED_ONE_IN == 0)
        sleep_until(world->now);
}

static long futex(uint32_t *word, int operation, uint32_t value, const struct timespec *timeout)
{
    operation &= ~FUTEX_PRIVATE_FLAG;
    if (operation == FUTEX_WAKE) {
        int woken = wake(self->pid, (uintptr_t)word, value);
        maybe_preempt();
        return woken;
    }
    if (operation != FUTEX_WAIT && operation != FUTEX_WAIT_BITSET)
        fail("unsupported futex operation");

    if (*word != value)
        return errno = EAGAIN, -1;
    if (!wait_for((uintptr_t)word, time_after(operation == FUTEX_WAIT ? world->now : 0, timeout)))
        return errno = ETIMEDOUT, -1;
    return 0;
}

ssize_t getrandom(void *buffer, size_t length, unsigned flags)
{
    if (!self)
        return REAL(getrandom)(buffer, length, flags);

    for (size_t at = 0; at < length; at++)
        ((uint8_t *)buffer)[at] = draw(&world->data_random);
    return length;
}

long syscall(long number, ...)
{
    long word[6];
    va_list arguments;
    va_start(arguments, number);
    for (int at = 0; at < 6; at++)
        word[at] = va_arg(arguments, long);
    va_end(arguments);

    if (self && number == SYS_futex)
        return futex((uint32_t *)word[0], word[1], word[2], (const struct timespec *)word[3]);
    if (self && number == SYS_getrandom)
        return getrandom((void *)word[0], word[1], word[2]);
    return REAL(syscall)(number, word[0], word[1], word[2], word[3], word[4], word[5]);
}
