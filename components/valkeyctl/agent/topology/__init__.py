"""The wiring of the agent's parts: a module per topology, behind `base.AgentTopology`.

The server's start waits for these modules. An agent therefore imports only the one that its Pod uses, and the parts
that use the API server only in `start_reconcile`.
"""
