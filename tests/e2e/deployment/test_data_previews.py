"""What the preview of a program of one's own says about the data of a running instance."""

from typing import Any

import pytest

from tests.e2e.harness import replication
from tests.e2e.harness.program import CONTEXT, Result, Stack, sources
from tests.e2e.harness.sandbox import Sandbox

PROGRAM = """
from valkey_components import Namespace, ValkeyReplica

shop = Namespace("shop", namespace={namespace!r}, instances={listed!r})
for name in {declared!r}:
    ValkeyReplica(name, {{"namespace": shop.namespace, **{spec!r}}})
"""
#: A cache, which may omit `persistence`.
SPEC = replication.small(replication.REPLICA, replicas=0, config={"maxmemory-policy": "allkeys-lru"})
del SPEC["architecture"], SPEC["persistence"]


def write_program(stack: Stack, listed: list[str], declared: list[str], **changes: Any) -> None:
    source = PROGRAM.format(namespace=stack.namespace, listed=listed, declared=declared, spec=SPEC | changes)
    (stack.project / "__main__.py").write_text(source)


def text_of(result: Result) -> str:
    return " ".join(result.output.split())


@pytest.fixture(scope="module")
def stack(module_sandbox: Sandbox) -> Stack:
    stack = module_sandbox.stack(main="", site=sources())
    stack.run("config", "rm-all", "valkey:instances", "valkey:kubernetes")
    stack.run("config", "set", "kubernetes:context", CONTEXT)
    write_program(stack, ["cache"], ["cache"])
    assert "warning" not in stack.up().output
    return stack


def test_adding_persistence_false_changes_nothing(stack: Stack) -> None:
    write_program(stack, ["cache"], ["cache"], persistence=False)
    assert "warning" not in stack.run("preview", "--expect-no-changes").output


@pytest.mark.parametrize("declared", [[], ["other"]], ids=["removed", "renamed"])
def test_preview_says_what_happens_to_the_data(stack: Stack, declared: list[str]) -> None:
    write_program(stack, declared, declared)
    expected = "delete cache, which is no longer in the stack: its data is permanently deleted"
    assert expected in text_of(stack.run("preview"))


def test_preview_warns_although_the_list_is_out_of_date(stack: Stack) -> None:
    write_program(stack, ["cache"], [])
    assert "`instances` lists cache, which the program has not declared" in text_of(stack.run("preview"))


def test_preview_without_changes_names_a_used_consent(stack: Stack) -> None:
    write_program(stack, ["cache"], ["cache"], allowDataLoss=stack.code("cache"))
    stack.up()
    assert "approves nothing" in text_of(stack.run("preview", "--expect-no-changes"))
