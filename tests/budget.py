"""Example counts for property tests that are too expensive to run at full size in `make test`."""

from hypothesis import settings


def examples(*, quick: int, full: int) -> int:
    """Return `full` under `--hypothesis-profile=full`, and `quick` otherwise."""
    # `--hypothesis-verbosity` derives a profile whose name has a suffix.
    return full if settings.get_current_profile_name().startswith("full") else quick
