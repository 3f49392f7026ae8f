"""The part of `pulumi up` and its preview for an instance that replicates a source, or starts or stops to (ADR 27)."""
