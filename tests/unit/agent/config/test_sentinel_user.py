"""With which passwords Sentinels may sign in at a server, while theirs changes."""

from __future__ import annotations

import io
from collections.abc import Callable
from dataclasses import replace
from hashlib import sha256
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from tests.unit.agent.fakes import make_environment
from valkeyctl.agent.config import acl, render
from valkeyctl.agent.config.acl import SentinelUserSync
from valkeyctl.agent.config.files import AppliedConfig
from valkeyctl.agent.env import Environment, Log
from valkeyctl.agent.failover.sentinel import SentinelMode, SentinelModeDeps


class Server:
    """Takes everything."""

    def execute(self, *_commands: object) -> list[bytes]:
        return [b"OK"]

    def __enter__(self) -> Server:
        return self

    def __exit__(self, *_: object) -> None:
        pass


@pytest.fixture
def here(tmp_path: Path) -> Environment:
    (tmp_path / "sentinel").write_bytes(b"one")
    environment = replace(make_environment(tmp_path), architecture="failover", sentinel_secret=tmp_path / "sentinel")
    AppliedConfig(environment.run).initialize(environment.config, environment.secret)
    return environment


def hashed(*passwords: str) -> tuple[str, ...]:
    return tuple(sha256(one.encode()).hexdigest() for one in passwords)


def admitting(here: Environment, all_have_it: Callable[[], bool]) -> SentinelUserSync:
    return SentinelUserSync(here, lambda: cast("Any", Server()), all_have_it, Log(to=io.StringIO()))


def taken(here: Environment) -> tuple[str, ...]:
    """What stands in the file of users."""
    users = (here.run / "users.acl").read_text().splitlines()
    line = next(line for line in users if line.startswith("user _sentinel "))
    return tuple(word[1:] for word in line.split() if word.startswith("#"))


def test_sentinels_that_run_are_let_in_however_often_their_password_changes(here: Environment) -> None:
    """Until `up` has started them anew they sign in with the one that they began with."""
    renewed = False
    looking = admitting(here, lambda: renewed)
    looking.sync()
    for password, accepted in (
        ("two", ("two", "one")),
        ("three", ("three", "two", "one")),
        ("two", ("two", "three", "one")),
    ):
        here.sentinel_secret.write_text(password)
        looking.sync()
        assert taken(here) == hashed(*accepted)
    renewed = True
    looking.sync()
    assert taken(here) == hashed("two")


def test_there_is_an_end_to_what_is_taken(here: Environment) -> None:
    many = [str(number) for number in range(3 * acl.MAX_SENTINEL_PASSWORDS)]
    for password in ("one", *many):
        here.sentinel_secret.write_text(password)
        render.write(here)
        acl.record_sentinel_hashes(here, acl.desired_sentinel_hashes(here))
    assert len(taken(here)) == acl.MAX_SENTINEL_PASSWORDS
    assert {*hashed("one", many[-1], many[-2])} <= {*taken(here)}


def test_an_agent_signs_in_at_them_with_any_of_these(here: Environment, monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[tuple[bytes, ...]] = []

    def query(_at: object, _name: object, passwords: tuple[bytes, ...], *_: object, **_more: object) -> None:
        asked.append(passwords)

    monkeypatch.setattr("valkeyctl.agent.failover.sentinel_client.query", query)
    parts = SimpleNamespace(environment=here, desired=SimpleNamespace(current=None), log=Log(to=io.StringIO()))
    decider = SentinelMode(cast("SentinelModeDeps", parts), lambda _deadline: "")
    for password in ("one", "two", "three"):
        here.sentinel_secret.write_text(password)
        decider.query()
    assert asked[-1] == (b"three", b"two", b"one")
