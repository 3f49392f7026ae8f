"""The commands about load: `top` shows it, and `rebalance` plans a slot layout that evens it out."""
