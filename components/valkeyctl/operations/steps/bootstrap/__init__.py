"""The `bootstrap` key: filling a new instance or restoring one in place, and the preview of that."""
