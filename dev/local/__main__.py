"""The `python -m dev.local` command line.

Exit codes: 0 success; 1 the command failed or the cluster is unhealthy; 2 usage error; 130 interrupted.
"""

import errno
import os
import sys
from collections.abc import Callable, Generator
from contextlib import contextmanager
from typing import Annotated

import typer

from . import context, environment, images, next_steps, packages, paths, stack, tools
from .cache import exclusive
from .cluster import bring_up, faults, health, preflight, teardown
from .cluster.cluster import Cluster, current
from .cluster.layout import Node
from .cluster.network import api_side
from .errors import LocalError, NoClusterError
from .images.recipes import with_valkey
from .progress import Progress
from .status import print_status
from .toolchain.host_tools import selected_valkey

app = typer.Typer(
    description="Run a local Kubernetes cluster in Linux namespaces, with the Pulumi tools to deploy to it.",
    no_args_is_help=True,
    add_completion=False,
    pretty_exceptions_enable=False,
)
node_app = typer.Typer(description="Inject node failures and recover from them.", no_args_is_help=True)
app.add_typer(node_app, name="node")

LOCAL_STACK = "local"
_EXIT_INTERRUPTED = 130  # typer's exit code for Ctrl-C
_DISK_ERRNOS = (errno.ENOSPC, errno.EDQUOT, errno.EROFS)
ContextOption = Annotated[
    str | None,
    typer.Option("--context", metavar="NAME", description="Use this kubeconfig context instead of the local cluster."),
]
NodeArgument = Annotated[int, typer.Argument(metavar="N", description="Node number, 1 to 3.")]
SourceArgument = Annotated[
    str,
    typer.Argument(
        metavar="A", description="A node (node1 or 1), control-plane, or api (the control plane except DNS)."
    ),
]
TargetArgument = Annotated[
    str, typer.Argument(metavar="B", description="Same values as A, or others (all other nodes), or all.")
]


@app.command()
def up(
    stack_name: Annotated[
        str | None, typer.Option("--stack", metavar="NAME", description="Also run `pulumi up` on this stack.")
    ] = None,
    context_name: ContextOption = None,
) -> None:
    """Create or repair the cluster, and install missing packages, tools and images. Safe to run again."""
    progress = Progress()
    if context_name is not None:
        _deploy_to_context(context.find(context_name), stack_name or LOCAL_STACK, progress)
        return
    with _locked_cluster(progress) as cluster:
        packages.ensure(progress)
        if not cluster.layout.record.exists() and not cluster.cgroups.exists():
            preflight.check_privileges(cluster.cgroups, paths.cache_dir())
        built = tools.ensure(progress)
        available = images.ensure(progress, with_valkey(selected_valkey()))
        created = bring_up.ensure(cluster, built, available, progress)
        progress.log("The cluster is ready")
        variables = environment.merged(_exports(cluster, built))
        if created:
            stack.forget(stack_name or LOCAL_STACK, variables, progress)
        if stack_name is not None:
            stack.up(stack_name, variables, progress)
            instances = stack.outputs(stack_name, variables)
            stack.print_status(stack_name, instances, variables)
            if note := next_steps.image_note(available):
                print(note)
            print(next_steps.instructions(instances, None))


@app.command()
def down(
    stack_name: Annotated[
        str, typer.Option("--stack", metavar="NAME", description="Destroy this stack first.")
    ] = LOCAL_STACK,
    context_name: ContextOption = None,
) -> None:
    """Delete the cluster, the IPv6-only cluster and their data, in any state. Cached tools and images are kept.

    With --context, only destroy the stack there.
    """
    progress = Progress()
    if context_name is not None:
        with _locked_context(context.find(context_name), progress) as variables:
            stack.destroy(stack_name, variables, progress)
        return
    _remove(stack_name, progress)
    os.environ[paths.IPV6_VARIABLE] = "1"
    if current().layout.state.exists() or current().cgroups.exists():
        _remove(stack_name, progress)


