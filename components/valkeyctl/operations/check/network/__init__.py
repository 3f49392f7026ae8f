"""The checks of TLS and of the NetworkPolicies that select the Pods."""
