"""The Pods during an update: detection of those that are stuck, and repairs that Pulumi cannot make."""
