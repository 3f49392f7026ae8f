"""End-to-end tests of Pod customization, scheduling, workload types and external access."""
