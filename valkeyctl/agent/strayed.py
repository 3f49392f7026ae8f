"""What a replica took from clients, while somebody had made it writable, is its own alone: it copies everything anew.

Its primary doesn't hear of such writes, and the link between them stays in order: nothing would tell, until the replica
takes over and they go live.
"""

from __future__ import annotations

from valkeyctl.agent.client import ErrorReply, Link, fields_of

READ_ONLY = "replica-read-only"


def copy_anew(link: Link) -> bool:
    """Have a replica drop what it has, and copy all of its primary's data; whether there is nothing left to do.

    False while its link is down: its data may be the only one. A primary is left as it is. Raises as `Link.ask`.
    """
    facts = fields_of(link.ask(("INFO", "replication"))[0])
    if facts.get("role") != "slave":
        return True
    if facts.get("master_link_status") != "up":
        return False
    # A former primary has a history of its own, with which no primary lets it go on. It is none for any client: nothing
    # comes between the commands of a transaction.
    upstream = ("REPLICAOF", facts["master_host"], facts["master_port"])
    done = link.ask(("MULTI",), ("REPLICAOF", "NO", "ONE"), upstream, ("EXEC",))[-1]
    return isinstance(done, list) and not any(isinstance(reply, ErrorReply) for reply in done)
