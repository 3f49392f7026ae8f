"""The wiring of the agent's parts: a module per topology, behind `base.AgentTopology`."""
