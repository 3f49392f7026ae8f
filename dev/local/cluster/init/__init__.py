"""The init process (PID 1) of a machine; see __main__.py."""
