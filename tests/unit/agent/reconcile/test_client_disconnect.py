"""Whose connections are ended when a server has lost the role, and when."""

from __future__ import annotations

from dataclasses import dataclass, field

from valkeyctl.agent.client import Command, Reply
from valkeyctl.agent.env import Log
from valkeyctl.agent.reconcile.routing import DISCONNECT_RETRY_S, ClientDisconnector, external_client_ids

POD = "10.0.0.1"
CLIENTS = (
    "id=3 addr=10.0.9.9:4000 laddr=10.0.0.1:6379 fd=8 name= age=9 flags=N user=default lib-name=\n"
    "id=4 addr=10.0.0.2:4000 laddr=10.0.0.1:6379 fd=9 name= age=9 flags=N user=default lib-name=\n"
    "id=5 addr=10.0.9.8:4000 laddr=10.0.0.1:6379 fd=10 name= age=9 flags=N user=_sentinel lib-name=\n"
    "id=6 addr=127.0.0.1:4000 laddr=127.0.0.1:6379 fd=11 name= age=9 flags=N user=default lib-name=\n"
    "id=7 addr=[fd00::9]:4000 laddr=[fd00::1]:6379 fd=12 name= age=9 flags=N user=default lib-name=\n"
)


def test_members_system_users_and_who_comes_through_the_pod_itself_stay() -> None:
    assert list(external_client_ids(CLIENTS, (POD, "10.0.0.2"))) == ["3", "7"]
    assert list(external_client_ids("", ())) == []


@dataclass
class Here:
    """A server with one client, and the Service that leads to it or doesn't."""

    led_here: bool = True
    ended: list[str] = field(default_factory=list[str])
    refuses: bool = False
    kind: str = "normal"

    def __enter__(self) -> Here:
        return self

    def __exit__(self, *_: object) -> None:
        pass

    def execute(self, *commands: Command) -> list[Reply]:
        if self.refuses:
            raise ConnectionResetError
        self.ended += [str(command[3]) for command in commands if command[1] == "KILL"]
        return [CLIENTS.splitlines()[0].encode() if command[3] == self.kind else b"" for command in commands]

    def dismissal(self) -> ClientDisconnector:
        return ClientDisconnector(lambda: self, lambda: self.led_here, lambda: (POD,), Log())  # type: ignore[arg-type, return-value]


def test_they_are_sent_away_once_the_service_leads_elsewhere_and_once_more() -> None:
    here = Here()
    dismissal = here.dismissal()
    dismissal.update(0, is_primary=True)
    dismissal.update(1, is_primary=False)
    assert here.ended == [], "they would come back"
    here.led_here = False
    dismissal.update(2, is_primary=False)
    dismissal.update(2.5, is_primary=False)
    assert here.ended == ["3"]
    dismissal.update(2 + DISCONNECT_RETRY_S, is_primary=False)
    dismissal.update(9, is_primary=False)
    assert here.ended == ["3", "3"]


def test_so_is_who_has_subscribed() -> None:
    """With RESP 3 its writes may come over the same connection; and a replica tells nobody that a key has expired."""
    here = Here(led_here=False, kind="pubsub")
    dismissal = here.dismissal()
    dismissal.update(0, is_primary=True)
    dismissal.update(1, is_primary=False)
    assert here.ended == ["3"]


def test_clients_of_a_replica_and_of_a_primary_stay() -> None:
    here = Here(led_here=False)
    dismissal = here.dismissal()
    dismissal.update(0, is_primary=False)
    dismissal.update(1, is_primary=True)
    assert here.ended == []
    dismissal.update(2, is_primary=False)
    dismissal.update(3, is_primary=True)
    dismissal.update(9, is_primary=True)
    assert here.ended == ["3"], "it has the role again"


def test_a_server_that_can_t_be_asked_is_asked_again() -> None:
    here = Here(led_here=False, refuses=True)
    dismissal = here.dismissal()
    dismissal.update(0, is_primary=True)
    dismissal.update(1, is_primary=False)
    here.refuses = False
    dismissal.update(2, is_primary=False)
    assert here.ended == ["3"]
