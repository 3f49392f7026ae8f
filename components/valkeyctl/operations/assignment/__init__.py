"""The parts of `SlotAssignment` and `PrimaryAssignment` that need no Pulumi: their preview and the planned layout."""
