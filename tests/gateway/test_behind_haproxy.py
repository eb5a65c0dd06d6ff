"""Lock holders, queue workers and a stream behind HAProxy, while its three gateways restart and freeze one at a time."""

import asyncio
import json
import os
import shutil
import signal
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException
from random import Random

import pytest
from gateway_services import Desk

import stretto
from stretto.batteries import NoJob, NotLocked, Queues, hold, hold_async, take, take_async
from stretto.client.http.wire import HEARTBEAT_S
from stretto.runtime.net.ports import free_ports
from support.hosting import local_config, patient
from support.http_gateways import Gateway, running_gateway
from support.waiting import wait_for

pytestmark = [pytest.mark.processes, pytest.mark.release, pytest.mark.thorough]

SEED = int(os.environ.get("SEED", "1"))
SECONDS = 120
LEASE_S = 10

HAPROXY = """
global
    maxconn 400
defaults
    mode http
    option redispatch
    timeout connect 2s
    timeout client 30s
    timeout server 30s
listen gateways
    bind 127.0.0.1:{}
    balance roundrobin
    option httpchk GET /readyz
    server a 127.0.0.1:{} check
    server b 127.0.0.1:{} check
    server c 127.0.0.1:{} check
"""


@contextmanager
def haproxy(folder, port, gateway_ports):
    def is_ready():
        with suppress(ConnectionError):
            return proxy.status("/readyz") == 200

    (folder / "haproxy.cfg").write_text(HAPROXY.format(port, *gateway_ports))
    with subprocess.Popen(["haproxy", "-db", "-q", "-f", folder / "haproxy.cfg"]) as process:
        try:
            proxy = Gateway(f"http://127.0.0.1:{port}", process)
            wait_for(is_ready, "HAProxy serves")
            yield proxy
        finally:
            process.kill()


class Programs:
    """Each public method is one program, which runs until `is_over`. A lost lock or job raises."""

    def __init__(self, proxy):
        self.proxy = proxy
        self.is_over = threading.Event()
        self.turns, self.jobs, self.events = [], [], []
        self.last_id = None

    def lead(self, name):
        with stretto.connect(self.proxy.url) as cluster, hold(cluster, name) as lock:
            while not self.is_over.wait(0.05):
                lock.check()

    async def lead_async(self, name):
        async with stretto.connect_async(self.proxy.url) as cluster, hold_async(cluster, name) as lock:
            while not self.is_over.is_set():
                lock.check()
                await asyncio.sleep(0.05)

    def compete(self, random):
        with stretto.connect(self.proxy.url) as cluster:
            while not self.is_over.is_set():
                with ExitStack() as block:
                    try:
                        lock = block.enter_context(hold(cluster, "contended", timeout=5))
                    except NotLocked, stretto.OutcomeUnknown:
                        continue
                    self.turns.append(lock.token)
                    time.sleep(duration_s(random))
                    self.turns.append(lock.token)

    def work(self, random):
        with stretto.connect(self.proxy.url) as cluster:
            while not self.is_over.is_set():
                with ExitStack() as block:
                    try:
                        job = block.enter_context(take(cluster, "jobs", LEASE_S, timeout=5))
                    except NoJob, stretto.OutcomeUnknown:
                        continue
                    self.jobs.append(int(job.value))
                    time.sleep(duration_s(random))

    async def work_async(self, random):
        async with stretto.connect_async(self.proxy.url) as cluster:
            while not self.is_over.is_set():
                async with AsyncExitStack() as block:
                    try:
                        job = await block.enter_async_context(take_async(cluster, "jobs", LEASE_S, timeout=5))
                    except NoJob, stretto.OutcomeUnknown:
                        continue
                    self.jobs.append(int(job.value))
                    await asyncio.sleep(duration_s(random))

    def follow(self):
        """Read as an EventSource does: a message counts at its empty line, and a reconnection carries the last id."""
        while not self.is_over.wait(0.5):
            connection = HTTPConnection("127.0.0.1", self.proxy.port, timeout=2 * HEARTBEAT_S)
            with suppress(OSError, HTTPException), closing(connection):
                resume = {"Last-Event-ID": self.last_id} if self.last_id else {}
                connection.request("GET", "/events?topic=news", headers={"Accept": "text/event-stream", **resume})
                with connection.getresponse() as response:
                    assert response.status in (200, 502, 503, 504)
                    if response.status == 200:
                        self._read(response)

    def _read(self, response):
        fields = {}
        while not self.is_over.is_set() and (line := response.readline().decode()):
            name, _, value = line.rstrip("\n").partition(": ")
            fields[name] = value
            if line == "\n":
                self.last_id = fields.get("id", self.last_id)
                if "data" in fields and "event" not in fields:
                    self.events.append(json.loads(fields["data"])["value"])
                fields = {}


