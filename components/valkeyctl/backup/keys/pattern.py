"""The glob patterns of `SCAN … MATCH`, for keys that are in a file instead of a server.

They differ from those of `fnmatch`: a backslash escapes, `^` negates a class, and an unclosed class ends with the
pattern. Source: https://valkey.io/commands/keys/.
"""

import re

_CLASS_ITEM = rb"\\(.)|([^\]])-(.)|([^\]])"
_TOKEN = re.compile(rb"\[(?P<negated>\^?)(?P<items>(?:%b)*+)\]?|\\(?P<escaped>.)|." % _CLASS_ITEM, re.DOTALL)


def compile_pattern(pattern: bytes) -> re.Pattern[bytes]:
    """Return an expression whose `fullmatch` accepts the keys that Valkey's would. Every pattern is valid."""
    segments = [b""]
    for token in _TOKEN.finditer(pattern):
        if token[0] == b"*":
            segments.append(b"")
        else:
            segments[-1] += _one_byte(token)
    if len(segments) == 1:
        return re.compile(segments[0], re.DOTALL)
    first, *middle, last = segments
    # The first occurrence of a middle segment is as good as any. Backtracking could take exponential time.
    return re.compile(first + b"".join(b"(?>.*?%b)" % segment for segment in middle) + b".*" + last, re.DOTALL)


def _one_byte(token: re.Match[bytes]) -> bytes:
    """Return the expression for a token other than `*`."""
    if token[0] == b"?":
        return b"."
    if token["items"] is None:
        return re.escape(token["escaped"] or token[0])
    listed = set[int]()
    for escaped, start, end, plain in re.findall(_CLASS_ITEM, token["items"], re.DOTALL):
        bounds = escaped or plain or start + end
        listed.update(range(min(bounds), max(bounds) + 1))
    accepted = set(range(256)) - listed if token["negated"] else listed
    return b"[%b]" % re.escape(bytes(sorted(accepted))) if accepted else b"(?!)"
