# Copyright (c) 2026 The dfsd authors
#
# Permission to use, copy, modify, and distribute this software for any
# purpose with or without fee is hereby granted, provided that the above
# copyright notice and this permission notice appear in all copies.
#
# THE SOFTWARE IS PROVIDED "AS IS" AND THE AUTHOR DISCLAIMS ALL WARRANTIES
# WITH REGARD TO THIS SOFTWARE INCLUDING ALL IMPLIED WARRANTIES OF
# MERCHANTABILITY AND FITNESS. IN NO EVENT SHALL THE AUTHOR BE LIABLE FOR
# ANY SPECIAL, DIRECT, INDIRECT, OR CONSEQUENTIAL DAMAGES OR ANY DAMAGES
# WHATSOEVER RESULTING FROM LOSS OF USE, DATA OR PROFITS, WHETHER IN AN
# ACTION OF CONTRACT, NEGLIGENCE OR OTHER TORTIOUS ACTION, ARISING OUT OF
# OR IN CONNECTION WITH THE USE OR PERFORMANCE OF THIS SOFTWARE.

"""durability.py: a seeded model.  Processes on all nodes write by every path, through faults.  After a
successful sync or unlock, each earlier write of that mount is stored, or its loss was reported.

SEEDS seeds, beginning with SEED, run on one cluster.  A seed fixes the files, the faults and the
random choices, but not the timing, so a failure may need several runs.  The parts are in
lib/durability: begin with layout.py for the files, and rules.py for the invariant."""

# setup: [ "$(uname -s)" = Linux ] || skip "needs cluster-wide locks and partitions"
# setup: export SEED="${SEED:-1}" SEEDS="${SEEDS:-7}"
# cluster_up 3 -g "lock lease 5" -o "timeout 15"
# time limit: (3 + SEEDS) * LIMIT

import os
import random
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import restarts
from durability.calls import Process
from durability.faults import Faults
from durability.history import SYNCS, History
from durability.layout import WORKERS, File, create_source
from durability.report import explain
from durability.rules import Judge
from durability.workers import PATHS, STEPS, Worker
from files import does
from nodes import CLUSTER, MOUNTS, check, put, retry

FIRST, COUNT = int(os.environ["SEED"]), int(os.environ["SEEDS"])
NODES = (1, 2, 3)
# On nodes 1 and 2, writes time out during a cut.  On node 3 they wait until it ends, and meet the fence.
SHORT_TIMEOUTS, STEADY_NODE = {1: 2, 2: 4}, 3
MAX_FILES = 3


class Load:
    """The files and workers of one seed."""

    steady_node = STEADY_NODE

    def __init__(self, seed, victim, rng):
        self.directory, self.history, self.rng = f"seed{seed}", History(), rng
        writers = [NODES, *rng.choices([NODES, (victim,)], k=rng.randint(1, MAX_FILES - 1))]
        self.files = [File(self.directory, number, nodes, rng) for number, nodes in enumerate(writers)]
        top = f"{MOUNTS[STEADY_NODE - 1]}/{self.directory}"
        os.mkdir(top)
        does(STEADY_NODE, "quota", "-b", "1G", f"/{self.directory}")
        create_source(top)
        put(f"{top}/lock", b"")
        for file in self.files:
            file.create(STEADY_NODE)
        everybody = [Worker(number, process, self.files, self.history, seed) for number, process in enumerate(PROCESSES)]
        self.workers, self.checkpointers = everybody[:WORKERS], everybody[WORKERS:]
        self.planned, self.running, self.still_failing = [], [], []

    def open_checkpointers(self):
        """Some files have a descriptor on a mount that stays open, and is synced only at the end."""
        for number, checkpointer in enumerate(self.checkpointers):
            index = number // len(NODES)
            if self.rng.random() < 0.5 and index < len(self.files):
                checkpointer.open(self.files[index], "read-only")

    def plan(self, counts, is_varied=True):
        """Varied plans favour some steps and omit others, so that some writes stay unsynced for long."""
        factors = (0, 1, 1, 2) if is_varied else (1,)
        weights = {step: weight * self.rng.choice(factors) for step, weight in STEPS.items()}
        weights["write"] = STEPS["write"]
        self.planned = [(worker.run, self.rng.choice(counts), weights) for worker in self.workers]

    def start(self):
        self.running += [THREADS.submit(*job) for job in self.planned]
        self.planned = []

    def wait(self):
        while self.running:
            self.running.pop().result()

    def run(self, counts, is_varied=True):
        self.plan(counts, is_varied)
        self.start()
        self.wait()

    def finish(self):
        """Closes everything.  Then a new descriptor on each mount syncs each file, and all nodes read it."""
        for worker in self.workers:
            worker.read()
            worker.leave()
        for mount in MOUNTS:
            retry(lambda mount=mount: put(f"{mount}/probe", b"x") is None, f"write on {mount} after the faults")
        for checkpointer in self.checkpointers:
            if checkpointer.opened:
                # A loss is reported once.  A descriptor fails for good only after a failed writeback,
                # or after a loss without a lock lease, which a full quota does not cause.
                faults = {it.name for it in self.history.events if it.worker is None and it.node == checkpointer.node}
                may_fail = checkpointer.file.is_mapped or faults - {"full_quota"}
                if all(checkpointer.call("fsync")[0].error for _ in range(3)) and not may_fail:
                    self.still_failing.append(checkpointer.file.path(checkpointer.node))
                checkpointer.leave()
        last = self.workers[:len(NODES)]
        for worker in last:
            for file in self.files:
                # The first sync reports any loss that is still unreported.
                if not syncs(worker, file):
                    retry(lambda worker=worker, file=file: syncs(worker, file), f"sync {file.path(worker.node)}")
        for worker in last:
            for file in self.files:
                retry(lambda worker=worker, file=file: worker.read_back(file), f"read {file.path(worker.node)}")
        does(STEADY_NODE, "quota", "-d", f"/{self.directory}")


