"""The startup gate, which holds the server's start until starting is safe (ADR 12)."""
