"""The selection of the tests that need a newer Valkey than the default, as with `TEST_VALKEY_VERSIONS=9.2`."""

from tests.e2e.harness.full_cache import IS_FORKLESS

collect_ignore = [] if IS_FORKLESS else ["test_forkless.py"]
