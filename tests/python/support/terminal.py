"""Runs a program on a pseudo-terminal, and types into it."""

import contextlib
import fcntl
import os
import pty
import re
import select
import struct
import subprocess
import termios
import time

PATIENCE_S = 60
ESCAPE_SEQUENCE = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]|[\r\a]")


class Terminal:
    """The user's side of a terminal. `written` is everything that the program wrote."""

    def __init__(self, descriptor, process):
        self.descriptor, self.process = descriptor, process
        self.written, self.consumed = b"", 0

    def type(self, keys):
        os.write(self.descriptor, keys.encode())

    def unread(self, wait_s=0.1):
        """The text after the last match of `expect`, without escape sequences."""
        if select.select([self.descriptor], [], [], wait_s)[0]:
            self.written += os.read(self.descriptor, 1 << 16)
        return ESCAPE_SEQUENCE.sub("", self.written.decode(errors="ignore"))[self.consumed :]

    def expect(self, pattern):
        """Waits for a regular expression, and returns the text up to the end of its match."""
        deadline = time.monotonic() + PATIENCE_S
        while not (match := re.search(pattern, text := self.unread())):
            assert time.monotonic() < deadline and self.process.poll() is None, f"no {pattern!r} in {text!r}"
        self.consumed += match.end()
        return text[: match.end()]

    def is_raw(self):
        """Whether the program reads single keys, so that Ctrl-C is no signal."""
        return not termios.tcgetattr(self.descriptor)[3] & termios.ISIG

    def exit_code(self):
        deadline = time.monotonic() + PATIENCE_S
        while self.process.poll() is None:
            assert time.monotonic() < deadline, f"the program does not exit: {self.unread()!r}"
            self.unread()
        return self.process.returncode


@contextlib.contextmanager
def terminal(command, **variables):
    """Runs the command with a new controlling terminal of 200 columns."""
    user, program = pty.openpty()
    fcntl.ioctl(program, termios.TIOCSWINSZ, struct.pack("HHHH", 50, 200, 0, 0))
    # Ctrl-C must not discard output that the test has yet to read.
    settings = termios.tcgetattr(program)
    settings[3] |= termios.NOFLSH
    termios.tcsetattr(program, termios.TCSANOW, settings)
    process = subprocess.Popen(
        command,
        stdin=program,
        stdout=program,
        stderr=program,
        env={**os.environ, "TERM": "xterm", **variables},
        start_new_session=True,
        preexec_fn=lambda: fcntl.ioctl(0, termios.TIOCSCTTY, 0),
    )
    try:
        yield Terminal(user, process)
    finally:
        process.kill()
        process.wait()
        os.close(user)
        os.close(program)
