/* The start and the end of the root process and of its children, and signals to these. */

#include "simulator.h"

#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <netinet/in.h>
#include <signal.h>
#include <spawn.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/personality.h>
#include <sys/prctl.h>
#include <sys/wait.h>

/* Leaves room to subtract from the monotonic time. */
#define UPTIME (86400 * SECOND)

/* Makes two calls succeed without effect, which rustix makes without the C library: TCP options, which the sockets of
 * sockets.c lack, and lowering a priority, which would slow down the whole simulation on a busy machine. */
static void ignore_raw_calls(void)
{
    struct sock_filter filter[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ, SYS_setpriority, 3, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ, SYS_setsockopt, 0, 3),
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, args[1])),
        BPF_JUMP(BPF_JMP | BPF_JEQ, IPPROTO_TCP, 0, 1),
        BPF_STMT(BPF_RET, SECCOMP_RET_ERRNO | 0),
        BPF_STMT(BPF_RET, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog program = {sizeof filter / sizeof *filter, filter};
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) || prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program))
        fail("this kernel has no seccomp filters; use real=true");
}

static void map_world(void)
{
    world = mmap(NULL, sizeof *world, PROT_READ | PROT_WRITE, MAP_SHARED, WORLD_FD, 0);
    if (world == MAP_FAILED)
        fail("cannot map the shared memory");
}

static void start_root(uint64_t seed, char **arguments)
{
    /* Some locks hash their address. */
    int persona = personality(0xffffffff);
    if (!(persona & ADDR_NO_RANDOMIZE) && personality(persona | ADDR_NO_RANDOMIZE) >= 0)
        execv("/proc/self/exe", arguments);

    if (dup2(memfd_create("world", MFD_CLOEXEC), WORLD_FD) < 0 || ftruncate(WORLD_FD, sizeof *world) ||
        dup2(epoll_create1(EPOLL_CLOEXEC), READINESS_FD) < 0)
        fail("cannot create the shared descriptors");
    ignore_raw_calls();

    map_world();
    world->now = UPTIME;
    world->schedule_random = draw(&seed);
    world->data_random = draw(&seed);
    world->root = getpid();
    run_process(add_thread(world->root));
}

__attribute__((constructor)) static void start(int count, char **arguments)
{
    (void)count;
    const char *seed = getenv("SIMULATOR_SEED");
    if (!seed)
        fail("SIMULATOR_SEED is not set");

    if (fcntl(WORLD_FD, F_GETFD) < 0)
        start_root(strtoull(seed, NULL, 10), arguments);
    else
        map_world();
    replace_clocks();

    while (__atomic_load_n(&world->running_pid, __ATOMIC_ACQUIRE) != getpid())
        usleep(50);
    self = &world->threads[world->running];
}

__attribute__((destructor)) static void report(void)
{
    if (getpid() == world->root)
        dprintf(STDERR_FILENO, "schedule: %" PRIu64 " %016" PRIx64 "\n", world->steps, world->hash);
}

/* A child keeps the turn while it ends. This thread, which is outside the simulation, then passes the turn on. */
static void *watch_child(void *argument)
{
    pid_t child = (intptr_t)argument;
    siginfo_t info;
    while (waitid(P_PID, child, &info, WEXITED | WNOWAIT) && errno == EINTR)
        ;
    for (int tries = 0; __atomic_load_n(&world->running_pid, __ATOMIC_ACQUIRE) != child; tries++) {
        if (tries == 100000)
            fail("a process was ended from outside the simulation");
        usleep(100);
    }

    EACH_THREAD(thread) {
        if (thread->pid == child)
            thread->pid = 0;
    }
    wake(world->root, FOR_CHILD, INT_MAX);
    world->exiting_tid = gettid();
    pass_turn();
    return NULL;
}

int posix_spawnp(pid_t *child, const char *file, const posix_spawn_file_actions_t *actions,
                 const posix_spawnattr_t *attributes, char *const arguments[], char *const environment[])
{
    if (!self || self->pid != world->root)
        fail("only the root process can start others");

    int error = REAL(posix_spawnp)(child, file, actions, attributes, arguments, environment);
    if (error)
        return error;

    pthread_t watcher;
    if (REAL(pthread_create)(&watcher, NULL, watch_child, (void *)(intptr_t)*child) || pthread_detach(watcher))
        fail("cannot create a thread");
    run_process(add_thread(*child));
    await_turn();
    return 0;
}

pid_t fork(void)
{
    fail("fork is not supported; start programs by an absolute path, and without pre_exec");
}

pid_t waitpid(pid_t child, int *status, int options)
{
    pid_t ended;
    while (!(ended = REAL(waitpid)(child, status, options | WNOHANG)) && !(options & WNOHANG))
        wait_for(FOR_CHILD, NEVER);
    return ended;
}

int kill(pid_t pid, int signal)
{
    struct thread *first = NULL;
    EACH_THREAD(thread) {
        if (thread->pid != pid)
            continue;
        first = first ?: thread;
        if (signal == SIGSTOP || signal == SIGCONT)
            thread->is_paused = signal == SIGSTOP;
    }
    if (!first || !signal)
        return REAL(kill)(pid, signal);

    if (signal == SIGKILL) {
        run_process(first);
        REAL(kill)(pid, signal);
        await_turn();
    } else if (signal != SIGSTOP && signal != SIGCONT) {
        first->pending_signal = signal;
        first->deadline = 0;
    }
    return 0;
}
