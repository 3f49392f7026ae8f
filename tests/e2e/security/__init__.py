"""End-to-end tests of ACL users, TLS, NetworkPolicies and admission policies."""
