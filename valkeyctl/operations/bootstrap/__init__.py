"""The `bootstrap` key: filling a new instance once, before it is reported Ready, and the preview of that."""
