"""What an operator does in the guest: follow docs/install.md, inspect units, and run the command line."""

import shlex

from guest import Guest
from support.manual import ROOT
from support.transcript import matches, read_commands

ADMIN = "export TREFOIL_ENDPOINT=192.0.2.1:9440 TREFOIL_TLS_DIR=/root/certs/admin"


class Machine(Guest):
    def __init__(self, port):
        super().__init__(port)
        self.page = read_commands((ROOT / "docs/install.md").read_text())

    def follow(self, heading, block=0, only="", before="", status=0):
        """Runs the commands of a block that contain `only`, each after `before`, and compares their output."""
        commands = [each for each in self.page if (each.heading, each.block) == (heading, block) and only in each.text]
        assert commands, f"block {block} of {heading!r} has no command with {only!r}"

        for command in commands:
            code, output = self.attempt(f"{before}\n{command.text}")
            print(f"$ {command.text}\n{output}", end="", flush=True)
            assert code == status, f"`{command.text}` exited with {code}, not {status}"
            assert not command.shown or matches("\n".join(command.shown), output), f"the page shows {command.shown}"
            command.has_run = True

    def write(self, path, text):
        self.run(f"printf %s {shlex.quote(text)} >{path}")

    def trefoil(self, arguments):
        return self.run(f"{ADMIN}\ntrefoil {arguments}")

    def properties(self, unit):
        return dict(line.split("=", 1) for line in self.run(f"systemctl show --all {unit}").splitlines())

    def expect(self, unit, **expected):
        properties = self.properties(unit)
        found = {name: properties[name] for name in expected}
        assert found == expected, f"{unit} has {found}, not {expected}"

    def wait_until(self, unit, name, value):
        self.wait(f'[ "$(systemctl show {unit} --value --property {name})" = {value} ]')

    def wait_until_serving(self):
        self.wait_until("trefoil", "StatusText", "serving")

    def wait_for_log(self, unit, text):
        self.wait(f"journalctl --unit {unit} | grep --fixed-strings {shlex.quote(text)}")
