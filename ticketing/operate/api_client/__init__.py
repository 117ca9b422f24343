"""The admin API as its callers see it: typed responses, one HTTP client, and cluster health."""
