"""Lease failover: the agents fail over by themselves, and a Lease names the member that may accept writes (ADR 15).

`rules` decides (pure), `controller` acts, `lease_client` reads and writes the Lease, and `mode` starts the threads.

At most one server accepts writes, because the holder stops before another member may take the Lease. With the default
duration of 10 s, counted from just before the holder sent its last successful renewal:

     2.0 s  The next renewal is due.
     8.5 s  The holder's agent demotes its server with `REPLICAOF` (the soft deadline).
     9.5 s  watchdog.sh kills the server if it was not demoted, even if the agent is frozen (the hard deadline).
    10.5 s  The earliest time at which another member may take the Lease.

The argument has five parts:

1. No server starts writable. The agent writes the hard deadline to the fence file before its server is promoted, and
   clears it only when the server is known not to accept writes (`fencing`).
2. The holder counts from before it sent the renewal. Every other member counts from when it read that renewal, which is
   later. Each uses its own clock, so the clocks must agree only in speed, not in value.
3. Every write of the Lease carries the resourceVersion that was read. Of a late renewal and a takeover, one fails.
4. The holder identity includes a token that is unique to the Pod. A Pod that survives on a lost Kubernetes node and its
   replacement are different holders.
5. In failsafe mode, a holder that cannot renew extends its deadline only if every candidate promises not to take over.
   A majority is not enough, because any single candidate can take the Lease.

A holder whose server has exited can retire, which means that it never uses its token again. The other members then need
not wait for the Lease to expire.

A member that is the only candidate has no deadline, because no other member may take the Lease.
"""
