"""Checks that refuse an update before its first write. They change nothing, so a preview runs them too."""
