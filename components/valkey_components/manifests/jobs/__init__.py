"""The Jobs that back up, restore and bootstrap an instance."""
