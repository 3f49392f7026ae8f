"""The commands and their options. Their imports are lazy, so that a command does not wait for the others' code."""