def syncs(worker, file):
    worker.open(file, "read-only")
    is_synced = worker.opened and worker.sync()
    worker.leave()
    return is_synced


def play(seed):
    """Returns the load, and the events before the first fault."""
    rng = random.Random(seed)
    victim = rng.choice(NODES)
    load = Load(seed, victim, rng)
    load.open_checkpointers()
    load.run([12], is_varied=False)
    calm = list(load.history.events)
    for _ in range(rng.randint(1, 3)):
        # Most faults strike the same node, so that a restart can meet an unreported loss.
        kind, node = rng.choice(Faults.KINDS), rng.choice([victim] * 4 + list(NODES))
        load.run(rng.choice([[0], [4, 8]]))
        load.plan([0, 2, 5, 10, 20])
        fault = load.history.begin(kind, node)
        getattr(FAULTS, kind)(node, rng, load)
        restarts.ctl("wait", node)
        load.history.finish(fault)
        load.wait()
    load.run([0, 5, 15])
    load.finish()
    return load, calm


def shortcomings(calm, events, promised):
    """A seed that did too little proves nothing."""
    for node in NODES:
        writes = [event for event in calm if event.name == "write" and event.node == node]
        if 2 * sum(not write.error for write in writes) <= len(writes):
            yield f"node {node}: most writes failed without a fault"
        if not any(event.name in SYNCS and event.node == node and not event.error for event in events):
            yield f"node {node}: no sync succeeded"
    if len(promised) < 20:
        yield f"only {len(promised)} writes had to be stored"


def run_seed(seed):
    """Returns the kinds of failure, and the paths of the writes that had to be stored."""
    load, calm = play(seed)
    events = load.history.events
    judges = [Judge([event for event in events if event.file is file]) for file in load.files]
    promised = [write for judge in judges for write, promise in judge.promises.items() if promise]
    failures = {problem: problem for problem in shortcomings(calm, events, promised)}
    if load.still_failing:
        failures["fsync keeps failing"] = f"fsync keeps failing after the faults: {load.still_failing}"
    for judge in judges:
        for violation in judge.violations():
            kind = f"{violation.kind} ({violation.write.file.kind} file)"
            failures.setdefault(kind, explain(violation, load.history))
    faults = ", ".join(f"{event.name} {event.node}" for event in events if event.worker is None)
    print(f"seed {seed}: {'FAILED' if failures else 'ok'}: {load.history.now():.1f} s, {len(events)} calls,",
          f"{len(promised)} writes checked, {sum(len(judge.failed_syncs) for judge in judges)} failed syncs; {faults}")
    for text in failures.values():
        print(f"seed {seed}: {text}")
    if failures:
        with open(f"{CLUSTER}/history.{seed}", "w") as history:
            history.writelines(f"{event}  {event.file.name if event.file else ''}\n" for event in events)
        print(f"seed {seed}: {repeat(seed)}")
    return list(failures), {write.detail.removeprefix("by ") for write in promised}


def repeat(seed):
    return (f"to repeat, and keep all events in history.{seed}: KEEP=yes SEED={seed} SEEDS=1 "
            f"BIN={os.environ['BIN']} sh regress/cluster/python regress/cluster/programs/durability.py")


def main():
    sys.stdout.reconfigure(line_buffering=True)
    for node, timeout in SHORT_TIMEOUTS.items():
        restarts.edit_conf(node, "timeout 15", f"timeout {timeout}")
        restarts.restart(node)
    failures, paths = Counter(), set()
    for seed in range(FIRST, FIRST + COUNT):
        try:
            kinds, checked = run_seed(seed)
        except Exception:
            print(f"seed {seed}: did not finish; {repeat(seed)}")
            raise
        failures.update(kinds)
        paths |= checked
    for kind, count in failures.most_common():
        print(f"{count} of {COUNT} seeds: {kind}")
    check(not failures, "some seeds failed")
    check(COUNT < 5 or paths == PATHS, "paths without a checked write", PATHS - paths)


PROCESSES = [Process() for _ in range(WORKERS + MAX_FILES * len(NODES))]
FAULTS, THREADS = Faults(), ThreadPoolExecutor(WORKERS)
main()
