/* Replaces IPv4 sockets with abstract Unix sockets. These deliver at once, whereas TCP has timers in real time. Their
 * names include the root's ID, so a simulation has every port to itself and can reach nothing outside. */

#include "simulator.h"

#include <netinet/in.h>
#include <poll.h>
#include <string.h>
#include <sys/socket.h>

#define EPHEMERAL_FIRST 32768
#define EPHEMERAL_COUNT 28000

/* A sockaddr_un whose path starts with a zero byte. */
struct __attribute__((packed)) name {
    sa_family_t family;
    char zero;
    pid_t root;
    in_addr_t host;
    in_port_t port;
};

static struct name name_of(in_addr_t host, in_port_t port)
{
    return (struct name){AF_UNIX, 0, world->root, host, port};
}

int socket(int domain, int type, int protocol)
{
    if (domain == AF_INET6)
        return errno = EAFNOSUPPORT, -1;
    return domain == AF_INET ? REAL(socket)(AF_UNIX, type, 0) : REAL(socket)(domain, type, protocol);
}

static int bind_to(int socket, in_addr_t host, in_port_t port)
{
    int result;
    do {
        struct name name = name_of(host, port ?: htons(EPHEMERAL_FIRST + world->ports_used++ % EPHEMERAL_COUNT));
        result = REAL(bind)(socket, (void *)&name, sizeof name);
    } while (result && !port && errno == EADDRINUSE);
    return result;
}

int bind(int socket, __CONST_SOCKADDR_ARG argument, socklen_t length)
{
    const struct sockaddr_in *address = argument.__sockaddr_in__;
    if (address->sin_family != AF_INET)
        return REAL(bind)(socket, argument, length);
    return bind_to(socket, address->sin_addr.s_addr, address->sin_port);
}

int connect(int socket, __CONST_SOCKADDR_ARG argument, socklen_t length)
{
    const struct sockaddr_in *address = argument.__sockaddr_in__;
    if (address->sin_family != AF_INET)
        return REAL(connect)(socket, argument, length);

    /* Fails if the caller has bound the socket. */
    bind_to(socket, htonl(INADDR_LOOPBACK), 0);

    struct name name = name_of(address->sin_addr.s_addr, address->sin_port);
    int result = REAL(connect)(socket, (void *)&name, sizeof name);
    if (result == 0 || errno != ECONNREFUSED)
        return result;

    name.host = INADDR_ANY;
    return REAL(connect)(socket, (void *)&name, sizeof name);
}

static int get_address(__typeof__(getsockname) *get, int socket, __SOCKADDR_ARG result, socklen_t *length)
{
    struct name name;
    socklen_t name_length = sizeof name;
    if (get(socket, (void *)&name, &name_length) || name_length != sizeof name || name.root != world->root)
        return get(socket, result, length);

    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = name.port, .sin_addr = {name.host}};
    memcpy(result.__sockaddr__, &address, *length < sizeof address ? *length : sizeof address);
    *length = sizeof address;
    return 0;
}

int getsockname(int socket, __SOCKADDR_ARG address, socklen_t *length)
{
    return get_address(REAL(getsockname), socket, address, length);
}

int getpeername(int socket, __SOCKADDR_ARG address, socklen_t *length)
{
    return get_address(REAL(getpeername), socket, address, length);
}

int accept4(int listener, __SOCKADDR_ARG address, socklen_t *length, int flags)
{
    if (can_block(listener) && !await_ready(listener, POLLIN))
        return -1;

    int socket = REAL(accept4)(listener, NULL, NULL, flags);
    if (socket >= 0 && address.__sockaddr__)
        getpeername(socket, address, length);
    return socket;
}
