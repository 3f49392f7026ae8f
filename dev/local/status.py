"""Output of `python -m dev.local status`."""

import sys

from rich.console import Console
from rich.table import Table

from .cluster.cluster import Cluster, Record
from .cluster.faults import losses
from .cluster.health import Problem
from .cluster.layout import API_PORT, CONTROL_PLANE
from .cluster.machine import Machine
from .cluster.network import api_side


def print_status(cluster: Cluster, record: Record, problems: list[Problem]) -> None:
    """Print each machine with its services and health, then other problems and the active network cuts."""
    zones = {node.name: node.zone for node in cluster.layout.nodes}
    addresses = {node.name: str(node.address) for node in cluster.layout.nodes}
    addresses[CONTROL_PLANE] = f"{api_side(record.host_link).ip}:{API_PORT}"
    table = Table("MACHINE", "ZONE", "ADDRESS", "STATE", "SERVICES", box=None, pad_edge=False)
    for machine in cluster.machines:
        machine_problems = [problem for problem in problems if problem.component == machine.name]
        state = "healthy" if not machine_problems else "; ".join(problem.message for problem in machine_problems)
        table.add_row(
            machine.name, zones.get(machine.name, ""), addresses[machine.name], state, _format_services(machine)
        )
    # A pipe has no terminal width; use one that does not truncate names.
    console = Console(width=None if sys.stdout.isatty() else 160)
    console.print(table)
    for problem in problems:
        if problem.component not in zones and problem.component != CONTROL_PLANE:
            console.print(f"{problem}", style="red")
    for loss in losses(cluster):
        dropped = "all packets" if loss.percent == 100 else f"{loss.percent}% of packets"
        console.print(f"cut: dropping {dropped} from {loss.sender} to {loss.receiver}", style="yellow")
    console.print(f"kubeconfig: {cluster.layout.kubeconfig}", soft_wrap=True)


def _format_services(machine: Machine) -> str:
    if machine.pid() is None:
        return ""
    parts: list[str] = []
    for name, state in machine.status().get("services", {}).items():
        restarts = f" ({state['restarts']} restarts)" if state["restarts"] else ""
        parts.append(f"{name}{restarts}" if state["pid"] is not None else f"{name}: down")
    return ", ".join(parts)
