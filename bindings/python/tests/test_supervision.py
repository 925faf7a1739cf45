"""Simulates the supervisor's policy under seeded schedules of crashes, hangs, leaks, broken programs and signals."""

import math
import os
import random
from collections import Counter
from dataclasses import dataclass
from signal import SIGINT, SIGKILL, SIGTERM

import pytest

from flota._supervision import (
    EXIT_MARGIN,
    KILL_AFTER,
    MAX_BACKOFF,
    MAX_SILENCE,
    MAX_STEP,
    REPEAT_WITHIN,
    STABLE_AFTER,
    Policy,
    Report,
)

FIRST_SEED = int(os.environ.get("FLOTA_FIRST_SEED", 0))
SEEDS = range(FIRST_SEED, FIRST_SEED + int(os.environ.get("FLOTA_SUPERVISION_SEEDS", 600)))
NEVER = math.inf
OWN_SIZE = 100


@dataclass
class Child:
    """Its times are on the simulation's `awake` clock, so a suspension stops the children too."""

    loads_at: float
    exits_at: float
    code: int
    raises: bool = False
    stuck_at: float = NEVER
    freezes_at: float = NEVER
    attempts: int = 0
    reports_at: float = 0
    heard_at: float = NEVER
    retired_at: float = NEVER
    is_loaded: bool = False
    is_killed: bool = False
    signals: tuple = ()

    @property
    def is_retiring(self):
        return self.retired_at < NEVER


