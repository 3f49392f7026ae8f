"""SIGKILL of Pulumi or of the provider process at every step of an update."""
