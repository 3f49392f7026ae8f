"""Lease failover: the agents fail over by themselves, and a Lease names the member that may accept writes (ADR 15).

`rules` decides (pure), `controller` acts, `lease_client` reads and writes the Lease, and `mode` starts the threads.

At most one server accepts writes, because the holder stops before another member may take the Lease. The timeline and
the safety argument are in docs/adr/0015-lease-failover.md#fencing. `Timing` in `fencing` computes its deadlines: the
soft one, at which the agent demotes its server, and the hard one, at which watchdog.sh kills it.
"""
