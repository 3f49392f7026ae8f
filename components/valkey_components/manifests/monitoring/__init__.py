"""The alerting rules and the Grafana dashboard."""