class Simulation:
    """Plays the children and the operator. The assertions are the oracle, and use only what those two can see."""

    def __init__(self, seed, make_policy, marks):
        self.random = random.Random(seed)
        self.marks, choice = marks, self.random.choice
        self.count = self.random.randint(1, 4)
        self.max_jobs = choice([None, None, 1, 20])
        self.max_memory = choice([None, None, OWN_SIZE // 2, OWN_SIZE + 30])
        self.policy = make_policy(self.count, self.max_jobs, self.max_memory)
        self.breaks_at = choice([0, 20, NEVER, NEVER, NEVER])
        self.lifetimes = choice([[0], [0, 1, 40], [1, NEVER], [NEVER]])
        self.hangs = choice([[NEVER], [3, NEVER, NEVER]])
        self.loads = choice([[0], [0, 1], [5]])
        self.grace = choice([0, 10, 60])
        first = choice([0.1, 1, 10, 150, 150]) * self.random.uniform(1, 2)
        self.signals = [first, first + self.random.uniform(0, 2), first + choice([20, 100])]
        self.now = self.awake = 0
        self.children = {}
        self.crashes = []
        self.started = self.retired = self.status = 0
        self.has_loaded = self.is_stopping = False
        self.signalled_at = self.hurried_at = self.gave_up_at = NEVER

    @property
    def working(self):
        return [child for child in self.children.values() if not child.is_retiring]

    def run(self):
        while not self.policy.is_done:
            for action, number in self.policy.poll(self.now):
                self.marks[action] += 1
                getattr(self, action)(number)
            self.check()
            self.advance()
            while self.signals and self.signals[0] <= self.awake:
                self.signals.pop(0)
                self.signal(self.random.choice([SIGINT, SIGTERM]))
            for number, child in list(self.children.items()):
                if not child.is_loaded and child.loads_at <= min(self.awake, child.exits_at):
                    child.is_loaded = self.has_loaded = True
                    child.heard_at = self.awake
                    self.policy.loaded(number, self.now)
                if child.exits_at <= self.awake:
                    self.exit(number)
                elif child.reports_at <= self.awake < child.freezes_at:
                    self.report(number, child)
        assert not self.children, "left a child behind"
        assert self.policy.status == self.status, "wrong status"

    def advance(self):
        # These sum up without rounding errors.
        step = self.random.choice([1 / 64, 1 / 8, MAX_STEP])
        self.awake += step
        self.now += step
        if step == MAX_STEP and self.random.random() < 0.01:
            self.marks["suspension"] += 1
            self.now += self.random.choice([40, 3600])
            for child in self.children.values():
                child.reports_at = max(child.reports_at, self.awake + 0.5)

    def start(self, number):
        assert not self.is_stopping, "started while stopping"
        assert number not in self.children, "started twice"
        assert self.has_loaded or not self.started, "repeated a first start"
        assert sum(at > self.now - 10 for at in self.crashes) <= 7 * (self.count + self.retired), "no backoff"
        self.started += 1
        choice, at = self.random.choice, self.awake + self.random.uniform(0, 1)
        if self.awake < self.breaks_at:
            # A slow start, before the first report.
            at += choice([0] * 20 + [2 * MAX_SILENCE])
            child = Child(at, at + choice(self.lifetimes), choice([0, 1, 2, -SIGKILL]))
            child.stuck_at, child.freezes_at = at + choice(self.hangs), at + choice([0, 2]) + choice(self.hangs) - 3
        else:
            child = choice([Child(NEVER, at, self.random.randrange(3)), Child(at, at, 1, raises=True)])
        child.reports_at = at - self.random.uniform(0, 1)
        self.children[number] = child

    def report(self, number, child):
        child.reports_at, child.heard_at = self.awake + 1, self.awake
        if child.is_loaded and not child.signals:
            child.attempts += self.random.choice(self.loads)
        report = Report(self.awake >= child.stuck_at, child.attempts, OWN_SIZE + child.attempts, self.grace)
        causes = {
            "stuck": report.is_stuck,
            "worn": report.attempts >= (self.max_jobs or NEVER) and not self.is_stopping,
            "oversized": report.memory > (self.max_memory or NEVER) and report.attempts and not self.is_stopping,
        }
        if cause := self.policy.reported(number, report, self.now):
            assert report.attempts or report.is_stuck, "restarts without work"
            assert causes[cause] and not child.is_retiring, "retired without a cause"
            child.retired_at = self.awake
            self.retired += 1
            self.marks[cause] += 1
        assert child.is_retiring or not any(causes.values()), "not retired"

    def terminate(self, number):
        child = self.children[number]
        child.signals += ("terminate",)
        if self.awake < child.freezes_at:
            # With NEVER, it ignores the signal.
            delay = self.random.choice([0, 1, self.grace + EXIT_MARGIN - 2, NEVER])
            child.exits_at = min(child.exits_at, self.awake + delay)
            child.code = self.random.choice([0, 0, 0, 1, -SIGTERM, -SIGKILL])

    def interrupt(self, number):
        self.children[number].signals += ("interrupt",)

    def kill(self, number):
        self.end(number, "kill")

    def kill_silent(self, number):
        assert self.awake >= self.children[number].freezes_at, "killed a child that reports"
        self.end(number, "kill_silent")

    def kill_overdue(self, number):
        self.end(number, "kill_overdue")

    def end(self, number, action):
        child = self.children[number]
        assert self.reasons_to_kill(child)[action], "killed early"
        child.exits_at, child.code, child.is_killed = self.awake, -SIGKILL, True

    def reasons_to_kill(self, child):
        return {
            "kill": self.now >= min(self.hurried_at, NEVER if child.is_retiring else self.gave_up_at) + KILL_AFTER,
            "kill_silent": self.awake >= child.heard_at + MAX_SILENCE,
            "kill_overdue": self.awake >= child.retired_at + self.grace + EXIT_MARGIN,
        }

    def signal(self, number):
        self.policy.signalled(number, self.now)
        if self.signalled_at == NEVER:
            self.signalled_at, self.is_stopping = self.now, True
            self.marks["stop during a retirement"] += len(self.working) < len(self.children)
        elif self.hurried_at == NEVER and self.now - self.signalled_at > REPEAT_WITHIN:
            self.hurried_at, self.status = self.now, 128 + number

    def exit(self, number):
        child = self.children.pop(number)
        self.policy.exited(number, child.code, child.raises, self.now)
        if self.is_stopping:
            self.status = self.status or {-SIGTERM: 0, -SIGKILL: 137}.get(child.code, child.code)
        elif self.policy.is_stopping:
            assert self.awake >= self.breaks_at, "gave up on a working program"
            assert not any(other.is_loaded for other in self.working), "gave up on a working child"
            self.is_stopping, self.gave_up_at, self.status = True, self.now, child.code or 1
            self.marks["gave up during a retirement"] += len(self.working) < len(self.children)
        elif not child.is_retiring:
            self.crashes = [at for at in self.crashes if at > self.now - MAX_BACKOFF] + [self.now]

    def check(self):
        assert len(self.working) <= self.count and len(self.children) <= 2 * self.count, "too many processes"
        for child in self.children.values():
            signals = ("terminate",) * (self.is_stopping or child.is_retiring)
            assert child.signals == signals + ("interrupt",) * (self.hurried_at < NEVER), "wrong signals"
            assert child.is_killed or not any(self.reasons_to_kill(child).values()), "never killed"
        if self.is_stopping or not self.has_loaded:
            return
        if len(self.children) == 2 * self.count:
            self.marks["replacement waits"] += len(self.working) < self.count
        else:
            # Only a crash may delay a start.
            backing_off = sum(self.now < at + MAX_BACKOFF for at in self.crashes)
            assert len(self.working) + backing_off >= self.count, "not replaced"
        assert NEVER in self.lifetimes or self.awake < self.breaks_at + 180, "loops on a broken program"


def test_random_schedules():
    marks = Counter()
    for seed in SEEDS:
        try:
            Simulation(seed, Policy, marks).run()
        except AssertionError as error:
            raise AssertionError(f"seed {seed}") from error
    actions = {"start", "terminate", "interrupt", "kill", "kill_silent", "kill_overdue"}
    rare = {"suspension", "replacement waits", "stop during a retirement", "gave up during a retirement"}
    assert set(+marks) == actions | rare | {"stuck", "worn", "oversized"}


class BlamesTheProgramForPoisonJobs(Policy):
    def exited(self, number, code, has_raised, now):
        return super().exited(number, code, True, now)


class BlamesJobsForABrokenWorker(Policy):
    def exited(self, number, code, has_raised, now):
        return super().exited(number, code, False, now)


class ForgetsTheBackoff(Policy):
    def loaded(self, number, now):
        super().loaded(number, now - STABLE_AFTER)


class BacksOffAfterARetirement(Policy):
    def reported(self, number, report, now):
        if cause := super().reported(number, report, now):
            self._slots[self._children[number].index].start_at = now + 0.1
        return cause


class LosesASlot(Policy):
    def reported(self, number, report, now):
        was_full, cause = self.is_full, super().reported(number, report, now)
        if cause and was_full:
            self._slots[self._children[number].index].child = number
        return cause


class StartsWithoutBound(Policy):
    is_full = False


class RetiresAnIdleChild(Policy):
    def _cause(self, report):
        return super()._cause(report) or ("oversized" if report.memory > self._max_memory else None)


class CountsItsOwnSuspension(Policy):
    def _awake(self, now):
        return now


class SignalsARetiringChildAgain(Policy):
    def signalled(self, signal, now):
        super().signalled(signal, now)
        for child in self._children.values():
            child.signals_sent = 0


class ForgetsRetiringChildren(Policy):
    @property
    def is_done(self):
        return self.is_stopping and all(child.is_retiring for child in self._children.values())


def misreading(**facts):
    class Misreads(Policy):
        def reported(self, number, report, now):
            return super().reported(number, report._replace(**facts), now)

    return Misreads


def omitting(omitted):
    class Omits(Policy):
        def poll(self, now):
            return [(action, number) for action, number in super().poll(now) if action != omitted]

    return Omits


@pytest.mark.parametrize(
    ("mutant", "violation"),
    [
        (BlamesTheProgramForPoisonJobs, "gave up on a working program"),
        (BlamesJobsForABrokenWorker, "loops on a broken program"),
        (ForgetsTheBackoff, "no backoff"),
        (BacksOffAfterARetirement, "not replaced"),
        (LosesASlot, "not replaced"),
        (StartsWithoutBound, "too many processes"),
        (RetiresAnIdleChild, "restarts without work"),
        (CountsItsOwnSuspension, "killed a child that reports"),
        (SignalsARetiringChildAgain, "wrong signals"),
        (ForgetsRetiringChildren, "left a child behind"),
        (misreading(is_stuck=False), "not retired"),
        (misreading(attempts=0), "not retired"),
        (misreading(memory=0), "not retired"),
        (misreading(grace=0), "killed early"),
        (omitting("kill"), "never killed"),
        (omitting("kill_silent"), "never killed"),
        (omitting("kill_overdue"), "never killed"),
    ],
)
def test_the_oracle_catches(mutant, violation):
    def fails(seed):
        try:
            Simulation(seed, mutant, Counter()).run()
        except AssertionError as error:
            return str(error).startswith(violation)

    assert any(map(fails, SEEDS))


def test_the_backoff_doubles_until_a_child_is_stable():
    policy, now, delays = Policy(1), 0, []
    for number, lifetime in enumerate([0] * 9 + [STABLE_AFTER]):
        assert policy.poll(now) == [("start", number)]
        policy.loaded(number, now)
        delays.append(policy.exited(number, 1, False, now + lifetime))
        now += 100
    assert delays == [0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 6.4, 10, 10, 0.1]
