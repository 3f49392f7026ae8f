"""What a provider call starts from: its typed properties, the Pulumi engine, and the clients."""
