"""The talk between agents: who is believed, and who isn't."""

from __future__ import annotations

import io
import threading
from collections.abc import Callable, Iterator
from dataclasses import replace

import pytest

from valkeyctl.agent import http
from valkeyctl.agent import peers as agent_peers
from valkeyctl.agent.env import Environment, Log
from valkeyctl.agent.http import AgentHttpServer
from valkeyctl.agent.member_status import MemberStatus, ProcessState
from valkeyctl.agent.peers import InvalidMessageError, PeerApi, Peers
from valkeyctl.dataplane.model import Member

ONE, OTHER, THIRD = Member(0, 0), Member(0, 1), Member(1, 0)
PORT = 19379


def place(member: Member, address: str, instance: str = "t", namespace: str = "n") -> Environment:
    pod = f"{instance}-{member}"
    host = f"{pod}.{instance}-headless.{namespace}.svc"
    return Environment(pod, namespace, instance, address, host, member, agent_port=PORT)


def letters_of(member: Member, *passwords: bytes, instance: str = "t") -> PeerApi:
    return PeerApi(place(member, "127.0.0.1", instance), lambda: passwords)


NONCE = agent_peers.new_nonce()


def test_a_question_and_its_answer() -> None:
    one, other = letters_of(ONE, b"secret"), letters_of(OTHER, b"secret")
    question = one.build_request(OTHER, NONCE, MemberStatus(ONE, held=True))
    assert "secret" not in repr(question)
    tale, nonce = other.verify_request(question)
    assert (tale, nonce) == (MemberStatus(ONE, held=True), NONCE)
    answer = other.build_response(ONE, nonce, MemberStatus(OTHER, server=ProcessState.UP))
    assert one.verify_response(OTHER, NONCE, answer) == MemberStatus(OTHER, server=ProcessState.UP)


def test_while_a_password_changes_all_understand_one_another() -> None:
    """Also who knows the former one alone, since its server is down and can't be told."""
    ahead, behind = letters_of(ONE, b"new", b"old"), letters_of(OTHER, b"old")
    for one, other in ((ahead, behind), (behind, ahead)):
        me, them = one.environment.member, other.environment.member
        assert other.verify_request(one.build_request(them, NONCE, MemberStatus(me)))[0].member == me
        assert one.verify_response(them, NONCE, other.build_response(me, NONCE, MemberStatus(them))).member == them
    done = letters_of(ONE, b"new")
    with pytest.raises(InvalidMessageError):
        behind.verify_request(done.build_request(OTHER, NONCE, MemberStatus(ONE)))


@pytest.mark.parametrize(
    "stranger",
    [letters_of(ONE, b"another"), letters_of(ONE, b"secret", instance="u")],
    ids=["another password", "another instance with the same password"],
)
def test_nobody_else_is_believed(stranger: PeerApi) -> None:
    other = letters_of(OTHER, b"secret")
    with pytest.raises(InvalidMessageError, match="not signed"):
        other.verify_request(stranger.build_request(OTHER, NONCE, MemberStatus(ONE)))


def test_a_letter_to_another_member_is_not_ours() -> None:
    one, third = letters_of(ONE, b"secret"), letters_of(THIRD, b"secret")
    with pytest.raises(InvalidMessageError, match="not signed"):
        third.verify_request(one.build_request(OTHER, NONCE, MemberStatus(ONE)))


@pytest.mark.parametrize(
    "changed",
    [
        lambda m: replace(m, body=m.body.replace(b'"held":true', b'"held":false')),
        lambda m: replace(m, headers={**m.headers, "valkeyctl-nonce": agent_peers.new_nonce()}),
        lambda m: replace(m, headers={**m.headers, "valkeyctl-from": str(THIRD)}),
        lambda m: replace(m, headers={**m.headers, "valkeyctl-signature": ""}),
        lambda m: replace(m, headers={**m.headers, "valkeyctl-signature": "ä"}),
        lambda m: replace(m, headers={}),
    ],
)
def test_a_changed_question_is_refused(changed: Callable[[http.Request], http.Request]) -> None:
    one, other = letters_of(ONE, b"secret"), letters_of(OTHER, b"secret")
    question = one.build_request(OTHER, NONCE, MemberStatus(ONE, held=True))
    other.verify_request(question)
    with pytest.raises(InvalidMessageError):
        other.verify_request(changed(question))


def test_an_answer_of_old_is_refused() -> None:
    one, other = letters_of(ONE, b"secret"), letters_of(OTHER, b"secret")
    old = other.build_response(ONE, NONCE, MemberStatus(OTHER, held=True))
    assert one.verify_response(OTHER, NONCE, old).held
    with pytest.raises(InvalidMessageError):
        one.verify_response(OTHER, agent_peers.new_nonce(), old)


def test_a_question_is_no_answer() -> None:
    one, other = letters_of(ONE, b"secret"), letters_of(OTHER, b"secret")
    question = one.build_request(OTHER, NONCE, MemberStatus(ONE))
    reflected = http.Response(200, question.body, question.headers)
    with pytest.raises(InvalidMessageError):
        other.verify_response(ONE, NONCE, reflected)


