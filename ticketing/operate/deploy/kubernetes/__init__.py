"""The manifests of `deploy kubernetes`, and the Secrets that they share with the Helm chart in `deploy/chart`."""

CHART_VALUES = "TICKETING_CHART_VALUES"
"""The variable in which the Helm chart passes its values to the admin pod."""

SECRETS_FILE = "deploy/kubernetes/secrets.yaml"
"""Where `deploy kubernetes` writes the Secrets by default, relative to the cluster directory."""
