"""Services, NetworkPolicies and TLS."""
