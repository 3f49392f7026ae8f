"""Tests of the alerting rules and the dashboard with promtool."""
