"""A stand-in for a fix that the tests' Valkey 8.1.1 lacks: https://github.com/valkey-io/valkey/pull/2174.

A node that has just joined can save a wrong shard ID for a replica. If it is killed then, 8.1.1 refuses that
`nodes.conf` at every start. From 8.1.4 on, and so in the default images, the server takes the ID of the primary.
"""

import re
from pathlib import Path

from valkeyctl.agent.files import replace_file

SHARD_ID = re.compile(r"shard-id=\w+")


def align_shard_ids(node_table: Path) -> None:
    """Give each replica in the `nodes.conf` of a stopped server the shard ID of its primary."""
    if not node_table.is_file():
        return
    saved = node_table.read_text()
    nodes = [line.split(" ") for line in saved.splitlines() if SHARD_ID.search(line)]
    shard_ids = {node_id: SHARD_ID.findall(address)[0] for node_id, address, *_ in nodes}
    aligned = saved
    for _, address, _, primary_id, *_ in nodes:
        if primary_id in shard_ids:
            aligned = aligned.replace(address, SHARD_ID.sub(shard_ids[primary_id], address))
    if aligned != saved:
        replace_file(node_table, aligned.encode())  # The agent may be reading it.
