"""The slots of a weighted permit, as ranges. A grant can have 10,000, which a page of rows cannot list one by one."""

import re

_SHOWN_MAX = 24


def ranges_of(mask: int) -> str:
    """Return the slots whose bits are set, such as `0-1,5`."""
    runs = (run.span() for run in re.finditer("1+", f"{mask:b}"[::-1]))
    return ",".join(str(first) if end - first == 1 else f"{first}-{end - 1}" for first, end in runs)


def mask_of(ranges: str) -> int:
    """Return the mask of the slots that `ranges_of` has written. Any other text is left out."""
    mask = 0
    for first, last in re.findall(r"\b([0-9]{1,4})(?:-([0-9]{1,4}))?\b", ranges):
        mask |= (2 << int(last or first)) - 1 >> int(first) << int(first)
    return mask


def name_slots(slot: int | None, weight: int | None, ranges: str | None) -> str:
    """Name a permit's slots for people. `slot` is the lowest, which stands for ranges that are unknown or long."""
    if (weight or 1) == 1:
        return f"slot {slot}"
    return f"slots {ranges}" if ranges and len(ranges) <= _SHOWN_MAX else f"{weight} slots from {slot}"
