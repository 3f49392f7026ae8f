"""End-to-end tests of metrics, alerts and the command line."""
