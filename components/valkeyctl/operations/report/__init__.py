"""What a preview or a refresh reports: the drift, the planned layout, and the lines of each stage. Read-only."""
