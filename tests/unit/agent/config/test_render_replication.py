"""Tests of the valkey.conf and ACL file rendered for a member of a replication group."""

from __future__ import annotations

from dataclasses import replace
from hashlib import sha256
from pathlib import Path

import pytest

from tests.passwords import SYSTEM_PASSWORDS
from tests.unit.agent.fakes import make_environment
from valkeyctl.agent.config import render
from valkeyctl.agent.env import Environment
from valkeyctl.dataplane.acl import REPLICATION
from valkeyctl.dataplane.model import Address


@pytest.fixture
def env(tmp_path: Path) -> Environment:
    (tmp_path / "sentinel").write_bytes(b"between us")
    return replace(make_environment(tmp_path), architecture="replica", sentinel_secret=tmp_path / "sentinel")


def rendered(env: Environment) -> str:
    render.write(env)
    return (env.run / render.SERVER_FILE).read_text()


def test_server_starts_read_only_by_default(env: Environment) -> None:
    assert 'replicaof "127.0.0.1" 1' in rendered(env)


def test_server_starts_as_replica_of_chosen_primary(env: Environment) -> None:
    render.set_start_role(env, Address("t-s0-1.t-headless.n.svc", 6379))
    written = rendered(env)
    assert 'replicaof "t-s0-1.t-headless.n.svc" 6379' in written
    assert f'replica-announce-ip "{env.host}"' in written
    assert "replica-announce-port 6379" in written
    assert "cluster-announce" not in written
    render.set_start_role(env, None)
    assert 'replicaof "127.0.0.1" 1' in rendered(env)


def test_writable_start_omits_replicaof(env: Environment) -> None:
    render.set_start_role(env, None, writable=True)
    assert "replicaof" not in rendered(env)


def test_cluster_config_has_no_replication_directives(env: Environment) -> None:
    render.set_start_role(env, None)
    written = rendered(replace(env, architecture="cluster"))
    assert "replicaof" not in written
    assert "replica-announce" not in written
    assert "cluster-announce-hostname" in written


def test_replication_user_is_unique_per_instance(env: Environment) -> None:
    """The replicas do not use the applications' password, which two instances may share."""
    assert 'primaryuser "_replication"' in rendered(env)
    users = (env.run / "users.acl").read_text().splitlines()
    hashed = sha256(SYSTEM_PASSWORDS[REPLICATION].encode()).hexdigest()
    assert f"user _replication on sanitize-payload #{hashed} +ping +replconf +psync +sync" in users
    assert "primaryuser" not in rendered(replace(env, architecture="cluster"))
    assert "_replica" not in (env.run / "users.acl").read_text()


@pytest.mark.parametrize(("architecture", "has_user"), [("failover", True), ("replica", False), ("cluster", False)])
def test_sentinel_user_exists_only_in_failover_architecture(
    env: Environment, architecture: str, *, has_user: bool
) -> None:
    rendered(replace(env, architecture=architecture))
    users = (env.run / "users.acl").read_text()
    assert ("user _sentinel on" in users) is has_user
    assert (sha256(b"between us").hexdigest() in users) is has_user
    assert "between us" not in users
