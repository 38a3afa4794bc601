"""The replicated member list: ids, URLs, the cluster level, and the rules for changing them."""
