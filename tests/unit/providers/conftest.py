"""Fixtures for tests that call the providers directly, outside Pulumi's server."""

from collections.abc import Iterator

import pytest

from tests.unit.kube.fake_api import FakeApi
from valkeyctl.operations import session
from valkeyctl.providers import pulumi_compat
from valkeyctl.providers.base import Props, Provider


@pytest.fixture(autouse=True)
def deletes_have_a_urn(monkeypatch: pytest.MonkeyPatch) -> None:
    """Give each direct call of `Provider.delete` a URN, as Pulumi's request does. A delete without one is refused."""
    delete = Provider.delete

    def delete_with_urn(provider: Provider, id_: str, props: Props) -> None:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(pulumi_compat, "_find_request_urn", lambda: "urn:pulumi:test::test::test:index:Test::test")
            delete(provider, id_, props)

    monkeypatch.setattr(Provider, "delete", delete_with_urn)


@pytest.fixture
def fake() -> Iterator[FakeApi]:
    server = FakeApi()
    yield server
    server.close()
    session._connected.cache_clear()
