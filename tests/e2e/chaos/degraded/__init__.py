"""The steps of a campaign that pair a degraded condition with a routine event."""
