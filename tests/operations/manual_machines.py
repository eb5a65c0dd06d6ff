"""The machines of the how-to pages for operators, as network namespaces that run the pages' commands.

The machines share one directory for /etc/stretto, so copying a file needs no step. A stand-in for `systemctl` runs the unit's `ExecStart`.
"""

import os
import re
import shlex
import subprocess
import textwrap
from pathlib import Path

from stretto.core.config import load_config
from stretto.lab.torture.namespaces import host_address, replica_port
from support.waiting import wait_for

ROOT = Path(__file__).parents[2]
SUBNET = host_address(0).removesuffix("1")
SHELL_TOOLS = ("curl", "df", "du", "mkdir", "mv", "rm")


def section(link):
    """The text of `PAGE` or `PAGE#Heading`, relative to the how-to pages."""
    page, _, heading = link.partition("#")
    text = (ROOT / "docs" / "how-to" / f"{page}.md").read_text(encoding="utf-8")
    return text.split(f"\n## {heading}\n")[1].partition("\n## ")[0] if heading else text


def blocks(link, language):
    found = re.findall(rf"```{language}\n(.*?) *```", section(link), re.DOTALL)
    assert found, f"{link} has no block of {language}"
    return [textwrap.dedent(block) for block in found]


def commands(link):
    return "".join(blocks(link, "sh")).splitlines()


class Machines:
    """Machine N is 10.0.0.N on the pages."""

    def __init__(self, network, directory, start_stretto):
        self.directory = directory
        self.unit_file = (ROOT / "deploy" / "stretto@.service").read_text(encoding="utf-8")
        self.replicas = {}
        self._network = network
        self._start_stretto = start_stretto
        (directory / "lib").mkdir()

    def localise(self, text):
        return text.replace("10.0.0.", SUBNET).replace("/etc/stretto", ".").replace("/var/lib/stretto", "lib")

    def data(self, machine):
        return self.directory / "lib" / f"{SUBNET}{machine}:7000"

    def log(self, machine):
        return self.directory / f"{machine}.log"

    def members(self):
        return [int(replica.host.removeprefix(SUBNET)) for replica in load_config(self.directory / "cluster.toml").replicas]

    def follow(self, link):
        """Run all commands of a page or section, and return the output of the last."""
        return self.run(*commands(link))

    def run(self, *lines):
        """Run each line where its comment says, or else on machine 1, and return the output of the last."""
        for line in lines:
            command, _, where = line.partition("    # on ")
            for machine in self.members() if where == "each machine" else [int(where.removeprefix("10.0.0.") or 1)]:
                output = self.run_on(machine, command)
        return output

    def run_on(self, machine, command):
        """Run a command with the machine's own address, and require success. Checks are retried, as a busy machine needs."""
        command = command.replace("10.0.0.1", f"10.0.0.{machine}")
        if command.startswith("systemctl "):
            return self._systemctl(machine, command)
        is_check = command.startswith(("until ", "stretto status", "curl "))
        command = command.removeprefix("until ").removesuffix("; do sleep 1; done")
        outputs = []

        def succeeds():
            status, output = self.attempt(machine, command)
            outputs.append(output)
            assert status == 0 or is_check, f"{command}: {output}"
            return status == 0

        wait_for(succeeds, command)
        return outputs[-1]

    def attempt(self, machine, command, **options):
        """The exit status and output of a command."""
        command, _, pattern = command.partition(" | grep ")
        process = self.start(machine, command, **options)
        output = "".join(process.communicate(timeout=120))
        print(f"{machine}$ {command}\n{output[:2_000]}")
        matches = re.search(self.localise(pattern.strip("'")), output, re.MULTILINE)
        return process.returncode or int(not matches), output

    def start(self, machine, command, **options):
        words = shlex.split(self.localise(command))
        environment = os.environ | {"no_proxy": "127.0.0.1"}
        if "=" in words[0]:
            name, value = words.pop(0).split("=")
            environment[name] = value
        options |= {"cwd": self.directory, "env": environment}
        with self._network.entered(replica_port(machine - 1)):
            if words[0] == "stretto":
                return self._start_stretto(*words[1:], **options)
            assert words[0] in SHELL_TOOLS, command
            assert not any(word.startswith("/") for word in words), f"{command} leaves the test's directory"
            shell = ["sh", "-c", self.localise(command)]
            return subprocess.Popen(shell, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, **options)

    def crash(self, machine):
        process = self.replicas.pop(machine)
        process.kill()
        process.wait(60)

    def _systemctl(self, machine, command):
        action, address = re.fullmatch(r"systemctl (start|stop|enable --now|disable --now) stretto@(\S+)", command).groups()
        if action in ("start", "enable --now"):
            assert machine not in self.replicas
            line = re.findall(r"^ExecStart=/opt/stretto/bin/(.+)", self.unit_file, re.MULTILINE)[-1]
            self.replicas[machine] = self.start(machine, f"{line.replace('%i', address)} --log {self.log(machine)}")
        elif process := self.replicas.pop(machine, None):
            process.terminate()
            assert process.wait(60) == 0
        return ""