@app.command()
def env(context_name: ContextOption = None) -> None:
    """Print the environment variables for kubectl and pulumi. Usage: eval "$(python -m dev.local env)"."""
    if context_name is not None:
        print(environment.as_shell(context.find(context_name).exports(tools.ensure_pulumi(Progress()))))
        return
    cluster = current()
    _api_address(cluster)  # Fail before building any tools if there is no cluster.
    print(environment.as_shell(_exports(cluster, tools.ensure(Progress()))))


@app.command()
def status() -> None:
    """Show the control plane and the nodes. Exits with 0 if the cluster is healthy, otherwise 1."""
    cluster = current()
    record = cluster.record()
    if record is None:
        raise NoClusterError
    problems = health.check(cluster, record)
    print_status(cluster, record, problems)
    if problems:
        raise typer.Exit(1)


@node_app.command("stop")
def node_stop(n: NodeArgument) -> None:
    """Stop the kubelet gracefully. The node's containers keep running, unmanaged."""
    _inject(n, faults.stop_kubelet, "kubelet stopped")


@node_app.command("kill")
def node_kill(n: NodeArgument) -> None:
    """Simulate a power failure: disconnect the node and kill its kubelet and containers."""
    _inject(n, faults.power_off, "powered off")


@node_app.command("freeze")
def node_freeze(n: NodeArgument) -> None:
    """Suspend all processes of the node, like a paused virtual machine."""
    _inject(n, faults.freeze, "frozen")


@node_app.command("start")
def node_start(n: NodeArgument) -> None:
    """Recover a stopped, killed or frozen node with its data, and wait until it is healthy. Network cuts remain."""
    progress = Progress()
    with _locked_cluster(progress) as cluster:
        node = cluster.layout.node(n)
        with progress.step(f"Starting {node.name}"):
            problems = faults.start(cluster, node)
        if problems:
            raise LocalError(
                f"{node.name} did not become healthy",
                cause="\n".join(str(problem) for problem in problems),
                fix="run `python -m dev.local up` to repair the cluster; this also removes all network cuts",
            )


@app.command()
def cut(
    a: SourceArgument,
    b: TargetArgument,
    *,
    loss: Annotated[
        int, typer.Option(metavar="PERCENT", ge=1, le=100, description="Percentage of packets to drop.")
    ] = 100,
    one_way: Annotated[bool, typer.Option("--one-way", description="Drop only packets from A to B.")] = False,
) -> None:
    """Drop packets between two machines, including their Pods, until `heal` or `up` is run."""
    with _locked_cluster(Progress()) as cluster:
        faults.cut(cluster, a, b, percent=loss, one_way=one_way)


@app.command()
def heal(
    a: Annotated[str | None, typer.Argument(metavar="A")] = None,
    b: Annotated[str | None, typer.Argument(metavar="B")] = None,
) -> None:
    """Remove the network cuts between two machines, or all cuts if no machines are given."""
    with _locked_cluster(Progress()) as cluster:
        if a is None:
            faults.heal_all(cluster)
        elif b is None:
            raise LocalError(
                "heal takes two machines or none", fix="name both machines, or omit them to remove all cuts"
            )
        else:
            faults.heal(cluster, a, b)


def _deploy_to_context(selected: context.Context, stack_name: str, progress: Progress) -> None:
    context.require_alias(stack_name)
    with _locked_context(selected, progress) as variables:
        stack.up(stack_name, variables, progress)
        instances = stack.outputs(stack_name, variables)
        stack.print_status(stack_name, instances, variables)
        print(next_steps.instructions(instances, selected.name))


@contextmanager
def _locked_context(selected: context.Context, progress: Progress) -> Generator[dict[str, str]]:
    """Install Pulumi, and yield the process environment for the context while holding its command lock."""
    progress.log(f"Using context {selected.name}, with the Pulumi state in {selected.state}")
    message = "Another command is using the context; waiting for it to finish"
    with exclusive(selected.state / "lock", on_wait=lambda: progress.log(message)):
        yield environment.merged(selected.exports(tools.ensure_pulumi(progress)))


