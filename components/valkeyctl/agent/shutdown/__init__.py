"""The preStop hook: protects the last copy of the data, and switches a primary over before it shuts down."""
