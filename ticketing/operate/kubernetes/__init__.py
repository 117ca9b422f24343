"""The Helm chart's admin pod and pre-stop hook."""
