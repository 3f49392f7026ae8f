"""Generous timeouts, in seconds. They detect a hang on a loaded machine; bench/ measures the promised durations."""

#: The limit for an operation that normally takes a few seconds at most.
TIMEOUT_S = 30.0
#: A wait to give to code that must return early: sitting it out exceeds `TIMEOUT_S`.
LONG_WAIT_S = 2 * TIMEOUT_S
