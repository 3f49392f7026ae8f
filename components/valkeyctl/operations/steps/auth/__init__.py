"""Changes to the generated passwords of running servers and Sentinels."""
