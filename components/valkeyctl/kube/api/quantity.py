"""Exact parsing of Kubernetes quantities."""

import re
from fractions import Fraction

_QUANTITY = re.compile(r"(\d+(?:\.\d*)?|\.\d+)(?:([eE][+-]?\d+)|(Ki|Mi|Gi|Ti|Pi|Ei|n|u|m|k|M|G|T|P|E))?", re.ASCII)
_DECIMAL = {"n": -9, "u": -6, "m": -3, "k": 3, "M": 6, "G": 9, "T": 12, "P": 15, "E": 18}
_BINARY = {"Ki": 10, "Mi": 20, "Gi": 30, "Ti": 40, "Pi": 50, "Ei": 60}


def quantity(text: str) -> Fraction:
    """Parse a non-negative Kubernetes quantity: "100m" is 1/10, and "1Gi" is 1073741824.

    Raises ValueError if the syntax is invalid or the exponent is out of range.
    """
    match = _QUANTITY.fullmatch(text)
    if not match:
        raise ValueError("must be a Kubernetes quantity, such as 100m, 0.5, 128Mi or 1Gi")
    number = Fraction(match[1])
    exponent = match[2]
    suffix = match[3]
    if exponent:
        if abs(int(exponent[1:])) > 30:
            raise ValueError("is out of range for a Kubernetes quantity")
        return number * Fraction(10) ** int(exponent[1:])
    if suffix in _BINARY:
        return number * 2 ** _BINARY[suffix]
    return number * Fraction(10) ** _DECIMAL.get(suffix or "", 0)
