"""Hash slot arithmetic: sets of slots and their assignment to shards."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property

from valkeyctl.dataplane.errors import InvalidSlotsError

SLOTS = 16384
_ALL = (1 << SLOTS) - 1


@dataclass(frozen=True)
class SlotSet:
    """An immutable set of hash slots, 0 to 16383. `bits` has bit n set when slot n is in it."""

    bits: int = 0

    @classmethod
    def parse(cls, text: str) -> SlotSet:
        """Parse comma-separated slots and inclusive ranges, such as "0-5460,7000". "" is the empty set.

        Raises InvalidSlotsError for bad syntax, a slot above 16383, a reversed range or a duplicate slot.
        """
        bits = 0
        for part in text.split(",") if text.strip() else []:
            first, dash, last = (p.strip() for p in part.partition("-"))
            if not _is_number(first) or (dash and not _is_number(last)):
                raise InvalidSlotsError(
                    f"{part.strip()!r} is not a slot or a range of slots", remedy='Use the format "0-5460,7000".'
                )
            low = int(first)
            high = int(last or first)
            if high >= SLOTS or low >= SLOTS:
                raise InvalidSlotsError(f"{part.strip()!r} exceeds the last slot, {SLOTS - 1}")
            if high < low:
                raise InvalidSlotsError(f"{part.strip()!r} ends before it starts")
            new = _range_bits(low, high)
            if bits & new:
                raise InvalidSlotsError(f"{part.strip()!r} repeats slots that are already listed")
            bits |= new
        return cls(bits)

    @classmethod
    def span(cls, first: int, last: int) -> SlotSet:
        """Return the slots from `first` to `last` inclusive, or the empty set if `last` is less than `first`."""
        return cls(_range_bits(first, last)) if last >= first else cls()

    @classmethod
    def of(cls, slots: Iterable[int]) -> SlotSet:
        """Return the set of the given slot numbers."""
        bits = 0
        for slot in slots:
            bits |= 1 << slot
        return cls(bits)

    @classmethod
    def all(cls) -> SlotSet:
        """Return the set of all slots."""
        return cls(_ALL)

    @cached_property
    def ranges(self) -> tuple[tuple[int, int], ...]:
        """Return the set as a minimal, sorted sequence of inclusive ranges."""
        ranges: list[tuple[int, int]] = []
        rest = self.bits
        base = 0
        while rest:
            gap = (rest & -rest).bit_length() - 1
            rest >>= gap
            run = (~rest & (rest + 1)).bit_length() - 1
            ranges.append((base + gap, base + gap + run - 1))
            rest >>= run
            base += gap + run
        return tuple(ranges)

    @property
    def bounds(self) -> tuple[int, ...]:
        """Return the first and last slot of each range as a flat tuple, as `CLUSTER ADDSLOTSRANGE` takes them."""
        return tuple(bound for span in self.ranges for bound in span)

    def lowest(self, count: int) -> SlotSet:
        """Return the `count` lowest slots, or the whole set if it has fewer."""
        taken = 0
        left = count
        for first, last in self.ranges:
            if left <= 0:
                break
            size = min(left, last - first + 1)
            taken |= _range_bits(first, first + size - 1)
            left -= size
        return SlotSet(taken)

    def issubset(self, other: SlotSet) -> bool:
        """Return whether every slot of this set is in `other`."""
        return not self.bits & ~other.bits

    def __str__(self) -> str:
        """Return the format that `parse` accepts."""
        return ",".join(str(a) if a == b else f"{a}-{b}" for a, b in self.ranges)

    def __repr__(self) -> str:
        return f"SlotSet({self})"

    def __len__(self) -> int:
        return self.bits.bit_count()

    def __bool__(self) -> bool:
        return self.bits != 0

    def __contains__(self, slot: int) -> bool:
        return bool(self.bits >> slot & 1)

    def __iter__(self) -> Iterator[int]:
        for first, last in self.ranges:
            yield from range(first, last + 1)

    def __or__(self, other: SlotSet) -> SlotSet:
        return SlotSet(self.bits | other.bits)

    def __and__(self, other: SlotSet) -> SlotSet:
        return SlotSet(self.bits & other.bits)

    def __sub__(self, other: SlotSet) -> SlotSet:
        return SlotSet(self.bits & ~other.bits)


EMPTY = SlotSet()
Layout = tuple[SlotSet, ...]
"""The slots of each shard, by the shard's index."""


