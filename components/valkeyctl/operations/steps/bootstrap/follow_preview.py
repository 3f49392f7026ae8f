"""The preview lines about following a source, the cutover, and what a cluster cannot take. Pure."""

from collections.abc import Iterator, Mapping

from valkeyctl.backup.dataset import Dataset
from valkeyctl.dataplane.model import join_names, pluralize
from valkeyctl.kube.records.bootstrap import BootstrapRecord
from valkeyctl.kube.records.follow import FollowReport
from valkeyctl.operations.inputs.consent import Loss
from valkeyctl.operations.inputs.props import AssignmentInputs, BootstrapSpec
from valkeyctl.operations.steps.bootstrap.plan import awaits_cutover, describe_withdrawal

#: The common commands that can name several keys. Source: https://valkey.io/topics/cluster-spec/, "Implemented subset".
_ACROSS_SLOTS = (
    *("bitop", "blmove", "blmpop", "blpop", "brpop", "brpoplpush", "bzmpop", "bzpopmax", "bzpopmin", "copy", "eval"),
    *("evalsha", "exec", "fcall", "lmove", "lmpop", "mget", "mset", "msetnx", "pfmerge", "rename", "renamenx"),
    *("rpoplpush", "sdiff", "sdiffstore", "sinter", "sintercard", "sinterstore", "smove", "sort", "sunion"),
    *("sunionstore", "watch", "xread", "xreadgroup", "zdiff", "zdiffstore", "zinter", "zinterstore", "zrangestore"),
    *("zunion", "zunionstore"),
)
_MAX_LISTED = 8


def describe_following(spec: BootstrapSpec) -> str:
    """Return the line for a new request to follow a source."""
    fence = f" and fences {spec.source_instance}" if spec.source_instance else ""
    return f"keep copying its changes, and lock clients out until `bootstrap` is removed, which cuts over{fence}"


def describe_removal(desired: AssignmentInputs, record: BootstrapRecord, report: FollowReport | None) -> str:
    """Return the lines for an active bootstrap whose key was removed."""
    if not awaits_cutover(record) or report is None:
        return describe_withdrawal(desired, record)
    source = desired.previous_bootstrap.source_instance
    stop = f"lock the clients of {source} out for good" if source else "wait until its writes have stopped"
    lines = [
        f"cut over from {record.origin}: {stop}, verify the copy, then admit clients; nothing is copied after that",
        f"the copy now: {report.describe()}",
    ]
    if desired.consent_to(Loss.FORCED_CUTOVER).is_given:
        lines.append("accept DATA LOSS because `allowDataLoss` is set: cut over even if the copy cannot be verified")
    return "\n".join(lines)


def cluster_warnings(dataset: Dataset, calls: Mapping[str, int], databases: int) -> Iterator[str]:
    """Yield what a cluster with this number of databases cannot take from a server without cluster mode.

    `calls` has the number of calls of each command on that server.
    """
    if others := [
        f"{number} ({pluralize(keys, 'key')})" for number, keys in dataset.databases.items() if number >= databases
    ]:
        yield (
            f"the cluster cannot take database {join_names(others)}. Move those keys to database 0, or set "
            f"`config.cluster-databases: {max(dataset.databases) + 1}` if all clients support that"
        )
    if calls.get("swapdb"):
        yield "the source's clients have run SWAPDB, which a cluster rejects"
    if used := sorted((name for name in _ACROSS_SLOTS if calls.get(name)), key=lambda name: -calls[name]):
        names = ", ".join(name.upper() for name in used[:_MAX_LISTED])
        more = f" and {len(used) - _MAX_LISTED} more" if len(used) > _MAX_LISTED else ""
        yield (
            f"the source's clients have run {names}{more}, which a cluster rejects for keys in different slots; see "
            "docs/how-to/move-in.md#check-the-applications-for-a-cluster"
        )
