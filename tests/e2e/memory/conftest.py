"""The selection of the tests that need a newer Valkey than the default, as with `TEST_VALKEY_VERSIONS=9.2`."""

from tests.e2e.harness.environment import VERSION
from valkey_components.config.versions import has_reliable_forkless, image_of

collect_ignore = [] if has_reliable_forkless(image_of(VERSION)) else ["test_forkless.py"]
