"""Independent requests that are sent together, because each can cost a round trip between continents."""

from collections.abc import Callable, Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager


@contextmanager
def meanwhile(*calls: Callable[[], object]) -> Generator[None]:
    """Run `calls` in parallel with the block, and wait for them at its end.

    Raises the error of the block, or else that of the first call that has failed.
    """
    with ThreadPoolExecutor(max_workers=len(calls)) as pool:
        results = [pool.submit(call) for call in calls]
        yield
    for result in results:
        result.result()
