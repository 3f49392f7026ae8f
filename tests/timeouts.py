"""Generous timeouts, in seconds. They detect a hang on a loaded machine; bench/ measures the performance targets."""

#: The limit for an operation that normally takes a few seconds at most.
TIMEOUT_S = 30.0
#: A wait duration for code that must return early. Waiting for all of it exceeds `TIMEOUT_S`.
LONG_WAIT_S = 2 * TIMEOUT_S
