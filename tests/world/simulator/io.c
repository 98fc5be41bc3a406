/* Calls that would block on a descriptor give up the turn instead. */

#include "simulator.h"

#include <fcntl.h>
#include <limits.h>
#include <poll.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <sys/stat.h>

static int64_t deadline_in(int milliseconds)
{
    return milliseconds < 0 ? NEVER : world->now + milliseconds * MILLISECOND;
}

/* The scheduler wakes this thread once the descriptor is ready. */
static void watch(int descriptor, uint32_t events)
{
    struct epoll_event event = {events | EPOLLONESHOT, {.u32 = self - world->threads}};
    if (epoll_ctl(READINESS_FD, EPOLL_CTL_MOD, descriptor, &event) &&
        epoll_ctl(READINESS_FD, EPOLL_CTL_ADD, descriptor, &event))
        fail("cannot watch a descriptor");
}

int epoll_wait(int epoll, struct epoll_event *events, int capacity, int timeout)
{
    if (!self)
        return REAL(epoll_wait)(epoll, events, capacity, timeout);

    /* A runtime whose tasks keep yielding must not keep the turn. */
    if (timeout == 0)
        sleep_until(world->now);

    int64_t deadline = deadline_in(timeout);
    int count;
    while (!(count = REAL(epoll_wait)(epoll, events, capacity, 0)) && world->now < deadline) {
        watch(epoll, EPOLLIN);
        wait_for(FOR_IO, deadline);
    }
    return count;
}

int poll(struct pollfd *requests, nfds_t length, int timeout)
{
    if (!self)
        return REAL(poll)(requests, length, timeout);

    int64_t deadline = deadline_in(timeout);
    int count;
    while (!(count = REAL(poll)(requests, length, 0)) && world->now < deadline) {
        /* An instance of its own, since another thread may wait for the same descriptor. */
        int epoll = epoll_create1(EPOLL_CLOEXEC);
        for (nfds_t at = 0; at < length; at++)
            epoll_ctl(epoll, EPOLL_CTL_ADD, requests[at].fd, &(struct epoll_event){.events = requests[at].events});
        watch(epoll, EPOLLIN);
        wait_for(FOR_IO, deadline);
        REAL(close)(epoll);
    }
    return count;
}

bool can_block(int descriptor)
{
    struct stat status;
    return self && !(fcntl(descriptor, F_GETFL) & O_NONBLOCK) && !fstat(descriptor, &status) &&
           (S_ISFIFO(status.st_mode) || S_ISSOCK(status.st_mode));
}

/* Returns false, and sets errno, if the socket's timeout ends first. */
bool await_ready(int descriptor, short events)
{
    struct timeval limit = {0};
    int option = events == POLLIN ? SO_RCVTIMEO : SO_SNDTIMEO;
    getsockopt(descriptor, SOL_SOCKET, option, &limit, &(socklen_t){sizeof limit});

    int timeout = limit.tv_sec * 1000 + (limit.tv_usec + 999) / 1000;
    return poll(&(struct pollfd){descriptor, events, 0}, 1, timeout ?: -1) || (errno = EAGAIN, false);
}

ssize_t read(int descriptor, void *buffer, size_t length)
{
    return can_block(descriptor) && !await_ready(descriptor, POLLIN) ? -1 : REAL(read)(descriptor, buffer, length);
}

ssize_t recv(int socket, void *buffer, size_t length, int flags)
{
    return can_block(socket) && !await_ready(socket, POLLIN) ? -1 : REAL(recv)(socket, buffer, length, flags);
}

/* The root's output goes to a reader outside the simulation, and is awaited in real time. */
ssize_t write(int descriptor, const void *buffer, size_t length)
{
    if (!can_block(descriptor) || (descriptor <= STDERR_FILENO && self->pid == world->root))
        return REAL(write)(descriptor, buffer, length);

    /* A pipe that is ready has room for PIPE_BUF bytes. */
    length = length < PIPE_BUF ? length : PIPE_BUF;
    return await_ready(descriptor, POLLOUT) ? REAL(write)(descriptor, buffer, length) : -1;
}

ssize_t send(int socket, const void *buffer, size_t length, int flags)
{
    if (can_block(socket) && !await_ready(socket, POLLOUT))
        return -1;
    return REAL(send)(socket, buffer, length, flags | MSG_DONTWAIT);
}
