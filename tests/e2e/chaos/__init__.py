"""The fault campaign: a seeded sequence of faults and spec changes, checked against docs/guarantees.md."""