def union(sets: Iterable[SlotSet]) -> SlotSet:
    """Return the union of the sets."""
    bits = 0
    for slot_set in sets:
        bits |= slot_set.bits
    return SlotSet(bits)


def coverage_problem(layout: Layout) -> str:
    """Return why the layout does not cover every slot exactly once, or "" if it does."""
    covered = EMPTY
    for shard, slots in enumerate(layout):
        if covered & slots:
            return f"shard {shard} overlaps another shard in slots {covered & slots}"
        covered |= slots
    missing = SlotSet.all() - covered
    return f"slots {missing} are not assigned to any shard" if missing else ""


def parse_layout(by_shard: Mapping[int, str]) -> Layout:
    """Parse `{0: "0-5460", 1: ...}` into a layout.

    Raises InvalidSlotsError if a value is not a slot set, the shards are not numbered 0 to n-1, or a slot is missing or
    duplicated.
    """
    if sorted(by_shard) != list(range(len(by_shard))):
        raise InvalidSlotsError(
            f"shards must be numbered consecutively from 0, got {', '.join(map(str, sorted(by_shard)))}"
        )
    layout: list[SlotSet] = []
    for shard in range(len(by_shard)):
        try:
            layout.append(SlotSet.parse(by_shard[shard]))
        except InvalidSlotsError as e:
            raise InvalidSlotsError(e.problem, where=f"shard {shard}", remedy=e.remedy) from e
    problem = coverage_problem(tuple(layout))
    if problem:
        raise InvalidSlotsError(problem)
    return tuple(layout)


def describe_layout(layout: Layout) -> dict[str, str]:
    """Return the layout as `{"s0": "0-5460", ...}`, for stack outputs and display."""
    return {f"s{shard}": str(slots) for shard, slots in enumerate(layout)}


def equal_layout(shards: int) -> Layout:
    """Return one contiguous range per shard, with sizes that differ by at most one: 5461, 5461 and 5462 for three."""
    return tuple(SlotSet.span(s * SLOTS // shards, (s + 1) * SLOTS // shards - 1) for s in range(shards))


def planned_layout(shards: int, previous: Layout | None = None, explicit: Layout | None = None) -> Layout:
    """Return the target layout for `shards` shards.

    Returns `explicit` if it is given. Otherwise shard sizes differ by at most one, and as few slots as possible change
    their shard relative to `previous`. `previous` may have a different number of shards and may omit slots; omitted
    slots and those of removed shards go to the shards that have too few. Deterministic and idempotent.
    """
    if explicit is not None:
        return explicit
    if previous is None or not any(previous):
        return equal_layout(shards)
    kept = [previous[s] if s < len(previous) else EMPTY for s in range(shards)]
    quotas = _quotas([len(slots) for slots in kept])
    kept = [slots.lowest(quota) for slots, quota in zip(kept, quotas, strict=True)]
    free = SlotSet.all() - union(kept)
    for shard, quota in enumerate(quotas):
        given = free.lowest(quota - len(kept[shard]))
        kept[shard] |= given
        free -= given
    return tuple(kept)


def moved(before: Layout, after: Layout) -> SlotSet:
    """Return the slots that change their shard between the layouts, excluding those that had no shard before."""
    return union(
        owned - (after[shard] if shard < len(after) else EMPTY) for shard, owned in enumerate(before) if owned.bits
    )


def slots_moved(before: Layout, after: Layout) -> int:
    """Return the number of slots that change their shard between the layouts."""
    return len(moved(before, after))


def _quotas(sizes: Sequence[int]) -> list[int]:
    """Return the target slot count of each shard. The remainder goes to the shards that are already the largest."""
    floor, extra = divmod(SLOTS, len(sizes))
    largest_first = sorted(range(len(sizes)), key=lambda s: (-sizes[s], s))
    quotas = [floor] * len(sizes)
    for shard in largest_first[:extra]:
        quotas[shard] += 1
    return quotas


def _range_bits(first: int, last: int) -> int:
    return ((1 << (last - first + 1)) - 1) << first


def _is_number(text: str) -> bool:
    return text.isascii() and text.isdigit()
