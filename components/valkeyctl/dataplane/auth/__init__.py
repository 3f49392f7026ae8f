"""ACL users and their passwords."""
