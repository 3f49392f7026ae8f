"""The assembly of the agent's parts. Each topology has a module that implements `base.AgentTopology`."""
