"""A member's typed settings, and the rules that they must obey. `flags` parses the flags."""
