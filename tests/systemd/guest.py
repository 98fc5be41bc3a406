"""A minimal Debian that boots to systemd under QEMU. It has no network device, and takes commands on a serial port."""

import base64
import contextlib
import hashlib
import os
import shutil
import socket
import subprocess
import tempfile
from pathlib import Path

from support.manual import TARGET

KEYRING = "/usr/share/keyrings/debian-archive-keyring.gpg"
HOST_PACKAGES = ["qemu-system-x86", "debootstrap", "debian-archive-keyring", "e2fsprogs"]
GUEST_PACKAGES = "systemd-sysv,dbus,udev,sudo,iproute2,initramfs-tools,linux-image-cloud-amd64"

# The time limit of the boot and of each command. The processor is emulated.
COMMAND_SECONDS = 1200

# The time limit of a wait, by the guest's clock.
WAIT_SECONDS = 120

# Reads one script per line, and answers with its exit code and output. Both texts are in Base64.
AGENT = """#!/bin/bash
exec <>/dev/ttyS1 >&0
stty raw -echo
echo ready
while read -r script; do
    bash -euo pipefail -c "$(base64 -d <<<"$script")" </dev/null >/run/output 2>&1
    echo "$? $(base64 -w 0 /run/output)"
done
"""

AGENT_UNIT = """[Service]
User=root
WorkingDirectory=/root
Environment=LANG=C.UTF-8
ExecStart=/bin/bash /agent
"""

# Units that only cost time. The timers would all fire when a test sets the clock.
MASKED = ["getty.target", "apt-daily.timer", "apt-daily-upgrade.timer", "dpkg-db-backup.timer", "fstrim.timer"]
MASKED += ["systemd-udev-trigger.service", "ldconfig.service", "modprobe@.service"]


def run(*command, **options):
    subprocess.run(command, check=True, stdin=subprocess.DEVNULL, **options)


def install_tools():
    if all(map(shutil.which, ["qemu-system-x86_64", "debootstrap", "mke2fs"])) and Path(KEYRING).exists():
        return

    environment = os.environ | {"DEBIAN_FRONTEND": "noninteractive"}
    run("apt-get", "update", "-qq")
    run("apt-get", "install", "-qq", "--no-install-recommends", *HOST_PACKAGES, env=environment)


def root_archive(suite):
    """A tar file of the root directory, which is built once from debootstrap's default mirror."""
    digest = hashlib.sha256(GUEST_PACKAGES.encode()).hexdigest()[:8]
    archive = TARGET.absolute() / "ci/systemd" / f"{suite}-{digest}.tar"
    if archive.exists():
        return archive

    archive.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=archive.parent) as directory:
        root = Path(directory) / "root"
        options = ["--variant=minbase", f"--keyring={KEYRING}", f"--include={GUEST_PACKAGES}"]
        # The namespace keeps an interrupted run from leaving mounts behind.
        run("unshare", "--mount", "debootstrap", *options, suite, root)

        unused = [f"--exclude=./{tree}/*" for tree in ("dev", "var/cache/apt", "var/lib/apt/lists", "usr/share/locale")]
        run("tar", "-C", root, "--numeric-owner", *unused, "-cf", root.with_suffix(".tar"), ".")
        root.with_suffix(".tar").rename(archive)
    return archive


def make_disk(directory, suite, home):
    root = directory / "root"
    root.mkdir()
    run("tar", "-C", root, "--numeric-owner", "-xf", root_archive(suite))

    shutil.copytree(home, root / "root", dirs_exist_ok=True)
    (root / "agent").write_text(AGENT)
    (root / "etc/systemd/system/agent.service").write_text(AGENT_UNIT)
    (root / "etc/hostname").write_text("node-1\n")
    (root / "etc/hosts").write_text("127.0.0.1 localhost node-1\n")
    (root / "etc/resolv.conf").write_text("")

    run("mke2fs", "-q", "-t", "ext4", "-d", root, directory / "disk", "8G", stdout=subprocess.DEVNULL)


class Guest:
    """A root shell in the running machine."""

    def __init__(self, port):
        self.port = port

    def attempt(self, script):
        """Runs a bash script; returns its exit code, and its output and errors as one text."""
        self.port.write(base64.b64encode(script.encode()) + b"\n")
        self.port.flush()

        answer = self.port.readline()
        assert answer, f"the guest has stopped during:\n{script}"
        code, output = answer.split(b" ")
        return int(code), base64.b64decode(output).decode(errors="replace")

    def run(self, script):
        """Runs a script that must succeed; returns its output."""
        code, output = self.attempt(script)
        assert code == 0, f"exit code {code}:\n{script}\n{output}"
        return output

    def wait(self, condition):
        """Repeats a command until it succeeds."""
        self.run(f"until {condition}; do [ $SECONDS -lt {WAIT_SECONDS} ]; sleep 1; done")


@contextlib.contextmanager
def boot(directory, suite, home):
    """Boots a new machine whose files are in `directory`, with a copy of the directory `home` as /root."""
    install_tools()
    make_disk(directory, suite, home)

    kernel = ["root=/dev/vda", "rw", "console=ttyS0", "quiet", "panic=-1", "mitigations=off", "no_timer_check"]
    # With fixed addresses, the emulator can reuse translated code.
    kernel += ["norandmaps", "nokaslr", "cryptomgr.notests", "init_on_alloc=0", "audit=0", "fsck.mode=skip"]
    kernel += ["systemd.wants=agent.service", "systemd.setenv=AWS_EC2_METADATA_DISABLED=true"]
    kernel += [f"systemd.mask={unit}" for unit in MASKED]

    ours, theirs = socket.socketpair()
    ours.settimeout(COMMAND_SECONDS)
    command = ["qemu-system-x86_64", "-nodefaults", "-display", "none", "-nic", "none", "-no-reboot"]
    command += ["-accel", "tcg", "-cpu", "Westmere", "-smp", "1", "-m", "3G", "-device", "virtio-rng"]
    # The guest's clock counts instructions while it is busy, so a loaded host causes no timeouts inside it.
    command += ["-icount", "shift=0"]
    command += ["-kernel", "root/vmlinuz", "-initrd", "root/initrd.img", "-append", " ".join(kernel)]
    command += ["-drive", "file=disk,format=raw,if=virtio,cache=unsafe", "-serial", "file:console"]
    command += ["-chardev", f"socket,id=agent,fd={theirs.fileno()}", "-serial", "chardev:agent"]

    (directory / "console").touch()
    with ours, subprocess.Popen(command, cwd=directory, stdin=subprocess.DEVNULL, pass_fds=[theirs.fileno()]) as qemu:
        theirs.close()
        try:
            port = ours.makefile("rwb")
            assert port.readline().endswith(b"ready\n"), "the guest did not boot"
            yield Guest(port)
        except BaseException:
            print("---- the guest's console", (directory / "console").read_text(errors="replace")[-3000:], sep="\n")
            raise
        finally:
            qemu.kill()
