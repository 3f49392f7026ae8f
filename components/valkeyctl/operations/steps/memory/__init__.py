"""Memory limits during an update: the limits that Pods really have, and changes that lower them."""
