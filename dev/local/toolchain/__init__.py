"""Discovery and building of the tools: build recipes, the Go toolchain, and the tools already on the host."""
