"""Hash slots: their layout, and the planning, checking and execution of their migration."""
