"""Simulates the supervisor's policy under seeded schedules of crashes, broken programs and signals."""

import math
import random
from dataclasses import dataclass
from signal import SIGINT, SIGKILL, SIGTERM

import pytest

from flota._supervision import KILL_AFTER, MAX_BACKOFF, REPEAT_WITHIN, STABLE_AFTER, Policy

SEEDS = range(300)


@dataclass
class Child:
    loads_at: float
    exits_at: float
    code: int
    raises: bool = False
    is_loaded: bool = False
    terminations: int = 0


class Simulation:
    """Plays the children and the operator. The assertions are the oracle, and use only what those two can see."""

    def __init__(self, seed, make_policy):
        self.random = random.Random(seed)
        self.count = self.random.randint(1, 4)
        self.policy = make_policy(self.count)
        self.breaks_at = self.random.choice([0, 20, math.inf, math.inf])
        self.lifetimes = self.random.choice([[0], [0, 1, 40], [1, math.inf]])
        first = self.random.choice([0.1, 1, 10, 150]) * self.random.uniform(1, 2)
        self.signals = [first, first + self.random.uniform(0, 2), first + 20]
        self.now = 0
        self.children = {}
        self.deaths = {}
        self.has_loaded = False
        self.stopped_at = self.hurried_at = None
        self.terminations = self.status = 0

    def run(self):
        while not self.policy.is_done:
            for action, index in self.policy.poll(self.now):
                getattr(self, action)(index)
            self.check()
            self.now += self.random.choice([0.01, 0.1, 1])
            while self.signals and self.signals[0] <= self.now:
                self.signals.pop(0)
                self.signal(self.random.choice([SIGINT, SIGTERM]))
            for index, child in list(self.children.items()):
                if not child.is_loaded and child.loads_at <= min(self.now, child.exits_at):
                    child.is_loaded = self.has_loaded = True
                    self.policy.loaded(index, self.now)
                if child.exits_at <= self.now:
                    self.exit(index)
        assert not self.children, "left a child behind"
        assert self.policy.status == self.status, "wrong status"

    def start(self, index):
        assert self.stopped_at is None, "started while stopping"
        assert index not in self.children, "started twice"
        assert self.has_loaded or not (self.children or self.deaths), "repeated a first start"
        recent = [at for at in self.deaths.get(index, []) if at > self.now - 10]
        assert len(recent) <= 7, "no backoff"
        at = self.now + self.random.uniform(0, 1)
        if self.now < self.breaks_at:
            child = Child(at, at + self.random.choice(self.lifetimes), self.random.choice([0, 1, 2, -SIGKILL]))
        else:
            child = self.random.choice([Child(math.inf, at, self.random.randrange(3)), Child(at, at, 1, raises=True)])
        self.children[index] = child

    def terminate(self, index):
        child = self.children[index]
        child.terminations += 1
        child.exits_at = min(child.exits_at, self.now + self.random.choice([0, 1, 10, math.inf]))
        child.code = self.random.choice([0, 0, 0, 1, -SIGTERM, -SIGKILL])

    def kill(self, index):
        assert self.hurried_at is not None and self.now >= self.hurried_at + KILL_AFTER, "killed early"
        self.children[index].exits_at, self.children[index].code = self.now, -SIGKILL

    def signal(self, number):
        self.policy.signalled(number, self.now)
        if self.stopped_at is None:
            self.stopped_at, self.terminations = self.now, 1
        elif self.hurried_at is None and self.now - self.stopped_at > REPEAT_WITHIN:
            self.hurried_at, self.terminations, self.status = self.now, 2, 128 + number

    def exit(self, index):
        child = self.children.pop(index)
        self.deaths.setdefault(index, []).append(self.now)
        self.policy.exited(index, child.code, child.raises, self.now)
        if self.stopped_at is not None:
            self.status = self.status or {-SIGTERM: 0, -SIGKILL: 137}.get(child.code, child.code)
        elif self.policy.is_stopping:
            assert self.now >= self.breaks_at, "gave up on a working program"
            assert not any(other.is_loaded for other in self.children.values()), "gave up on a working child"
            self.stopped_at = self.hurried_at = self.now
            self.terminations, self.status = 1, child.code or 1

    def check(self):
        for child in self.children.values():
            assert child.terminations == self.terminations, "wrong number of signals"
            if self.hurried_at is not None and self.now >= self.hurried_at + KILL_AFTER:
                assert child.exits_at <= self.now, "never killed"
        if self.stopped_at is None and self.has_loaded:
            for index in set(range(self.count)) - set(self.children):
                assert self.now < self.deaths[index][-1] + MAX_BACKOFF, "not replaced"
            assert math.inf in self.lifetimes or self.now < self.breaks_at + 100, "loops on a broken program"


def test_random_schedules():
    for seed in SEEDS:
        try:
            Simulation(seed, Policy).run()
        except AssertionError as error:
            raise AssertionError(f"seed {seed}") from error


class BlamesTheProgramForPoisonJobs(Policy):
    def exited(self, index, code, has_raised, now):
        return super().exited(index, code, True, now)


class BlamesJobsForABrokenWorker(Policy):
    def exited(self, index, code, has_raised, now):
        return super().exited(index, code, False, now)


class ForgetsTheBackoff(Policy):
    def loaded(self, index, now):
        super().loaded(index, now - STABLE_AFTER)


class NeverKills(Policy):
    def poll(self, now):
        return [(action, index) for action, index in super().poll(now) if action != "kill"]


@pytest.mark.parametrize(
    ("mutant", "violation"),
    [
        (BlamesTheProgramForPoisonJobs, "gave up on a working program"),
        (BlamesJobsForABrokenWorker, "loops on a broken program"),
        (ForgetsTheBackoff, "no backoff"),
        (NeverKills, "never killed"),
    ],
)
def test_the_oracle_catches(mutant, violation):
    with pytest.raises(AssertionError, match=violation):
        for seed in SEEDS:
            Simulation(seed, mutant).run()


def test_the_backoff_doubles_until_a_child_is_stable():
    policy, now, delays = Policy(1), 0, []
    for lifetime in [0] * 9 + [STABLE_AFTER]:
        assert policy.poll(now) == [("start", 0)]
        policy.loaded(0, now)
        delays.append(policy.exited(0, 1, False, now + lifetime))
        now += 100
    assert delays == [0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 6.4, 10, 10, 0.1]
