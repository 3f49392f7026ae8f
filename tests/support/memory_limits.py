"""What the default memory budget promises to applications."""

LARGEST_VALUE_PERCENT = 5
"""The largest request or reply that the defaults allow on a full server, as a percentage of the limit.

One client can hold a buffer of that size for each direction, and the allocator rounds both up by as much as a quarter.
"""