@contextmanager
def _locked_cluster(progress: Progress) -> Generator[Cluster]:
    """Yield the cluster while holding its command lock. Raises LocalError if this process is not root."""
    _require_root()
    cluster = current()
    lock = paths.cache_dir() / "locks" / cluster.layout.id
    message = f"Another command is using the cluster; waiting for it to finish (lock {lock})"
    with exclusive(lock, on_wait=lambda: progress.log(message)):
        yield cluster


def _require_root() -> None:
    if os.geteuid() != 0:
        raise LocalError(
            "this command requires root",
            cause="only root can create the namespaces, mounts and cgroups of the nodes",
            fix="run the command as root; for a stack of `make up CONTEXT=…`, pass the same CONTEXT",
        )


def _inject(n: int, fault: Callable[[Cluster, Node], None], outcome: str) -> None:
    progress = Progress()
    with _locked_cluster(progress) as cluster:
        node = cluster.layout.node(n)
        fault(cluster, node)
        progress.log(f"{node.name}: {outcome}; recover it with `python -m dev.local node start {n}`")


def _exports(cluster: Cluster, built: tools.Tools) -> dict[str, str]:
    return environment.exports(built, _api_address(cluster))


def _api_address(cluster: Cluster) -> str:
    """Return the IP address of the API server. Raises NoClusterError."""
    record = cluster.record()
    if record is None:
        raise NoClusterError
    return str(api_side(record.host_link).ip)


def _remove(stack_name: str, progress: Progress) -> None:
    with _locked_cluster(progress) as cluster:
        kept = _destroy(cluster, stack_name, progress)
        teardown.remove(cluster, progress, keep=environment.PULUMI_FOLDERS if kept else ())
        stacks = f" and the Pulumi state of {', '.join(kept)} in {cluster.layout.state / 'pulumi'}" if kept else ""
        progress.log(
            f"The {'IPv6 ' if cluster.layout.subnets.is_ipv6 else ''}cluster is removed; kept the cache{stacks}"
        )


def _destroy(cluster: Cluster, stack_name: str, progress: Progress) -> list[str]:
    """Run `pulumi destroy` on the stack if the tools are built and the cluster is healthy.

    A failure is only logged, because removing the cluster deletes the stack's resources anyway. Returns the names of
    the other stacks in the local backend. Their state must be kept: they may deploy to a different cluster.
    """
    record = cluster.record()
    backend = cluster.layout.state / "pulumi"
    if record is None or not backend.is_dir():
        return []
    built = tools.present()
    if built is None:  # Removing the cluster deletes the resources anyway, so a long build is not worth it.
        progress.log(f"Skipping `pulumi destroy` of stack {stack_name}: the tools are not built")
        return stack.other_stacks(stack_name, backend)
    try:
        if not health.check(cluster, record):
            stack.destroy(stack_name, environment.merged(_exports(cluster, built)), progress)
    except LocalError as error:
        progress.log(f"Could not destroy stack {stack_name}; removing the cluster anyway: {error}")
    return stack.other_stacks(stack_name, backend)


def main() -> None:
    try:
        app(prog_name="python -m dev.local")
    except LocalError as error:
        sys.exit(f"error: {error}")
    except OSError as error:
        if error.errno not in _DISK_ERRNOS:
            raise
        fix = "free disk space, or set XDG_CACHE_HOME and XDG_STATE_HOME to directories on a writable disk"
        sys.exit(f"error: {LocalError('cannot write to disk', cause=str(error), fix=fix)}")
    except SystemExit as exit_request:
        if exit_request.code == _EXIT_INTERRUPTED:
            sys.stderr.write("interrupted; run the same command again to resume\n")
        raise


if __name__ == "__main__":
    main()
