"""Tests for the responses that the parts of a read-only command share."""

from functools import partial

import pytest

from tests.unit.kube.fake_api import FakeApi
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiBusyError
from valkeyctl.kube.api.snapshot import Snapshot, prefetching
from valkeyctl.operations.inputs.session import client_of, reading_once

ONE, OTHER = (f"/api/v1/namespaces/valkey/configmaps/{name}" for name in ("one", "other"))


def test_reads_are_shared_only_within_a_block(fake: FakeApi) -> None:
    props = {"kubeconfig": fake.kubeconfig, "namespace": "valkey", "instance": "sessions"}
    with reading_once():
        assert client_of(props).find(ONE) is None
        fake.put(ONE, {})
        assert client_of(props).find(ONE) is None
    assert client_of(props).find(ONE) is not None
    with reading_once():
        assert client_of(props).find(ONE) is not None


def test_neither_a_transient_error_nor_a_change_by_the_caller_is_kept(fake: FakeApi, api: Api) -> None:
    api = api.with_snapshot(Snapshot())
    fake.put(ONE, {"data": {"key": "value"}})
    fake.fault = lambda _method, _path: 503
    with pytest.raises(ApiBusyError):
        api.get(ONE)
    fake.fault = lambda _method, _path: None
    api.get(ONE)["data"].clear()
    assert api.get(ONE)["data"] == {"key": "value"}


def test_prefetched_reads_are_sent_together_and_once(fake: FakeApi, api: Api) -> None:
    api = api.with_snapshot(Snapshot())
    with fake.requiring_together(ONE, OTHER), prefetching(partial(api.get, ONE), partial(api.get, OTHER)):
        assert (api.find(ONE), api.find(OTHER)) == (None, None)
    assert sorted(fake.seen) == [("GET", ONE), ("GET", OTHER)]