def test_nobody_tells_for_another() -> None:
    one, other = letters_of(ONE, b"secret"), letters_of(OTHER, b"secret")
    with pytest.raises(InvalidMessageError, match=f"status of {THIRD}"):
        one.verify_response(OTHER, NONCE, other.build_response(ONE, NONCE, MemberStatus(THIRD)))


def test_without_a_password_nothing_is_signed() -> None:
    with pytest.raises(InvalidMessageError, match="no password"):
        letters_of(ONE).build_request(OTHER, NONCE, MemberStatus(ONE))


class Answering:
    """An agent's port at an address, that tells one tale to whoever asks rightly."""

    def __init__(self, own: PeerApi, address: str, tale: MemberStatus) -> None:
        self._letters, self._tale = own, tale
        self.stopping = threading.Event()
        web = AgentHttpServer(address, PORT, {agent_peers.PATH: self._answer}, Log(to=io.StringIO()))
        self.thread = threading.Thread(target=web.run, args=(self.stopping, lambda: None))
        self.thread.start()

    def _answer(self, question: http.Request) -> http.Response:
        try:
            theirs, nonce = self._letters.verify_request(question)
        except InvalidMessageError:
            return http.Response(403, b"no")
        return self._letters.build_response(theirs.member, nonce, self._tale)


@pytest.fixture
def answering() -> Iterator[Callable[[PeerApi, str, MemberStatus], None]]:
    made: list[Answering] = []
    yield lambda own, address, tale: made.append(Answering(own, address, tale))
    for one in made:
        one.stopping.set()
    for one in made:
        one.thread.join(10)


def peers(log: io.StringIO) -> Peers:
    return Peers(place(ONE, "127.9.0.1"), letters_of(ONE, b"secret"), lambda: MemberStatus(ONE), Log(to=log))


def test_asks_all_at_once_and_takes_what_comes(answering: Callable[[PeerApi, str, MemberStatus], None]) -> None:
    answering(letters_of(OTHER, b"secret"), "127.9.0.2", MemberStatus(OTHER, held=True))
    answering(letters_of(THIRD, b"another", instance="u"), "127.9.0.3", MemberStatus(THIRD, held=True))
    log = io.StringIO()
    mine = peers(log)
    nobody = Member(2, 0)
    mine.update_addresses({OTHER: "127.9.0.2", THIRD: "127.9.0.3", nobody: "127.9.0.4", ONE: "127.9.0.1"})
    for _ in range(2):
        assert mine.query([OTHER, THIRD, nobody, Member(9, 9), ONE], 5.0) == {OTHER: MemberStatus(OTHER, held=True)}
    assert mine.unresponsive == {THIRD, nobody, Member(9, 9)}
    assert log.getvalue().count("ignoring s1-0 at 127.9.0.3") == 1, "told once"
    assert mine.query([], 5.0) == {}


TABLE = (
    "a1 127.9.0.1:6379@16379,t-s0-0.t-headless.n.svc,shard-id=x myself,master - 0 0 1 connected 0-100\n"
    "b2 127.9.0.2:6379@16379,t-s0-1.t-headless.n.svc,shard-id=x slave a1 0 0 1 connected\n"
    "c3 127.9.0.3:6379@16379,u-s1-0.u-headless.n.svc,shard-id=y master - 0 0 2 connected\n"
    "d4 fd00::4:6379@16379,t-s2-0.t-headless.n.svc master - 0 0 3 connected\n"
    "e5 :0@0,t-s2-1.t-headless.n.svc slave,noaddr d4 0 0 3 disconnected\n"
    "f6 127.9.0.6:6379@16379 master - 0 0 3 connected\n"
    "vars currentEpoch 3 lastVoteEpoch 0\n"
)


def test_reads_addresses_of_its_own_instance_out_of_a_node_table() -> None:
    mine = peers(io.StringIO())
    mine.update_from_node_table(TABLE.encode())
    assert mine.addresses() == {OTHER: "127.9.0.2", Member(2, 0): "fd00::4"}


@pytest.mark.parametrize("announced", ["a-name", "", "127.9.0", "1.2.3.4.5", "\ufffd", "x" * 46])
def test_what_is_no_address_is_passed_over(announced: str) -> None:
    """`CONFIG SET cluster-announce-ip` takes any text on 8.1, and all others hear it."""
    mine = peers(io.StringIO())
    mine.update_from_node_table(TABLE.replace("127.9.0.2:", f"{announced}:").encode())
    assert mine.addresses() == {Member(2, 0): "fd00::4"}


def test_what_the_api_told_is_not_undone_by_an_old_table() -> None:
    mine = peers(io.StringIO())
    mine.update_from_node_table(TABLE.encode())
    mine.update_addresses({OTHER: "127.9.0.22"})
    mine.update_from_node_table(TABLE.encode())
    assert mine.addresses()[OTHER] == "127.9.0.22"
    mine.update_from_node_table(TABLE.replace("127.9.0.2:", "127.9.0.23:").encode())
    assert mine.addresses()[OTHER] == "127.9.0.23"
