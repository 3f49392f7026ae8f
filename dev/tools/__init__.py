"""Maintenance scripts for developers. Not part of the installed package."""
