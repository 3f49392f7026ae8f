"""Lease failover: the agents fail over by themselves, and a Lease names the member that may accept writes (ADR 0015).

`rules` decides (pure) and `controller` acts. `fencing` and the watchdog script stop a server from accepting writes
before its Lease can have expired.
"""
