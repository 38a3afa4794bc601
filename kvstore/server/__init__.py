"""A member of the cluster: everything that ``kvstore server`` runs. Start with `main`."""