def duration_s(random):
    """Most blocks are short, and some need a renewal."""
    return random.uniform(0, 0.3 if random.random() < 0.9 else 6)


def produce(config):
    """Put jobs and publish events, directly at the replicas. Returns how many of each."""
    with stretto.connect(config) as cluster:
        end, count = time.monotonic() + SECONDS, 0
        while (began := time.monotonic()) < end:
            cluster.call(Queues.put_job, "jobs", b"%d" % count)
            cluster.call(Desk.announce, "news", count, 1)
            count += 1
            time.sleep(0.25)
            if (took_s := time.monotonic() - began) > LEASE_S / 5:  # no lease survives a long pause of the whole machine
                print(f"calls that bypass the gateways took {took_s:.1f} s")
        return count


@pytest.mark.skipif(shutil.which("haproxy") is None, reason="haproxy is not installed")
def test_no_lock_job_or_event_is_lost_while_gateways_restart_and_freeze(processes, tmp_path):
    print(f"replay with: SEED={SEED} pytest --thorough -m release {__file__}")
    random = Random(SEED)
    config = patient(local_config(3, protocol="adaptive", service="gateway_services:Office"))
    processes(config)
    port, *ports = free_ports("127.0.0.1", 4)
    with ExitStack() as stack, ThreadPoolExecutor(20) as threads, ExitStack() as stopping:
        gateways = {each: stack.enter_context(running_gateway(config, tmp_path, port=each)).process for each in ports}
        programs = Programs(stack.enter_context(haproxy(tmp_path, port, ports)))
        stopping.callback(programs.is_over.set)
        running = [threads.submit(programs.follow)]
        for index in range(3):
            running += [
                threads.submit(programs.lead, f"thread {index}"),
                threads.submit(asyncio.run, programs.lead_async(f"task {index}")),
                threads.submit(programs.compete, Random(random.random())),
                threads.submit(programs.work, Random(random.random())),
                threads.submit(asyncio.run, programs.work_async(Random(random.random()))),
            ]
        wait_for(lambda: programs.last_id, "the stream has begun")
        producer = threads.submit(produce, config)
        while not producer.done():
            victim, fault = random.choice(ports), random.choice([signal.SIGTERM, signal.SIGKILL, signal.SIGSTOP, signal.SIGSTOP])
            print(fault.name, "for gateway", ports.index(victim))
            gateways[victim].send_signal(fault)
            if fault == signal.SIGSTOP:
                try:
                    time.sleep(random.uniform(3, 1.5 * LEASE_S))
                finally:
                    gateways[victim].send_signal(signal.SIGCONT)
            else:
                gateways[victim].wait(60)
                time.sleep(random.uniform(0, 2))
                gateways[victim] = stack.enter_context(running_gateway(config, tmp_path, port=victim)).process
            time.sleep(random.uniform(4, 6))  # HAProxy takes it back after two checks
        expected = list(range(producer.result()))
        wait_for(lambda: any(each.done() for each in running) or len(set(programs.jobs)) == len(expected), "all jobs have run")
        time.sleep(LEASE_S + 2)  # a job whose finish was lost comes back
    for program in running:
        program.result()
    print(f"{len(expected)} jobs and events, {len(programs.turns) // 2} turns at the contended lock")
    assert sorted(programs.jobs) == programs.events == expected
    assert programs.turns == sorted(programs.turns) != []
