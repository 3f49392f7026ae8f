"""The data plane: observe, plan (pure) and apply changes to Valkey. Uses only the standard library and valkey-py.

The names below are imported on first use, because the agent needs the model before the server starts and should not
wait for the planners then (ADR 0051). The functions `apply`, `converge`, `observe`, `plan` and `report` are not
among them: import each from the module of the same name.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from valkeyctl.dataplane import errors
    from valkeyctl.dataplane.apply import COMMANDS_NEEDED, COMMANDS_NEEDED_SINCE_9
    from valkeyctl.dataplane.dial import Credentials, Dialer, DirectDialer, client_over
    from valkeyctl.dataplane.model import Directory, Endpoint, Member, Migration, Spec, member_of_host, pod_name
    from valkeyctl.dataplane.plan import Blocked, Done, Plan, Steps
    from valkeyctl.dataplane.progress import Progress
    from valkeyctl.dataplane.report import Condition, MemberReport, Phase, Report, Status
    from valkeyctl.dataplane.slots import SLOTS, Layout, SlotSet, describe_layout, parse_layout, planned_layout
    from valkeyctl.dataplane.steps import Step
    from valkeyctl.dataplane.view import Absent, NodeView, Role, Unreachable, View, Why

__all__ = [
    "COMMANDS_NEEDED",
    "COMMANDS_NEEDED_SINCE_9",
    "SLOTS",
    "Absent",
    "Blocked",
    "Condition",
    "Credentials",
    "Dialer",
    "DirectDialer",
    "Directory",
    "Done",
    "Endpoint",
    "Layout",
    "Member",
    "MemberReport",
    "Migration",
    "NodeView",
    "Phase",
    "Plan",
    "Progress",
    "Report",
    "Role",
    "SlotSet",
    "Spec",
    "Status",
    "Step",
    "Steps",
    "Unreachable",
    "View",
    "Why",
    "client_over",
    "describe_layout",
    "errors",
    "member_of_host",
    "parse_layout",
    "planned_layout",
    "pod_name",
]

_MODULES = {
    "apply": "COMMANDS_NEEDED COMMANDS_NEEDED_SINCE_9",
    "dial": "Credentials Dialer DirectDialer client_over",
    "model": "Directory Endpoint Member Migration Spec member_of_host pod_name",
    "plan": "Blocked Done Plan Steps",
    "progress": "Progress",
    "report": "Condition MemberReport Phase Report Status",
    "slots": "SLOTS Layout SlotSet describe_layout parse_layout planned_layout",
    "steps": "Step",
    "view": "Absent NodeView Role Unreachable View Why",
}
_HOMES = {name: module for module, names in _MODULES.items() for name in names.split()}


def __getattr__(name: str) -> object:
    """Import a public name from the module that defines it (PEP 562)."""
    if name == "errors":
        return import_module("valkeyctl.dataplane.errors")
    if name not in _HOMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    found: object = getattr(import_module(f"valkeyctl.dataplane.{_HOMES[name]}"), name)
    globals()[name] = found
    return found
