"""Makes gRPC cooperate with gevent, and refuses the uses of greenlets that would hang.

Once `threading` is patched, the client's threads are greenlets, and a blocking gRPC call in one stops all others.
"""

import functools
import importlib
import sys

from .errors import ConfigurationError

# Each waiting call occupies a thread of gevent's pool, which starts them on demand. With its default of 10, the calls
# to one frozen node would hold up all others.
POOL_THREADS_MAX = 1024


def adapt_to_greenlets(is_async: bool) -> None:
    eventlet = sys.modules.get("eventlet.patcher")
    if eventlet and eventlet.is_monkey_patched("thread"):
        raise ConfigurationError("eventlet has patched threading, which gRPC does not support; use gevent or threads")

    gevent = sys.modules.get("gevent.monkey")
    if gevent and gevent.is_module_patched("threading"):
        if is_async:
            raise ConfigurationError("gevent has patched threading, which connect_async does not support; use connect")
        _init_gevent()


@functools.cache
def _init_gevent() -> None:
    importlib.import_module("grpc.experimental.gevent").init_gevent()
    pool = importlib.import_module("gevent").get_hub().threadpool
    pool.maxsize = max(pool.maxsize, POOL_THREADS_MAX)
